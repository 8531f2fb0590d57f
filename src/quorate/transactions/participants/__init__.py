"""The participants that ship with Quorate: PostgreSQL, MariaDB, MySQL, the key-value store and ZooKeeper."""

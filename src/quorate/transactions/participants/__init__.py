"""The participants that ship with Quorate: PostgreSQL, MariaDB, the key-value store and ZooKeeper."""

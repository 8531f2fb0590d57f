"""The participants that ship with Quorate: PostgreSQL, MariaDB, MySQL, Kafka, the key-value store and ZooKeeper."""

"""The participants that ship with Quorate: PostgreSQL, MariaDB, MySQL, Kafka and the key-value store."""

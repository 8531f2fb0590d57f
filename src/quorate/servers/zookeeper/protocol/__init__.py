"""ZooKeeper's wire records, transactions and constants."""

"""Log compaction (Apache Kafka's ``LogCleaner``)."""

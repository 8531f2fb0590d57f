"""The process of ``quorate kafka``, and the export of its metadata to Apache Kafka."""

"""Apache Kafka's brokers and controllers: replicated partitioned logs for unmodified Kafka clients."""

"""The benchmark of a commit to PostgreSQL and Kafka against an outbox table: ``python -m benchmarks.outbox``."""

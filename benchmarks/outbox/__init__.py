"""The benchmark of the outbox against Debezium and two-phase commit: ``python -m benchmarks.outbox``."""

"""The benchmark of the key-value store against etcd: ``python -m benchmarks.kv``."""

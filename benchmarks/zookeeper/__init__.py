"""The benchmark against Apache ZooKeeper: ``python -m benchmarks.zookeeper --help``."""

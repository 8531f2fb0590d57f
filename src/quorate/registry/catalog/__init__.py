"""The catalog of service instances, in memory and in the ZooKeeper ensemble."""

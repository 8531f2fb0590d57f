"""Clients for applications: the key-value store, the service registry, ZooKeeper and confirmed Redis writes."""

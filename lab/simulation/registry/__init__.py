"""The service registry simulation: production registry nodes on a simulated ZooKeeper ensemble, with faults in both."""

"""The optional bridge to Curator's service discovery, on any ZooKeeper ensemble."""

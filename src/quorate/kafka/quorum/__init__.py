"""Replication of the metadata: voters, observers and the controller listener."""

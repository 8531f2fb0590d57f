"""Replication cores (Multi-Paxos and Zab): state machines without I/O, driven through the calls in ``contract``."""

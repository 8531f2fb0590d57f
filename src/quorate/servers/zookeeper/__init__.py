"""A ZooKeeper-compatible coordination service: the protocol, sessions, the tree of znodes and the server.

Formats and behaviour follow Apache ZooKeeper 3.10.
"""

"""A ZooKeeper-compatible coordination service: the protocol, sessions, the tree of znodes, the server and a client.

Formats and behaviour follow Apache ZooKeeper 3.10.
"""

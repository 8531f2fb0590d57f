"""A ZooKeeper-compatible coordination service: the protocol, sessions, the tree of znodes, the server and a client.

Formats and behaviour follow Apache ZooKeeper 3.8, or a later version where a security fix changed them.
"""

"""A versioned key-value store with optimistic locking, carried by Multi-Paxos.

``protocol.commands``
    what changes the store, and what comes of it, as bytes;
``store.mvcc``, ``store.state_machine``, ``store.snapshot``
    the state: keys with their versions and past, leases, sessions; the same on every member;
``protocol.wire``, ``server.connections``, ``server.server``
    clients: their bytes, their connections, their requests;
``client``
    for Python, async and sync;
``config``, ``server.admin``
    a node's file, and the administration of a cluster.
"""

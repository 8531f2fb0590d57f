"""A multi-version key-value store with optimistic locking, replicated by Multi-Paxos.

``protocol``
    The wire protocol, and the encoding of commands and results.
``store``
    The replicated state of the store: versioned keys, leases, sessions and intents.
``server``
    Client connections, request handling, watches, expiry and cluster administration.

The clients are in ``quorate.clients.kv``. ``quorate.node.store.config`` describes the configuration file.
"""

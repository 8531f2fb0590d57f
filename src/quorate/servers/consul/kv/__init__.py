"""Consul's view of the key-value store, which ``/v1/kv``, ``/v1/txn`` and ``/v1/session`` share.

``backend``
    reads, writes and blocking queries;
``json``
    keys and sessions in Consul's JSON;
``settings``
    the limits of values, transactions and sessions.

A Consul index is a revision of the store. A Consul session is a lease whose number is part of the session ID.
"""

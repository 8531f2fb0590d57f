"""Consul's KV API on top of the key-value store.

``keys``, ``txn``
    the endpoints ``/v1/kv`` and ``/v1/txn``;
``backend``, ``intent_resolver``
    reads and writes across shards, which the session endpoints use too;
``json``
    keys and sessions in Consul's JSON;
``settings``
    the ``[kv.consul]`` table.

A Consul index is a revision of the store. A Consul session is a lease whose number is part of the session ID.
"""

"""The store's part of Consul's API, for the router of ``quorate.consul``.

``consul.store_endpoints``
    all of them by their paths;
``keys``, ``txn``, ``consul.session.sessions``, ``consul.agent.store_status``
    the four families;
``backend``
    what they share;
``json``
    keys and sessions as Consul's JSON has them.

An index is a revision of the store. A Consul session is a lease whose number is part of its id.
"""

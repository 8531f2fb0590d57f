"""A service registry in the key-value store's Paxos log, shared by Consul, Eureka and Curator clients.

``state``
    the records of instances, checks and nodes, and the transactions that change them;
``health``
    the checks that agents run, and the expiry of leases;
``registry``
    the interface through which ``quorate.servers.consul`` and ``quorate.servers.eureka`` read and write;
``curator``
    the optional bridge to Curator's service discovery, and the only part that uses ZooKeeper.

The client library for Python programs is ``quorate.clients.registry``.
"""

"""A service registry on a ZooKeeper ensemble, shared by Consul, Eureka and Curator clients.

``catalog``
    the records of instances, checks and nodes, in memory and on the ensemble;
``health``
    health checks, heartbeats and expiry;
``curator``
    the bridge to Curator's service discovery;
``registry``
    the interface through which ``quorate.consul`` and ``quorate.eureka`` read and write;
``client``
    the client library for Python programs, which uses Consul's API.

The registry is an ordinary ZooKeeper client, so it runs on Quorate's ensemble and on Apache ZooKeeper.
"""

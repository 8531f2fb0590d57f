"""One service registry on a ZooKeeper ensemble, for the clients of Consul, Eureka and Curator.

``catalog.records``
    instances, checks and nodes, and the JSON in which the ensemble keeps them;
``catalog.catalog``
    all of them in this member's memory, with the watches of blocking reads;
``registry``
    the catalogue's way to and from the ensemble: what the faces call to change something;
``consul/``, ``eureka/``
    the faces;
``client/``
    the client for Python programs, which speaks Consul's API.

It reaches the ensemble only as a ZooKeeper client. So it runs on ours and on Apache's.
"""

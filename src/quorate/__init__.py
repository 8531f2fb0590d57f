"""Quorate: coordination services for distributed systems, in one Python package.

It replaces ZooKeeper, Kafka, Redis Sentinel, Consul and Eureka, with their wire protocols and configuration files. It
adds a Multi-Paxos key-value store, two-phase commit, optimistic locking, an outbox, and a search for consistency bugs.

The protocol code does no I/O. It gets time, connections and files through ``common.environment`` and ``common.disk``,
which ``runtime`` implements for production and the repository's ``lab`` for deterministic tests.

A package imports only the packages listed below it (see docs/internals/architecture.md)::

    cli                     argument parsing and output
    pytest_plugin           the entry point that loads the fixtures
    demos, fixtures         ``quorate demo``; pytest fixtures
    explore                 ``quorate explore``: the search for consistency bugs in applications
    testing                 real clusters for the tests of applications
    uniform_cluster         the members of a cluster, from the sizes of its services
    compose                 the members of a cluster, from a compose file
    node                    one package for each kind of server process
    console                 the web console
    inspection              clients that read and change the data of each service
    cluster                 ``quorate up``: the supervisor and status probes
    faults                  fault rules, and the interceptor that applies them to requests
    transactions, outbox    two-phase commit across databases; the outbox, its relay and the inbox
    alembic_plugin          keeps their tables out of Alembic's migrations
    eureka, optimistic      Eureka's API; optimistic concurrency control
    sql                     runs statements on the application's connections
    consul                  Consul's HTTP and DNS APIs
    registry                the service catalog and health checks
    zookeeper, sentinel, kv, kafka
                            the services
    consensus               Zab and Multi-Paxos
    runtime                 real sockets, files, TLS and processes
    net, security, common   shared code without I/O
    errors                  the exception hierarchy
    builds                  the choice between compiled code and the sources
"""

__version__ = "0.1.0"

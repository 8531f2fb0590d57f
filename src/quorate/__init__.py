"""Quorate: coordination services for distributed systems, in one Python package.

It replaces ZooKeeper, Kafka, Redis Sentinel, Consul and Eureka, with their wire protocols and configuration files. It
adds a Multi-Paxos key-value store and two-phase commit.

The protocol code does no I/O. It gets time, connections and files through ``common.environment`` and ``common.disk``,
which ``runtime`` implements for production and the repository's ``lab`` for deterministic tests.

A package imports only the packages listed below it (see docs/internals/architecture.md)::

    cli                     argument parsing and output
    demos, fixtures         ``quorate demo``; pytest fixtures
    testing                 real clusters for the tests of applications
    node                    one package for each kind of server process
    console                 the web console
    cluster                 ``quorate up``: the supervisor and status probes
    transactions            two-phase commit across databases
    eureka, optimistic      Eureka's API; optimistic concurrency control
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

# Importing it installs the finder of compiled modules, which must precede all other imports of the package.
from quorate import builds as builds

__version__ = "0.1.0"

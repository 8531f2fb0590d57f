"""Quorate shows how distributed systems stay consistent, finds consistency bugs, and helps to fix them.

docs/internals/architecture.md describes the packages and their layers::

    demos, console                          see the mechanisms work
    explore, faults, testing                find bugs
    optimistic, outbox, transactions, sql   fix them
    servers                                 ZooKeeper, Kafka, Redis Sentinel, Consul, Eureka and a key-value store
    clients                                 clients of those servers, for applications
    cluster                                 starts and watches the servers
    cli                                     argument parsing and output
    runtime, common                         real I/O; shared code without I/O
"""

__version__ = "0.1.0"

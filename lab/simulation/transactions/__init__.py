"""The two-phase commit simulation: the production protocol, database adapters and decision log on simulated servers.

The servers reproduce the observed behavior of PostgreSQL, MariaDB and Apache Kafka.

``executor``
    runs flows in virtual time;
``servers``
    the databases, which understand the statements that the adapters send;
``kafka_cluster``, ``kafka_storage``
    the Kafka brokers, which understand the requests that the participant sends;
``kafka_workload``, ``kafka_invariants``
    the events and the consumer, and their checks;
``store``
    the key-value store, as its client sees it;
``processes``
    the coordinators and their workload;
``world``
    the invariants;
``run``, ``options``, ``faults``
    as in the other simulations.
"""

"""Whole Kafka nodes (``kafka.node``) on virtual machines, with producers and consumers that speak the wire protocol.

``world``
    the nodes, their disks, and when a broker may lose data;
``client``
    a client's way to the brokers: metadata, connections;
``producers``, ``consumers``
    what they do, as a history;
``transactions``, ``groups``
    transactional producers and members of a consumer group, each with what they may rely on;
``faults``
    what goes wrong only with Kafka: wiped disks, rolling restarts, reassignments;
``run``
    a run, judged by the rules of Jepsen's Kafka checker (``verification.checkers.kafka``).
"""

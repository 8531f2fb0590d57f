"""The Kafka simulation: complete nodes (``kafka.node``) on virtual machines, with clients that use the wire protocol.

``world``
    the nodes and their disks, and the conditions under which a broker may lose data;
``client``
    a client's metadata and connections, and the admin client;
``producers``, ``consumers``
    the workload, which records a history;
``transactions``, ``groups``
    transactional producers and consumer group members, with their invariants;
``faults``, ``byzantine``
    Kafka's own faults, such as wiped disks, rolling restarts, reassignments and forged fetches;
``run``
    the phases of a run, checked by the rules of Jepsen's Kafka checker (``lab.checkers.kafka``).

All member faults apply. ``bit_rot`` also damages the files of a stopped broker, and ``lagging`` slows the followers
until the ISR may shrink to the leader. When the faults stop, every replica must rejoin the ISR, and every producer must
succeed. No acknowledged record may be lost, no record of an idempotent producer may be duplicated, and all clients must
see the same order. Records expire only in some runs without clock faults.
"""

"""The simulation of sentinels, the Redis servers that they monitor and the clients of those servers, under faults.

``replication``
    The replication stream of a simulated Redis server: offsets, replication ids and the backlog.
``acl``, ``persistence``
    Its users, and what it keeps across a restart.
``redis``
    The simulated server, which speaks RESP to sentinels, replicas and clients over the virtual network.
``client``
    Writers that look up the master at a sentinel, and record which writes WAIT acknowledged.
``world``
    The processes: production sentinels with a state file on a virtual disk, and servers with or without persistence.
``state_disk``
    The adapter through which the production code saves that file.
``dns``, ``byzantine``
    The simulated name service, and the invalid messages of a faulty sentinel.
``recovery``
    The operator who runs SENTINEL RECOVER when strict mode must refuse a failover.
``invariants``, ``strict_invariants``, ``faults``, ``options``, ``run``
    The safety checks, the injected faults, the options that a seed determines, and the phases of a run.
"""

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

The member faults apply to both sentinels and servers, and ``faults`` has the others. When they stop, all sentinels must
agree, all servers must follow one master, and every writer must succeed. The default mode gets no help from an
operator. In the last phase, a failover must follow if and only if the health checks have reported it as possible.

The simulation has these limits:

- Only scripted scenarios use ``protect-data``, because it makes the sentinels wait for an operator.
- Only one sentinel at a time loses its file, so no run needs SENTINEL RESET-VOTERS.
- A failover is never requested from a sentinel that does not know the other sentinels yet.
- If the quorum is below the majority, the files list the other sentinels, or an epoch could have two leaders.
- A replica need not follow the new master if no sentinel has discovered it, or a power failure destroyed its record.
- If a leader loses power before it has saved or announced its failover, the sentinels may keep the old master.
- A restarted old master with a replica that the sentinels do not know looks foreign, so the operator demotes it.
"""

"""Redis Sentinel, drop-in: watches Redis and Valkey masters, agrees with other sentinels on failures, and fails over.

Everything here is without I/O: time, timers, random numbers and connections come from ``common.environment``, the state file and scripts through
callables, so the same code runs in ``node.sentinel`` and in the simulation. It sits in one quorum with redis-sentinel and valkey-sentinel.

How a failure becomes a new master:

1. ``monitor.links`` holds two connections to each master and replica (commands, and a subscription to ``__sentinel__:hello``) and one to each other sentinel.
   ``monitor.heartbeat`` pings, asks for INFO, and publishes hellos; ``monitor.hello`` learns from them which other sentinels exist and which configuration is newest.
   ``monitor.info_handler`` acts on what INFO says: new replicas, restarts, replicas that follow the wrong master.
2. ``monitor.failure_detector`` marks an instance subjectively down (``s_down``) when its oldest ping is unanswered for down-after-milliseconds. A master is objectively
   down (``o_down``) once ``quorum`` sentinels say so; ``monitor.objective_down`` asks them with ``SENTINEL IS-MASTER-DOWN-BY-ADDR``.
3. ``monitor.election`` raises the epoch and asks for votes with the same command. A vote is on disk before it is answered, one for each epoch.
   The winner needs a majority of all known sentinels, and at least ``quorum``.
4. ``monitor.failover`` is the winner's state machine: ``monitor.replica_selection`` picks a replica, it is promoted, the others follow it, ``parallel-syncs`` at a time.
5. The new configuration carries the epoch of the election. Hellos spread it; the highest epoch wins everywhere, and
   ``monitor.topology`` makes the switch (``+switch-master``).

``monitor.instances`` has the data that all of these work on, ``monitor.monitor`` holds them together and is the only door for commands, process and simulation.
``monitor.strict`` is the stricter failover that loses nothing that WAIT promised, ``monitor.switchover`` the planned one that loses nothing at all.

Behaviour, texts and their order are those of Redis 7.0 (sentinel.c); where ours acts sooner, the module says so and why an original can live with it.
"""

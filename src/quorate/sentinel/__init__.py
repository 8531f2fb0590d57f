"""Redis Sentinel, drop-in: watches Redis and Valkey masters, agrees with other sentinels on failures, and fails over.

Everything here is without I/O: time, timers, random numbers and connections come from ``common.environment``, the state file and scripts through
callables, so the same code runs in ``node.sentinel`` and in the simulation. It sits in one quorum with redis-sentinel and valkey-sentinel.

How a failure becomes a new master:

1. ``links`` holds two connections to each master and replica (commands, and a subscription to ``__sentinel__:hello``) and one to each other sentinel.
   ``heartbeat`` pings, asks for INFO, and publishes hellos; ``hellos`` learns from them which other sentinels exist and which configuration is newest.
   ``reports`` acts on what INFO says: new replicas, restarts, replicas that follow the wrong master.
2. ``detection`` marks an instance subjectively down (``s_down``) when its oldest ping is unanswered for down-after-milliseconds. A master is objectively
   down (``o_down``) once ``quorum`` sentinels say so; ``agreement`` asks them with ``SENTINEL IS-MASTER-DOWN-BY-ADDR``.
3. ``elections`` raises the epoch and asks for votes with the same command. A vote is on disk before it is answered, one for each epoch.
   The winner needs a majority of all known sentinels, and at least ``quorum``.
4. ``failovers`` is the winner's state machine: ``selection`` picks a replica, it is promoted, the others follow it, ``parallel-syncs`` at a time.
5. The new configuration carries the epoch of the election. Hellos spread it; the highest epoch wins everywhere, and
   ``topology`` makes the switch (``+switch-master``).

``instances`` has the data that all of these work on, ``monitor`` holds them together and is the only door for commands, process and simulation.
``strict`` is the stricter failover that loses nothing that WAIT promised, ``switchover`` the planned one that loses nothing at all.

Behaviour, texts and their order are those of Redis 7.0 (sentinel.c); where ours acts sooner, the module says so and why an original can live with it.
"""

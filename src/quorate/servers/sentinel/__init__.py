"""A drop-in replacement for Redis Sentinel: it monitors Redis and Valkey masters, and fails them over.

The sentinel does no I/O. Time, timers, random numbers and connections come from ``common.environment``, and the state
file and scripts are callbacks. The same code therefore runs in ``node.sentinel`` and in the simulation. It can share a
quorum with redis-sentinel and valkey-sentinel. ``quorate.clients.sentinel`` confirms writes in applications.

Each subpackage imports only those before it: ``protocol`` (RESP and other text formats), ``config`` (sentinel.conf),
``monitor``, ``server`` (client connections) and ``commands`` (command handlers).

These modules of ``monitor`` turn a failure into a new master:

1. ``links`` holds the connections. ``heartbeat`` sends PING, INFO and hellos on them. A *hello* is the message in
   which a sentinel announces itself and its master. ``hello_handler`` discovers sentinels and newer configurations.
   ``info_handler`` discovers replicas, reboots and replicas with a wrong master.
2. ``failure_detector`` puts an instance in SDOWN when a PING has had no reply for down-after-milliseconds. From here
   on, the master's ``state_machine.MasterStateMachine`` drives steps 3 to 5.
3. ``objective_down`` queries the other sentinels with SENTINEL IS-MASTER-DOWN-BY-ADDR, and puts the master in ODOWN
   once ``quorum`` sentinels agree.
4. ``election`` increments the epoch, and requests votes with the same command. Each sentinel has one vote per epoch,
   and saves it before it replies. The winner needs a majority of all known sentinels, and at least ``quorum`` votes.
5. ``failover`` promotes the replica that ``replicas.selection`` picks, and reconfigures the others, ``parallel-syncs``
   at a time. ``switchover`` handles a planned failover, which loses no write unless it must be forced. ``strict``
   replaces steps 4 and 5 with a protocol that loses no confirmed write (docs/fix/redis-writes.md).
6. The new configuration carries the epoch of the election. Hellos spread it, the highest epoch wins everywhere, and
   ``topology`` switches the master (``+switch-master``).

``monitor.instances`` has the records that these modules work on, and ``monitor.services`` has the objects that they
share. ``monitor.monitor.Monitor`` is the entry point.

Behaviour, texts and their order follow Redis 7.0 (sentinel.c). Where Quorate acts sooner, the module explains why that
is compatible.
"""

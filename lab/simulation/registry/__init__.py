"""The service registry simulation: members of the store, each with the production registry and Consul's HTTP API.

Instances send heartbeats, and clients change nodes, services, sessions and keys. The options ``collisions``,
``restores``, ``curator`` and ``eureka`` add colliding names, snapshots, the bridge to ZooKeeper, and Eureka servers.
All member faults except ``clock`` apply. Members are also cut off from each other while clients still reach them, and
fail in the middle of a restore. The invariants are those of the store, and these:

- The history of registrations, sessions, locks, keys and transactions is linearizable.
- An instance does not expire, and its heartbeats are not rejected, within the TTL after an acknowledged heartbeat.
- The leader proposes an expiry in time. The check compares positions in the log, so it also holds on slow disks.
- No member ever has a part of a restore or of a transaction.
- Every Eureka server accepts each request, even without a leader.

A restore undoes acknowledged writes, so runs with ``restores`` skip the checks of heartbeats.
"""

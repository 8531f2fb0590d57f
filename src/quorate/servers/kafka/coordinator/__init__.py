"""The group coordinator, the transaction coordinator, and the runtime that they share.

Each coordinator keeps its state in a compacted internal topic. A broker coordinates the groups and transactional ids of
the partitions that it leads. The state changes only when the record of the change is committed, so the next coordinator
reads from the log whatever this one has reported to clients.

Apache Kafka changes its state first, and needs versioned data structures to roll back after a failed write. Here
nothing has to be undone, but checks must track the pending writes themselves. There are two exceptions. Group
membership changes at once, because members can always rejoin. CompleteCommit and CompleteAbort also take effect before
their record is written, because the committed Prepare state and the markers already determine the outcome.

* ``service``: builds both coordinators for one broker.
* ``group``, ``transaction``: the two coordinators.
* ``find_coordinator``: FindCoordinator, which also creates the internal topics on first use.
* ``internal_topics``: the internal topics, and the partition that a key belongs to.
* ``shards``: the partitions that this broker leads, each with its state.
* ``loader``: reads such a partition when this broker becomes its leader.
* ``writer``: appends records to such a partition.
* ``transaction_verification``: a partition leader's check with the coordinator before a producer opens a transaction.
* ``broker_client``: connections to the brokers.
"""

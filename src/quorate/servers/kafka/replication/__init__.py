"""Kafka's partition replication: followers fetch, the leader maintains the ISR, and the high watermark marks commits.

The core does no I/O and reads no clock. It gets the log's offsets as input, and returns actions and events.

* ``partition``: ``Partition``, the core of one replica, leader or follower.
* ``isr``: the leader's side, which shrinks and expands the ISR and advances the high watermark.
* ``follower_state``: a follower's position, as its leader knows it.
* ``unclean_recovery``: a leader that may have lost records looks for a follower that has them.
* ``contract``: the inputs and outputs of the core. ``kafka.metadata.partition_state`` has the partition's metadata.

The other modules connect the core to the logs and the network.

* ``replica_manager``: all replicas of this broker. It also sends AlterPartition.
* ``replica``: one replica's log and core, and the requests that wait for them.
* ``replica_fetcher``: the followers' Fetch requests to their leaders.
* ``follower_session``: the leader's responses to them.
* ``log_dirs``: the log directory of each replica, and moves between directories.
"""

"""Strict mode (``sentinel consistency strict NAME``): no confirmed write is ever lost silently.

A write is confirmed if it changed data, and a later ``WAIT`` on the same connection, outside ``MULTI`` and scripts,
returned at least 1. ``quorate.clients.sentinel`` sends writes in that way.

The protocol is PacificA, as in Kafka's ISR. lab/spec/InSyncSet.tla specifies it, and decision 42 explains it.

* The sentinels agree on one value (``in_sync_set``): an epoch, the master, and the replicas that may acknowledge
  writes.
* Only these replicas get the password of the master's replication user. It is set at run time, so a restarted server
  can neither attach to a master nor accept a replica.
* One sentinel, the ``leader``, gives all ``orders``. Its ``session`` with a server first writes the epoch there and
  closes the connections of earlier leaders, so that their orders never run.
* ``succession`` chooses the next master, and ``backlog`` lets a replica that was excluded catch up.

``mode`` connects the leader to the agreement, the commands and the events. ``health`` says whether a failover is
possible, and ``reachability`` tells the leader which servers the other sentinels have lost.
"""

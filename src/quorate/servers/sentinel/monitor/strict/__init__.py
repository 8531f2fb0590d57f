"""Strict mode (``sentinel consistency strict NAME``): no confirmed write is ever lost silently.

A write is confirmed if it changed data, and a later ``WAIT`` on the same connection, outside ``MULTI`` and scripts,
returned at least 1. ``quorate.clients.sentinel`` sends writes in that way.

The protocol is PacificA, as in Kafka's ISR. lab/spec/InSyncSet.tla specifies it.

* The sentinels agree on one value (``in_sync_set``): an epoch, the master, and the replicas that may acknowledge
  writes.
* Only these replicas get the password of the master's replication user. It is set at run time, so a restarted server
  can neither attach to a master nor accept a replica.
* One sentinel, the ``leader``, gives all ``orders``. Its ``session`` with a server first writes the epoch there and
  closes the connections of earlier leaders, so that their orders never run.
* ``succession`` chooses the next master, and ``backlog`` lets a replica that was excluded catch up.

``mode`` connects the leader to the agreement, the commands and the events. ``health`` says whether a failover is
possible, and ``reachability`` tells the leader which servers the other sentinels have lost.

The rules use these terms. To *commit* is to agree on a change among the sentinels, by Paxos. A *position* is a
replication id with an offset. The *floor* is the position that the next master must have reached. A *ceiling* is a
position beyond which a replica has acknowledged nothing. To *detach* a server is to make it a replica without a master,
so that it keeps its data and its position.

* **Agreement.** The sentinels agree on an epoch, the master, the replicas of the set, and the floor. A member of the
  set is identified by its run id, so a server that restarts stops being a member.
* **Membership.** Replicas log in to the master as a replication user, whose password is not in any file. The leader
  sets a random password on the master, and gives it only to members. No user may run ``CONFIG REWRITE`` or
  ``ACL SAVE``, because these would save the password.
* **Epochs.** A new leader first commits a higher epoch. Each server stores an epoch in the otherwise unused setting
  ``cluster-announce-hostname``, as ``quorate-GROUP-EPOCH-RUNID``. The leader reads that setting, and then runs one
  transaction on the same connection. The transaction stores the new epoch, and closes the other connections of the
  sentinels' user, so that an earlier leader's commands cannot run.
* **The first set.** New sentinels cannot tell new servers from restarted ones. They create the first set only if the
  configured master is known to have the data of all other servers. Otherwise they wait for the operator.
* **Joining.** To add a server, the leader detaches it, commits the larger set, and then gives it the password. If the
  server's replication id differs from the master's, the commit records that id. The leader then ignores the server's
  offset until its replication id has changed, because until then the offset refers to another history.
* **Ceilings.** The leader never waits for an unavailable replica. It commits a ceiling for that replica instead. A
  replica with a ceiling does not get the password. There are three cases:

  - If a replica is silent or its process ends, the leader changes the password and closes the replication links. The
    master's position then becomes the ceiling. A silent replica may still be the only one that confirms writes, so the
    leader excludes it only if another replica has received a write since the silence began.
  - If the master's process ends, the leader detaches the replicas. Their own positions become their ceilings.
  - If a replica is loading a snapshot, the leader takes the password away from it. The master's position then becomes
    the ceiling, which is valid only while the replica is loading.

* **Leaving.** A replica with a ceiling leaves the set when it has restarted, or when another replica has reached that
  ceiling. The ceiling becomes the floor. If the replica becomes available before it has left the set, the leader
  removes its ceiling.
* **Failover.** The leader detaches the replicas of the set. A replica that is loading rejects ``REPLICAOF``, so the
  leader freezes it with ``CLIENT PAUSE``, which keeps it from applying anything after its snapshot. Each replica's
  position or ceiling is then an upper bound on the writes that it has acknowledged. The leader chooses a server that
  has reached all these bounds and the floor, commits that choice, and promotes the server with a new password.
* **Servers outside the set.** A failover prefers a replica of the set. Any other server, such as one that has restarted
  from an RDB file, must prove its position by its replication ids. If it is promoted, the new set starts without
  replicas.
* **Promotable servers.** Every failover and the health checks use one rule. A server must reply to ``PING``, must not
  be loading, and must not have ``replica-priority 0``. If the leader can still reach the master, it also rejects a
  server that a quorum of sentinels considers down, because the next failover would replace that server at once.
* **Partial partitions.** The followers tell the leader which members they cannot reach. A failover can therefore start
  although the leader still reaches the master. For that, the sentinels that cannot reach the master must be a majority,
  and at least ``quorum``. If the leader cannot reach a server that it needs, it hands over to the sentinel that has
  gone longest without leading.
* **Planned failover.** The leader pauses and detaches the master, and then commits a new master: a replica that has
  reached the old master's offset.

Each new master gets a new password. Otherwise, a server that was committed as the master but never promoted would still
know the password, and could attach from outside the set. Servers join only after the promotion, because an offset from
a diverged history would otherwise be mistaken for an offset in the new master's history.

A clean shutdown does not prove that a server returns with all its data, because ``INFO`` does not show whether the
server has loaded its final RDB file or an older one. An append-only file records no position at all. A marker in the
data could record one, but the sentinels do not write to the user's data.
"""

"""Zab, ZooKeeper's atomic broadcast protocol, as cores without I/O.

In each epoch, a member goes through these phases:

1. *Election* (``election``): members exchange notifications on the election port until a quorum agrees on the member
   with the greatest (current epoch, last zxid, sid). The result is only a hint: safety does not depend on it.
2. *Discovery* (``leader``, ``learner``): a quorum sends its accepted epochs to the prospective leader, which proposes a
   greater one. Each member makes it durable before it acknowledges, and from then on rejects older leaders. A leader
   that finds a more recent history than its own gives up.
3. *Synchronisation*: the leader brings each learner up to its own history (DIFF, TRUNC or SNAP), then sends NEWLEADER.
   A learner makes the history durable, then the current epoch, and only then acknowledges. A quorum of these
   acknowledgements commits the history.
4. *Broadcast*: the leader numbers proposals, learners log and acknowledge them, and a quorum commits them in order.

A reconfig is an entry that changes the members (``configuration``). A member has an *active* configuration, which it
knows to be committed, and at most one *pending* one. While one is pending, every step needs a quorum of both. Members
learn active configurations from each other's votes. ``configuration`` has the rules and the reasons.

``history`` holds a member's entries. ``peer`` is the whole member as one core (``consensus.contract``), and
``standalone`` is the core of a single server. ``wire`` is Apache ZooKeeper's wire format; ``election_links`` and
``quorum_links`` are the connections.

Only committed entries reach the service. After a restart, a member does not know which logged entries are committed, so
it applies none before an epoch is established. A truncated entry has therefore never been applied.

Sources: Junqueira, Reed and Serafini, "Zab: High-performance broadcast for primary-backup systems" (DSN 2011); the Zab
1.0 phases as Apache ZooKeeper implements them; and the fixes to its synchronisation phase (ZOOKEEPER-3911, 4643, 4646,
4785), which define the order of writes; Shraer et al., "Dynamic reconfiguration of primary/backup clusters" (USENIX ATC
2012).
"""

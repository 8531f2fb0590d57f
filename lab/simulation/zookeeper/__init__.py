"""The ZooKeeper simulation: an ensemble of production members and their clients on virtual machines.

The clients behave like Apache's client library. Besides the member faults, there are these:

- ``failing_read``: a member's reads fail. It must stop, and never treat unreadable data as absent.
- ``bit_flip``, ``wipe``: bits of a log or snapshot are flipped, or a member restarts without data.
- ``sniper``: a crash, a power loss or a reset is timed to hit discovery, synchronisation or a disk write.
- ``silent_client``, ``cut_client``: a client is suspended until its session expires, or is partitioned.
- ``lagging``: a serving member receives nothing from its leader, and clients move to it.
- ``liar``: a member sends absurd epochs and zxids, and damaged transactions. No other member may store them.
- ``reconfig``: an operator changes members, roles, ports, groups and weights. ``configurations`` has the invariants.
  Only one member per run moves its election port, and no fault destroys a configuration file.

In some runs, votes are *blind*: members claim an arbitrary history, because safety must not depend on the election.
With the option ``terms``, members also compare their histories and member lists, and no fault may cause a conflict.

These invariants are checked after every step:

- No two members apply different entries at the same position, and only applied entries are acknowledged.
- Each epoch has one leader, and entries arrive in that leader's order.
- When an entry is first applied, it is on the disks of a quorum. It is then in the history of every later leader.
- No member discards a committed entry, and recovery finds everything that was reported as durable.
- A member stops only because of a disk failure.

The faults then stop, for all members or for a bare majority. Within a bounded time, a write must succeed, and all
members must hold the same tree. In some runs the leader is killed again, and the clients' sessions must survive.
Finally, ``lab.checkers.zookeeper`` compares the clients' history with the committed log.
"""

from quorate.builds import prefer_sources

# The observers replace methods of the member, which is impossible in a compiled module.
prefer_sources("quorate.servers.zookeeper.server.member")

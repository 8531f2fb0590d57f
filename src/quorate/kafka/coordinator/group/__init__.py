"""Consumer groups: the coordinator that a broker runs for the partitions of ``__consumer_offsets`` that it leads.

====================  ==========================================================================================
module                what it does
====================  ==========================================================================================
``settings``          what a broker's configuration says of groups
``classic.group``           one group of the classic protocol, without I/O: what is asked of it
``classic.rebalance``       likewise: its rounds; ``classic.members`` and ``classic.events`` are what it is made of, ``subscription`` what it reads of a member's metadata
``offsets``           the committed offsets of the groups of one partition, without I/O
``records``           Kafka's records of both
``shard``             one partition of ``__consumer_offsets``: its groups, its offsets, and the way into its log
``handlers.membership``        JoinGroup, SyncGroup, Heartbeat, LeaveGroup
``handlers.offset_commit``           OffsetCommit, TxnOffsetCommit
``handlers.offset_fetch``           OffsetFetch, OffsetDelete
``handlers.admin``    DescribeGroups, ListGroups, DeleteGroups
``consumer``          groups of the newer protocol (KIP-848)
``coordinator``       composes them
====================  ==========================================================================================
"""

"""The request handlers of the group coordinator. Each finds the group's shard and works on it.

* ``membership``: JoinGroup, SyncGroup, Heartbeat and LeaveGroup.
* ``mixed_membership``: the same requests from classic members of a KIP-848 consumer group.
* ``consumer_group``: ConsumerGroupHeartbeat and ConsumerGroupDescribe.
* ``offset_commit``: OffsetCommit and TxnOffsetCommit.
* ``offset_fetch``: OffsetFetch and OffsetDelete.
* ``admin``: DescribeGroups, ListGroups and DeleteGroups.
"""

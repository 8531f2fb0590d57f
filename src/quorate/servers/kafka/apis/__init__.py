"""The broker's request handlers. Together with the coordinators' handlers they correspond to Kafka's ``KafkaApis``.

* ``produce``, ``fetch``: the two hot paths. ``fetch_session`` has the fetch sessions (KIP-227).
* ``list_offsets``: ListOffsets and OffsetForLeaderEpoch.
* ``describe_producers``: DescribeProducers.
* ``metadata``: Metadata, DescribeCluster and DescribeTopicPartitions.
* ``auto_topic_creation``: creates topics on first use.
* ``forwarding``: passes changes of the cluster to the active controller.
* ``admin``: configs, ACLs, quotas, credentials, log directories and DeleteRecords.
* ``authorization``: the ACL rule of each API.

Connections and dispatch are in ``kafka.network``. The partitions are in ``kafka.replication``.
"""

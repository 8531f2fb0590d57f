"""The broker's side of Kafka's protocol: connections, dispatch, produce and fetch, and the replicas of this broker's partitions.

==========================  ====================================================================================
module                      what it does
==========================  ====================================================================================
``kafka.network.connections``             all clients: who may connect, who is late
``kafka.network.socket_server``              one client: frames in, answers out in the same order
``kafka.network.request``                 a request and its answer; what a handler is
``kafka.network.dispatch``                the table of handlers, and ApiVersions, which tells of it
``kafka.network.sasl_server`` ``kafka.network.quotas``         who a client is, and how much it may do
``kafka.replication.replica_manager`` ``kafka.replication.replica``    the partitions of this broker: a log, a replication core, and the requests that wait for them
``kafka.replication.log_dirs``             in which log directory each replica is
``kafka.replication.replica_fetcher``                how followers fetch from their leaders
``produce`` ``fetch``       the two hot APIs; ``fetch_session`` holds fetch sessions (KIP-227)
``list_offsets`` ``describe_producers``   ListOffsets, OffsetForLeaderEpoch, DescribeProducers
``metadata``                Metadata, DescribeCluster, DescribeTopicPartitions; ``auto_topic_creation`` makes topics that are asked for
``forwarding``              changes of the cluster go to the controllers
``kafka.config.topic_configs``                what the configs say of a topic
``kafka.network.purgatory``               requests that wait, each with its time limit
==========================  ====================================================================================
"""

"""Records of internal topics and control batches, and the consumer protocol's subscriptions and assignments."""

TABLE = """
ConsumerProtocolSubscription 0-3
  topics [string]
  user_data bytes? =null
  owned_partitions [{}] 1+ ~
    topic string
    partitions [i32]
  generation_id i32 2+ ~ =-1
  rack_id string 3+? ~ =null

ConsumerProtocolAssignment 0-3
  assigned_partitions [{}]
    topic string
    partitions [i32]
  user_data bytes? =null

EndTxnMarker 0-0
  coordinator_epoch i32

SnapshotHeaderRecord 0-0 flexible 0+
  version i16
  last_contained_log_timestamp i64

SnapshotFooterRecord 0-0 flexible 0+
  version i16

KRaftVersionRecord 0-0 flexible 0+
  version i16
  kraft_version i16

VotersRecord 0-0 flexible 0+
  version i16
  voters [{}]
    voter_id i32
    voter_directory_id uuid
    endpoints [{}]
      name string
      host string
      port u16
    kraft_version_feature {}
      min_supported_version i16
      max_supported_version i16

OffsetCommitKey 1-1
  group string
  topic string
  partition i32

OffsetCommitValue 0-4 flexible 4+
  offset i64
  leader_epoch i32 3+ ~ =-1
  metadata string
  commit_timestamp i64
  expire_timestamp i64 1-1 ~ =-1
  topic_id uuid 4+ #0 ~

GroupMetadataKey 2-2
  group string

GroupMetadataValue 0-4 flexible 4+
  protocol_type string
  generation i32
  protocol string?
  leader string?
  current_state_timestamp i64 2+ ~ =-1
  members [{}]
    member_id string
    group_instance_id string 3+? ~ =null
    client_id string
    client_host string
    rebalance_timeout i32 1+ ~ =-1
    session_timeout i32
    subscription bytes
    assignment bytes

ConsumerGroupCurrentMemberAssignmentKey 8-8
  group_id string
  member_id string

ConsumerGroupCurrentMemberAssignmentValue 0-0 flexible 0+
  member_epoch i32
  previous_member_epoch i32
  state i8
  assigned_partitions [{}]
    topic_id uuid
    partitions [i32]
    assignment_epochs [i32]? #0
  partitions_pending_revocation [{}]
    topic_id uuid
    partitions [i32]
    assignment_epochs [i32]? #0

ConsumerGroupMemberMetadataKey 5-5
  group_id string
  member_id string

ConsumerGroupMemberMetadataValue 0-0 flexible 0+
  instance_id string?
  rack_id string?
  client_id string
  client_host string
  subscribed_topic_names [string]
  subscribed_topic_regex string?
  rebalance_timeout_ms i32 =-1
  server_assignor string?
  classic_member_metadata {}? #0
    session_timeout_ms i32
    supported_protocols [{}]
      name string
      metadata bytes

ConsumerGroupMetadataKey 3-3
  group_id string

ConsumerGroupMetadataValue 0-0 flexible 0+
  epoch i32
  metadata_hash i64 #0

ConsumerGroupTargetAssignmentMemberKey 7-7
  group_id string
  member_id string

ConsumerGroupTargetAssignmentMemberValue 0-0 flexible 0+
  topic_partitions [{}]
    topic_id uuid
    partitions [i32]

ConsumerGroupTargetAssignmentMetadataKey 6-6
  group_id string

ConsumerGroupTargetAssignmentMetadataValue 0-0 flexible 0+
  assignment_epoch i32
  assignment_timestamp i64 #0 ~

TransactionLogKey 0-0
  transactional_id string

TransactionLogValue 0-1 flexible 1+
  producer_id i64
  previous_producer_id i64 1+ #0 =-1
  next_producer_id i64 1+ #1 =-1
  producer_epoch i16
  next_producer_epoch i16 1+ #3 =-1
  transaction_timeout_ms i32
  transaction_status i8
  transaction_partitions [{}]?
    topic string
    partition_ids [i32]
  transaction_last_update_timestamp_ms i64
  transaction_start_timestamp_ms i64
  client_transaction_version i16 1+ #2
"""

"""Reading, writing and finding records.

Fields with tags from 100 are Quorate's own (see ``quorum.broker_lifecycle``). Apache Kafka skips unknown tags.
"""

TABLE = """
ProduceRequest 3-13 flexible 9+
  transactional_id string? =null
  acks i16
  timeout_ms i32
  topic_data [{}]
    name string -12 ~
    topic_id uuid 13+ ~
    partition_data [{}]
      index i32
      records records?

ProduceResponse 3-13 flexible 9+
  responses [{}]
    name string -12 ~
    topic_id uuid 13+ ~
    partition_responses [{}]
      index i32
      error_code i16
      base_offset i64
      log_append_time_ms i64 ~ =-1
      log_start_offset i64 5+ ~ =-1
      record_errors [{}] 8+ ~
        batch_index i32
        batch_index_error_message string? =null
      error_message string 8+? ~ =null
      current_leader {} 10+ #0
        leader_id i32 =-1
        leader_epoch i32 =-1
  throttle_time_ms i32 ~
  node_endpoints [{}] 10+ #0
    node_id i32
    host string
    port i32
    rack string? =null

FetchRequest 4-18 flexible 12+
  cluster_id string 12+? #0 ~ =null
  replica_id i32 -14 =-1
  replica_state {} 15+ #1
    replica_id i32 =-1
    replica_epoch i64 =-1
  max_wait_ms i32
  min_bytes i32
  max_bytes i32 ~ =2147483647
  isolation_level i8 ~
  session_id i32 7+ ~
  session_epoch i32 7+ ~ =-1
  topics [{}]
    topic string -12 ~
    topic_id uuid 13+ ~
    partitions [{}]
      partition i32
      current_leader_epoch i32 9+ ~ =-1
      fetch_offset i64
      last_fetched_epoch i32 12+ =-1
      log_start_offset i64 5+ ~ =-1
      partition_max_bytes i32
      replica_directory_id uuid 17+ #0 ~
      high_watermark i64 18+ #1 ~ =9223372036854775807
  forgotten_topics_data [{}] 7+
    topic string -12 ~
    topic_id uuid 13+ ~
    partitions [i32]
  rack_id string 11+ ~
  metadata_positions bytes 12+ #100

FetchResponse 4-18 flexible 12+
  throttle_time_ms i32 ~
  error_code i16 7+ ~
  session_id i32 7+
  responses [{}]
    topic string -12 ~
    topic_id uuid 13+ ~
    partitions [{}]
      partition_index i32
      error_code i16
      high_watermark i64
      last_stable_offset i64 ~ =-1
      log_start_offset i64 5+ ~ =-1
      diverging_epoch {} 12+ #0
        epoch i32 =-1
        end_offset i64 =-1
      current_leader {} 12+ #1
        leader_id i32 =-1
        leader_epoch i32 =-1
      snapshot_id {} 12+ #2
        end_offset i64 =-1
        epoch i32 =-1
      aborted_transactions [{}]? ~
        producer_id i64
        first_offset i64
      preferred_read_replica i32 11+ =-1
      records records?
  node_endpoints [{}] 16+ #0
    node_id i32
    host string
    port i32
    rack string? =null

ListOffsetsRequest 1-11 flexible 6+
  replica_id i32
  isolation_level i8 2+
  topics [{}]
    name string
    partitions [{}]
      partition_index i32
      current_leader_epoch i32 4+ ~ =-1
      timestamp i64
  timeout_ms i32 10+ ~

ListOffsetsResponse 1-11 flexible 6+
  throttle_time_ms i32 2+ ~
  topics [{}]
    name string
    partitions [{}]
      partition_index i32
      error_code i16
      timestamp i64 =-1
      offset i64 =-1
      leader_epoch i32 4+ =-1

OffsetForLeaderEpochRequest 2-4 flexible 4+
  replica_id i32 3+ ~ =-2
  topics [{}]
    topic string
    partitions [{}]
      partition i32
      current_leader_epoch i32 ~ =-1
      leader_epoch i32

OffsetForLeaderEpochResponse 2-4 flexible 4+
  throttle_time_ms i32 ~
  topics [{}]
    topic string
    partitions [{}]
      error_code i16
      partition i32
      leader_epoch i32 ~ =-1
      end_offset i64 =-1

DeleteRecordsRequest 0-2 flexible 2+
  topics [{}]
    name string
    partitions [{}]
      partition_index i32
      offset i64
  timeout_ms i32

DeleteRecordsResponse 0-2 flexible 2+
  throttle_time_ms i32
  topics [{}]
    name string
    partitions [{}]
      partition_index i32
      low_watermark i64
      error_code i16

MetadataRequest 0-13 flexible 9+
  topics [{}] ?1+
    topic_id uuid 10+ ~
    name string ?10+
  allow_auto_topic_creation bool 4+ =true
  include_cluster_authorized_operations bool 8-10
  include_topic_authorized_operations bool 8+

MetadataResponse 0-13 flexible 9+
  throttle_time_ms i32 3+ ~
  brokers [{}]
    node_id i32
    host string
    port i32
    rack string 1+? ~ =null
  cluster_id string 2+? ~ =null
  controller_id i32 1+ ~ =-1
  topics [{}]
    error_code i16
    name string ?12+
    topic_id uuid 10+ ~
    is_internal bool 1+ ~
    partitions [{}]
      error_code i16
      partition_index i32
      leader_id i32
      leader_epoch i32 7+ ~ =-1
      replica_nodes [i32]
      isr_nodes [i32]
      offline_replicas [i32] 5+ ~
    topic_authorized_operations i32 8+ =-2147483648
  cluster_authorized_operations i32 8-10 =-2147483648
  error_code i16 13+ ~

DescribeTopicPartitionsRequest 0-0 flexible 0+
  topics [{}]
    name string
  response_partition_limit i32 =2000
  cursor {}? =null
    topic_name string
    partition_index i32

DescribeTopicPartitionsResponse 0-0 flexible 0+
  throttle_time_ms i32 ~
  topics [{}]
    error_code i16
    name string?
    topic_id uuid ~
    is_internal bool ~
    partitions [{}]
      error_code i16
      partition_index i32
      leader_id i32
      leader_epoch i32 ~ =-1
      replica_nodes [i32]
      isr_nodes [i32]
      eligible_leader_replicas [i32]? =null
      last_known_elr [i32]? =null
      offline_replicas [i32] ~
    topic_authorized_operations i32 =-2147483648
  next_cursor {}? =null
    topic_name string
    partition_index i32

ApiVersionsRequest 0-5 flexible 3+
  client_software_name string 3+ ~
  client_software_version string 3+ ~
  cluster_id string 5+? ~ =null
  node_id i32 5+ ~ =-1

ApiVersionsResponse 0-5 flexible 3+
  error_code i16
  api_keys [{}]
    api_key i16
    min_version i16
    max_version i16
  throttle_time_ms i32 1+ ~
  supported_features [{}] 3+ #0 ~
    name string
    min_version i16
    max_version i16
  finalized_features_epoch i64 3+ #1 ~ =-1
  finalized_features [{}] 3+ #2 ~
    name string
    max_version_level i16
    min_version_level i16
  zk_migration_ready bool 3+ #3 ~
"""

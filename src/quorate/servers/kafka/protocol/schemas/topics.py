"""Topics, partitions and log directories."""

TABLE = """
CreateTopicsRequest 2-7 flexible 5+
  topics [{}]
    name string
    num_partitions i32
    replication_factor i16
    assignments [{}]
      partition_index i32
      broker_ids [i32]
    configs [{}]
      name string
      value string?
  timeout_ms i32 =60000
  validate_only bool

CreateTopicsResponse 2-7 flexible 5+
  throttle_time_ms i32 ~
  topics [{}]
    name string
    topic_id uuid 7+ ~
    error_code i16
    error_message string? ~
    topic_config_error_code i16 5+ #0 ~
    num_partitions i32 5+ ~ =-1
    replication_factor i16 5+ ~ =-1
    configs [{}] 5+? ~
      name string
      value string?
      read_only bool
      config_source i8 ~ =-1
      is_sensitive bool

DeleteTopicsRequest 1-6 flexible 4+
  topics [{}] 6+
    name string? =null
    topic_id uuid
  topic_names [string] -5 ~
  timeout_ms i32

DeleteTopicsResponse 1-6 flexible 4+
  throttle_time_ms i32 ~
  responses [{}]
    name string ?6+
    topic_id uuid 6+ ~
    error_code i16
    error_message string 5+? ~ =null

CreatePartitionsRequest 0-3 flexible 2+
  topics [{}]
    name string
    count i32
    assignments [{}]?
      broker_ids [i32]
  timeout_ms i32
  validate_only bool

CreatePartitionsResponse 0-3 flexible 2+
  throttle_time_ms i32
  results [{}]
    name string
    error_code i16
    error_message string? =null

ElectLeadersRequest 0-2 flexible 2+
  election_type i8 1+
  topic_partitions [{}]?
    topic string
    partitions [i32]
  timeout_ms i32 =60000

ElectLeadersResponse 0-2 flexible 2+
  throttle_time_ms i32
  error_code i16 1+
  replica_election_results [{}]
    topic string
    partition_result [{}]
      partition_id i32
      error_code i16
      error_message string?

AlterPartitionReassignmentsRequest 0-1 flexible 0+
  timeout_ms i32 =60000
  allow_replication_factor_change bool 1+ =true
  topics [{}]
    name string
    partitions [{}]
      partition_index i32
      replicas [i32]? =null

AlterPartitionReassignmentsResponse 0-1 flexible 0+
  throttle_time_ms i32
  allow_replication_factor_change bool 1+ ~ =true
  error_code i16
  error_message string?
  responses [{}]
    name string
    partitions [{}]
      partition_index i32
      error_code i16
      error_message string?

ListPartitionReassignmentsRequest 0-0 flexible 0+
  timeout_ms i32 =60000
  topics [{}]? =null
    name string
    partition_indexes [i32]

ListPartitionReassignmentsResponse 0-0 flexible 0+
  throttle_time_ms i32
  error_code i16
  error_message string?
  topics [{}]
    name string
    partitions [{}]
      partition_index i32
      replicas [i32]
      adding_replicas [i32]
      removing_replicas [i32]

AlterReplicaLogDirsRequest 1-2 flexible 2+
  dirs [{}]
    path string
    topics [{}]
      name string
      partitions [i32]

AlterReplicaLogDirsResponse 1-2 flexible 2+
  throttle_time_ms i32
  results [{}]
    topic_name string
    partitions [{}]
      partition_index i32
      error_code i16

DescribeLogDirsRequest 1-5 flexible 2+
  topics [{}]?
    topic string
    partitions [i32]

DescribeLogDirsResponse 1-5 flexible 2+
  throttle_time_ms i32
  error_code i16 3+ ~
  results [{}]
    error_code i16
    log_dir string
    topics [{}]
      name string
      partitions [{}]
        partition_index i32
        partition_size i64
        offset_lag i64
        is_future_key bool
    total_bytes i64 4+ ~ =-1
    usable_bytes i64 4+ ~ =-1
    is_cordoned bool 5+ ~
"""

"""Configurations, the cluster and its features."""

TABLE = """
DescribeConfigsRequest 1-4 flexible 4+
  resources [{}]
    resource_type i8
    resource_name string
    configuration_keys [string]?
  include_synonyms bool
  include_documentation bool 3+

DescribeConfigsResponse 1-4 flexible 4+
  throttle_time_ms i32
  results [{}]
    error_code i16
    error_message string?
    resource_type i8
    resource_name string
    configs [{}]
      name string
      value string?
      read_only bool
      config_source i8 ~ =-1
      is_sensitive bool
      synonyms [{}] ~
        name string
        value string?
        source i8
      config_type i8 3+ ~
      documentation string 3+? ~

AlterConfigsRequest 0-2 flexible 2+
  resources [{}]
    resource_type i8
    resource_name string
    configs [{}]
      name string
      value string?
  validate_only bool

AlterConfigsResponse 0-2 flexible 2+
  throttle_time_ms i32
  responses [{}]
    error_code i16
    error_message string?
    resource_type i8
    resource_name string

IncrementalAlterConfigsRequest 0-1 flexible 1+
  resources [{}]
    resource_type i8
    resource_name string
    configs [{}]
      name string
      config_operation i8
      value string?
  validate_only bool

IncrementalAlterConfigsResponse 0-1 flexible 1+
  throttle_time_ms i32
  responses [{}]
    error_code i16
    error_message string?
    resource_type i8
    resource_name string

ListConfigResourcesRequest 0-1 flexible 0+
  resource_types [i8] 1+

ListConfigResourcesResponse 0-1 flexible 0+
  throttle_time_ms i32
  error_code i16
  config_resources [{}]
    resource_name string
    resource_type i8 1+ ~ =16

DescribeClusterRequest 0-2 flexible 0+
  include_cluster_authorized_operations bool
  endpoint_type i8 1+ =1
  include_fenced_brokers bool 2+

DescribeClusterResponse 0-2 flexible 0+
  throttle_time_ms i32
  error_code i16
  error_message string? =null
  endpoint_type i8 1+ =1
  cluster_id string
  controller_id i32 =-1
  brokers [{}]
    broker_id i32
    host string
    port i32
    rack string? =null
    is_fenced bool 2+
  cluster_authorized_operations i32 =-2147483648

DescribeQuorumRequest 0-2 flexible 0+
  topics [{}]
    topic_name string
    partitions [{}]
      partition_index i32

DescribeQuorumResponse 0-2 flexible 0+
  error_code i16
  error_message string 2+? ~
  topics [{}]
    topic_name string
    partitions [{}]
      partition_index i32
      error_code i16
      error_message string 2+? ~
      leader_id i32
      leader_epoch i32
      high_watermark i64
      current_voters [{}]
        replica_id i32
        replica_directory_id uuid 2+
        log_end_offset i64
        last_fetch_timestamp i64 1+ ~ =-1
        last_caught_up_timestamp i64 1+ ~ =-1
      observers [{}]
        replica_id i32
        replica_directory_id uuid 2+
        log_end_offset i64
        last_fetch_timestamp i64 1+ ~ =-1
        last_caught_up_timestamp i64 1+ ~ =-1
  nodes [{}] 2+
    node_id i32
    listeners [{}]
      name string
      host string
      port u16

UpdateFeaturesRequest 0-2 flexible 0+
  timeout_ms i32 =60000
  feature_updates [{}]
    feature string
    max_version_level i16
    allow_downgrade bool -0
    upgrade_type i8 1+ =1
  validate_only bool 1+

UpdateFeaturesResponse 0-2 flexible 0+
  throttle_time_ms i32
  error_code i16
  error_message string?
  results [{}] -1 ~
    feature string
    error_code i16
    error_message string?

UnregisterBrokerRequest 0-0 flexible 0+
  broker_id i32

UnregisterBrokerResponse 0-0 flexible 0+
  throttle_time_ms i32
  error_code i16
  error_message string?

AddRaftVoterRequest 0-1 flexible 0+
  cluster_id string?
  timeout_ms i32
  voter_id i32
  voter_directory_id uuid
  listeners [{}]
    name string
    host string
    port u16
  ack_when_committed bool 1+ =true

AddRaftVoterResponse 0-1 flexible 0+
  throttle_time_ms i32
  error_code i16
  error_message string? ~

RemoveRaftVoterRequest 0-0 flexible 0+
  cluster_id string?
  voter_id i32
  voter_directory_id uuid

RemoveRaftVoterResponse 0-0 flexible 0+
  throttle_time_ms i32
  error_code i16
  error_message string? ~

UnregisterControllerRequest 0-0 flexible 0+
  controller_id i32

UnregisterControllerResponse 0-0 flexible 0+
  throttle_time_ms i32
  error_code i16
  error_message string?
"""

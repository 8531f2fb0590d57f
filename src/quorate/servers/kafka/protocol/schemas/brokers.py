"""Requests from brokers to the controller.

Fields with tags from 100 are Quorate's own (see ``quorum.broker_lifecycle``). Apache Kafka skips unknown tags.
"""

TABLE = """
EnvelopeRequest 0-0 flexible 0+
  request_data bytes
  request_principal bytes?
  client_host_address bytes

EnvelopeResponse 0-0 flexible 0+
  response_data bytes?
  error_code i16

DefaultPrincipalData 0-0 flexible 0+
  type string
  name string
  token_authenticated bool

BrokerRegistrationRequest 0-4 flexible 0+
  broker_id i32
  cluster_id string
  incarnation_id uuid
  listeners [{}]
    name string
    host string
    port u16
    security_protocol i16
  features [{}]
    name string
    min_supported_version i16
    max_supported_version i16
  rack string?
  is_migrating_zk_broker bool 1+
  log_dirs [uuid] 2+ ~
  previous_broker_epoch i64 3+ ~ =-1
  metadata_positions bytes #100
  replaced_broker_epoch i64 #101 =-2
  unverified_topics [uuid] #102
  min_leader_epoch i32 #103

BrokerRegistrationResponse 0-4 flexible 0+
  throttle_time_ms i32
  error_code i16
  broker_epoch i64 =-1
  conflict bytes #102

BrokerHeartbeatRequest 0-2 flexible 0+
  broker_id i32
  broker_epoch i64 =-1
  current_metadata_offset i64
  want_fence bool
  want_shut_down bool
  offline_log_dirs [uuid] 1+ #0
  cordoned_log_dirs [uuid] 2+? #1 =null
  wall_time_ms i64 #100 =-1
  metadata_positions bytes #101

BrokerHeartbeatResponse 0-2 flexible 0+
  throttle_time_ms i32
  error_code i16
  is_caught_up bool
  is_fenced bool =true
  should_shut_down bool
  metadata_offset i64 #100 =-1
  cluster_time_ms i64 #101 =-1
  conflict bytes #102

AlterPartitionRequest 2-3 flexible 0+
  broker_id i32
  broker_epoch i64 =-1
  topics [{}]
    topic_id uuid ~
    partitions [{}]
      partition_index i32
      leader_epoch i32
      new_isr [i32] -2
      new_isr_with_epochs [{}] 3+
        broker_id i32
        broker_epoch i64 =-1
      leader_recovery_state i8
      partition_epoch i32

AlterPartitionResponse 2-3 flexible 0+
  throttle_time_ms i32
  error_code i16
  topics [{}]
    topic_id uuid ~
    partitions [{}]
      partition_index i32
      error_code i16
      leader_id i32
      leader_epoch i32
      isr [i32]
      leader_recovery_state i8 ~
      partition_epoch i32

AllocateProducerIdsRequest 0-0 flexible 0+
  broker_id i32
  broker_epoch i64 =-1

AllocateProducerIdsResponse 0-0 flexible 0+
  throttle_time_ms i32
  error_code i16
  producer_id_start i64
  producer_id_len i32

AssignReplicasToDirsRequest 0-0 flexible 0+
  broker_id i32
  broker_epoch i64 =-1
  directories [{}]
    id uuid
    topics [{}]
      topic_id uuid
      partitions [{}]
        partition_index i32

AssignReplicasToDirsResponse 0-0 flexible 0+
  throttle_time_ms i32
  error_code i16
  directories [{}]
    id uuid
    topics [{}]
      topic_id uuid
      partitions [{}]
        partition_index i32
        error_code i16

FetchSnapshotRequest 0-1 flexible 0+
  cluster_id string? #0 =null
  replica_id i32 =-1
  max_bytes i32 =2147483647
  topics [{}]
    name string
    partitions [{}]
      partition i32
      current_leader_epoch i32
      snapshot_id {}
        end_offset i64
        epoch i32
      position i64
      replica_directory_id uuid 1+ #0 ~
  metadata_positions bytes #100

FetchSnapshotResponse 0-1 flexible 0+
  throttle_time_ms i32 ~
  error_code i16
  topics [{}]
    name string
    partitions [{}]
      index i32
      error_code i16
      snapshot_id {}
        end_offset i64
        epoch i32
      current_leader {} #0
        leader_id i32
        leader_epoch i32
      size i64
      position i64
      unaligned_records records
  node_endpoints [{}] 1+ #0
    node_id i32
    host string
    port u16
"""

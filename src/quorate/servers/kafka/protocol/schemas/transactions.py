"""Producer ids and transactions."""

TABLE = """
InitProducerIdRequest 0-5 flexible 2+
  transactional_id string?
  transaction_timeout_ms i32
  producer_id i64 3+ =-1
  producer_epoch i16 3+ =-1

InitProducerIdResponse 0-6 flexible 2+
  throttle_time_ms i32 ~
  error_code i16
  producer_id i64 =-1
  producer_epoch i16
  ongoing_txn_producer_id i64 6+ =-1
  ongoing_txn_producer_epoch i16 6+ =-1

AddPartitionsToTxnRequest 0-5 flexible 3+
  transactions [{}] 4+
    transactional_id string
    producer_id i64
    producer_epoch i16
    verify_only bool
    topics [{}]
      name string
      partitions [i32]
  v3_and_below_transactional_id string -3
  v3_and_below_producer_id i64 -3
  v3_and_below_producer_epoch i16 -3
  v3_and_below_topics [{}] -3
    name string
    partitions [i32]

AddPartitionsToTxnResponse 0-5 flexible 3+
  throttle_time_ms i32
  error_code i16 4+ ~
  results_by_transaction [{}] 4+
    transactional_id string
    topic_results [{}]
      name string
      results_by_partition [{}]
        partition_index i32
        partition_error_code i16
  results_by_topic_v3_and_below [{}] -3
    name string
    results_by_partition [{}]
      partition_index i32
      partition_error_code i16

AddOffsetsToTxnRequest 0-4 flexible 3+
  transactional_id string
  producer_id i64
  producer_epoch i16
  group_id string

AddOffsetsToTxnResponse 0-4 flexible 3+
  throttle_time_ms i32
  error_code i16

EndTxnRequest 0-5 flexible 3+
  transactional_id string
  producer_id i64
  producer_epoch i16
  committed bool

EndTxnResponse 0-5 flexible 3+
  throttle_time_ms i32
  error_code i16
  producer_id i64 5+ ~ =-1
  producer_epoch i16 5+ ~ =-1

WriteTxnMarkersRequest 1-2 flexible 1+
  markers [{}]
    producer_id i64
    producer_epoch i16
    transaction_result bool
    topics [{}]
      name string
      partition_indexes [i32]
    coordinator_epoch i32
    transaction_version i8 2+ ~

WriteTxnMarkersResponse 1-2 flexible 1+
  markers [{}]
    producer_id i64
    topics [{}]
      name string
      partitions [{}]
        partition_index i32
        error_code i16

TxnOffsetCommitRequest 0-6 flexible 3+
  transactional_id string
  group_id string
  producer_id i64
  producer_epoch i16
  generation_id_or_member_epoch i32 3+ =-1
  member_id string 3+
  group_instance_id string 3+? =null
  topics [{}]
    name string -5 ~
    topic_id uuid 6+ ~
    partitions [{}]
      partition_index i32
      committed_offset i64
      committed_leader_epoch i32 2+ ~ =-1
      committed_metadata string?

TxnOffsetCommitResponse 0-6 flexible 3+
  throttle_time_ms i32
  topics [{}]
    name string -5 ~
    topic_id uuid 6+ ~
    partitions [{}]
      partition_index i32
      error_code i16

DescribeProducersRequest 0-0 flexible 0+
  topics [{}]
    name string
    partition_indexes [i32]

DescribeProducersResponse 0-0 flexible 0+
  throttle_time_ms i32
  topics [{}]
    name string
    partitions [{}]
      partition_index i32
      error_code i16
      error_message string? =null
      active_producers [{}]
        producer_id i64
        producer_epoch i32
        last_sequence i32 =-1
        last_timestamp i64 =-1
        coordinator_epoch i32
        current_txn_start_offset i64 =-1

DescribeTransactionsRequest 0-0 flexible 0+
  transactional_ids [string]

DescribeTransactionsResponse 0-0 flexible 0+
  throttle_time_ms i32
  transaction_states [{}]
    error_code i16
    transactional_id string
    transaction_state string
    transaction_timeout_ms i32
    transaction_start_time_ms i64
    producer_id i64
    producer_epoch i16
    topics [{}]
      topic string
      partitions [i32]

ListTransactionsRequest 0-2 flexible 0+
  state_filters [string]
  producer_id_filters [i64]
  duration_filter i64 1+ =-1
  transactional_id_pattern string 2+? =null

ListTransactionsResponse 0-2 flexible 0+
  throttle_time_ms i32
  error_code i16
  unknown_state_filters [string]
  transaction_states [{}]
    transactional_id string
    producer_id i64
    transaction_state string
"""

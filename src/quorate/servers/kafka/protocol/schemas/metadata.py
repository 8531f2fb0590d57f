"""Records of __cluster_metadata.

Fields with tags from 100 are Quorate's own (see ``quorum.broker_lifecycle``). Apache Kafka skips unknown tags.
"""

TABLE = """
AbortTransactionRecord 0-0 flexible 0+ key 25
  reason string? #0 =null

AccessControlEntryRecord 0-0 flexible 0+ key 18
  id uuid
  resource_type i8
  resource_name string
  pattern_type i8
  principal string
  host string
  operation i8
  permission_type i8

BeginTransactionRecord 0-0 flexible 0+ key 23
  name string? #0 =null

BrokerRegistrationChangeRecord 0-3 flexible 0+ key 17
  broker_id i32
  broker_epoch i64
  fenced i8 #0
  in_controlled_shutdown i8 1+ #1
  log_dirs [uuid] 2+ #2
  cordoned_log_dirs [uuid] 3+? #3 =null

ClearElrRecord 0-0 flexible 0+ key 28
  topic_name string

ClientQuotaRecord 0-0 flexible 0+ key 14
  entity [{}]
    entity_type string
    entity_name string?
  key string
  value f64
  remove bool

ConfigRecord 0-0 flexible 0+ key 4
  resource_type i8
  resource_name string
  name string
  value string?

DelegationTokenRecord 0-0 flexible 0+ key 10
  owner string
  requester string
  renewers [string]
  issue_timestamp i64
  max_timestamp i64
  expiration_timestamp i64
  token_id string

EndTransactionRecord 0-0 flexible 0+ key 24

FeatureLevelRecord 0-0 flexible 0+ key 12
  name string
  feature_level i16

FenceBrokerRecord 0-0 flexible 0+ key 7
  id i32
  epoch i64

NoOpRecord 0-0 flexible 0+ key 20

PartitionChangeRecord 0-2 flexible 0+ key 5
  partition_id i32 =-1
  topic_id uuid
  isr [i32]? #0 =null
  leader i32 #1 =-2
  replicas [i32]? #2 =null
  removing_replicas [i32]? #3 =null
  adding_replicas [i32]? #4 =null
  leader_recovery_state i8 #5 =-1
  directories [uuid] 1+? #8 =null
  eligible_leader_replicas [i32] 2+? #6 =null
  last_known_elr [i32] 2+? #7 =null
  accepted_epoch i32 #100 =-1
  possible_loss i8 #103 =-1

PartitionRecord 0-2 flexible 0+ key 3
  partition_id i32 =-1
  topic_id uuid
  replicas [i32]
  isr [i32]
  removing_replicas [i32]
  adding_replicas [i32]
  leader i32 =-1
  leader_recovery_state i8 #0
  leader_epoch i32 =-1
  partition_epoch i32 =-1
  directories [uuid] 1+
  eligible_leader_replicas [i32] 2+? #1 =null
  last_known_elr [i32] 2+? #2 =null
  accepted_epoch i32 #100 =-1
  possible_loss bool #103

ProducerIdsRecord 0-0 flexible 0+ key 15
  broker_id i32
  broker_epoch i64 =-1
  next_producer_id i64

RegisterBrokerRecord 0-4 flexible 0+ key 0
  broker_id i32
  is_migrating_zk_broker bool 2+
  incarnation_id uuid
  broker_epoch i64
  end_points [{}]
    name string
    host string
    port u16
    security_protocol i16
  features [{}]
    name string
    min_supported_version i16
    max_supported_version i16
  rack string?
  fenced bool =true
  in_controlled_shutdown bool 1+
  log_dirs [uuid] 3+ #0
  cordoned_log_dirs [uuid] 4+? #1 =null

RegisterControllerRecord 0-0 flexible 0+ key 27
  controller_id i32
  incarnation_id uuid
  zk_migration_ready bool
  end_points [{}]
    name string
    host string
    port u16
    security_protocol i16
  features [{}]
    name string
    min_supported_version i16
    max_supported_version i16

RemoveAccessControlEntryRecord 0-0 flexible 0+ key 19
  id uuid

RemoveDelegationTokenRecord 0-0 flexible 0+ key 26
  token_id string

RemoveTopicRecord 0-0 flexible 0+ key 9
  topic_id uuid

RemoveUserScramCredentialRecord 0-0 flexible 0+ key 22
  name string
  mechanism i8

TopicRecord 0-0 flexible 0+ key 2
  name string
  topic_id uuid

UnfenceBrokerRecord 0-0 flexible 0+ key 8
  id i32
  epoch i64

UnregisterBrokerRecord 0-0 flexible 0+ key 1
  broker_id i32
  broker_epoch i64

UnregisterControllerRecord 0-0 flexible 0+ key 29
  controller_id i32

UserScramCredentialRecord 0-0 flexible 0+ key 11
  name string
  mechanism i8
  salt bytes
  stored_key bytes
  server_key bytes
  iterations i32

ZkMigrationStateRecord 0-0 flexible 0+ key 21
  zk_migration_state i8
"""

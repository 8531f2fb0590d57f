"""The settings of topics, with those that Kafka keeps to itself (``internal``). Written by scripts/KafkaSettings.java."""

TABLE = """
cleanup.policy list delete compact|delete < log.cleanup.policy
compression.gzip.level int -1 1..9|-1 < compression.gzip.level
compression.lz4.level int 9 1..17 < compression.lz4.level
compression.type string producer uncompressed|zstd|lz4|snappy|gzip|producer < compression.type
compression.zstd.level int 3 -131072..22 < compression.zstd.level
delete.retention.ms long 86400000 0.. < log.cleaner.delete.retention.ms
errors.deadletterqueue.group.enable boolean false
file.delete.delay.ms long 60000 0.. < log.segment.delete.delay.ms
flush.messages long 9223372036854775807 1.. < log.flush.interval.messages
flush.ms long 9223372036854775807 0.. < log.flush.interval.ms log.flush.scheduler.interval.ms
follower.replication.throttled.replicas list "" replicas
index.interval.bytes int 4096 0.. < log.index.interval.bytes
internal.segment.bytes int null internal
leader.replication.throttled.replicas list "" replicas
local.retention.bytes long -2 -2.. < log.local.retention.bytes
local.retention.ms long -2 -2.. < log.local.retention.ms
max.compaction.lag.ms long 9223372036854775807 1.. < log.cleaner.max.compaction.lag.ms
max.decompressed.message.bytes int 2147483639 1..2147483639 < max.decompressed.message.bytes
max.message.bytes int 1048588 0.. < message.max.bytes
message.timestamp.after.max.ms long 3600000 0.. < log.message.timestamp.after.max.ms
message.timestamp.before.max.ms long 9223372036854775807 0.. < log.message.timestamp.before.max.ms
message.timestamp.type string CreateTime CreateTime|LogAppendTime < log.message.timestamp.type
min.cleanable.dirty.ratio double 0.5 0..1 < log.cleaner.min.cleanable.ratio
min.compaction.lag.ms long 0 0.. < log.cleaner.min.compaction.lag.ms
min.insync.replicas int 1 1.. < min.insync.replicas
preallocate boolean false < log.preallocate
remote.copy.lag.bytes long -1 -1.. < log.remote.copy.lag.bytes
remote.copy.lag.ms long 0 -1.. < log.remote.copy.lag.ms
remote.log.copy.disable boolean false
remote.log.delete.on.disable boolean false
remote.storage.enable boolean false
retention.bytes long -1 < log.retention.bytes
retention.ms long 604800000 -1.. < log.retention.ms log.retention.minutes*60000 log.retention.hours*3600000
segment.bytes int 1073741824 1048576.. < log.segment.bytes
segment.index.bytes int 10485760 4.. < log.index.size.max.bytes
segment.jitter.ms long 0 0.. < log.roll.jitter.ms log.roll.jitter.hours*3600000
segment.ms long 604800000 1.. < log.roll.ms log.roll.hours*3600000
unclean.leader.election.enable boolean false < unclean.leader.election.enable
"""

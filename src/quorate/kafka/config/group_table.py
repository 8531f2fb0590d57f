"""The settings of groups, with those that Kafka keeps to itself (``internal``). Written by scripts/KafkaSettings.java."""

TABLE = """
consumer.assignment.interval.ms int 1000 0.. < group.consumer.assignment.interval.ms
consumer.assignor.offload.enable boolean true internal < group.consumer.assignor.offload.enable
consumer.heartbeat.interval.ms int 5000 1.. < group.consumer.heartbeat.interval.ms
consumer.session.timeout.ms int 45000 1.. < group.consumer.session.timeout.ms
errors.deadletterqueue.copy.record.enable boolean false
errors.deadletterqueue.topic.name string ""
share.assignment.interval.ms int 1000 0.. < group.share.assignment.interval.ms
share.assignor.offload.enable boolean true internal < group.share.assignor.offload.enable
share.auto.offset.reset string latest
share.delivery.count.limit int 5 2.. < group.share.delivery.count.limit
share.heartbeat.interval.ms int 5000 1.. < group.share.heartbeat.interval.ms
share.isolation.level string read_uncommitted read_committed|read_uncommitted
share.partition.max.record.locks int 2000 100.. < group.share.partition.max.record.locks
share.record.lock.duration.ms int 30000 1000.. < group.share.record.lock.duration.ms
share.renew.acknowledge.enable boolean true
share.session.timeout.ms int 45000 1.. < group.share.session.timeout.ms
streams.acceptable.recovery.lag long 10000 0.. internal < group.streams.acceptable.recovery.lag
streams.assignment.interval.ms int 1000 0.. < group.streams.assignment.interval.ms
streams.assignor.name string null < group.streams.assignors
streams.assignor.offload.enable boolean true internal < group.streams.assignor.offload.enable
streams.heartbeat.interval.ms int 5000 1.. < group.streams.heartbeat.interval.ms
streams.initial.rebalance.delay.ms int 3000 0.. < group.streams.initial.rebalance.delay.ms
streams.num.standby.replicas int 0 0.. < group.streams.num.standby.replicas
streams.num.warmup.replicas int 2 0.. internal < group.streams.num.warmup.replicas
streams.rack.aware.assignment.tags list "" < group.streams.rack.aware.assignment.tags
streams.session.timeout.ms int 45000 1.. < group.streams.session.timeout.ms
streams.task.offset.interval.ms int 60000 1.. internal < group.streams.task.offset.interval.ms
"""

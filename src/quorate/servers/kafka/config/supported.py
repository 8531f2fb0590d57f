"""The Kafka settings that Quorate supports, and why the others have no effect.

The warnings and ``docs/reference/settings.md`` are both made from these tables. ``security`` lists the supported
TLS and SASL settings, and ``unsafe`` the refused settings.
"""

from fnmatch import fnmatchcase

from quorate.servers.kafka.config.definitions import ConfigKey

IGNORED_PREFIXES = ("kafka.metrics.", "metric", "confluent.", "log4j.")
"""Prefixes of settings that have no fixed names. They are ignored with a warning."""

SUPPORTED_SETTINGS = frozenset(
    (
        "advertised.listeners",
        "authorizer.class.name",
        "auto.create.topics.enable",
        "auto.leader.rebalance.enable",
        "broker.heartbeat.interval.ms",
        "broker.id",
        "broker.rack",
        "broker.session.timeout.ms",
        "compression.gzip.level",
        "compression.lz4.level",
        "compression.type",
        "compression.zstd.level",
        "config.providers",
        "connections.max.idle.ms",
        "connections.max.reauth.ms",
        "controlled.shutdown.enable",
        "controller.listener.names",
        "controller.quorum.auto.join.enable",
        "controller.quorum.bootstrap.servers",
        "controller.quorum.election.timeout.ms",
        "controller.quorum.voters",
        "default.replication.factor",
        "delete.topic.enable",
        "fetch.max.bytes",
        "group.consumer.assignment.interval.ms",
        "group.consumer.assignors",
        "group.consumer.heartbeat.interval.ms",
        "group.consumer.max.assignment.interval.ms",
        "group.consumer.max.heartbeat.interval.ms",
        "group.consumer.max.session.timeout.ms",
        "group.consumer.max.size",
        "group.consumer.migration.policy",
        "group.consumer.min.assignment.interval.ms",
        "group.consumer.min.heartbeat.interval.ms",
        "group.consumer.min.session.timeout.ms",
        "group.consumer.session.timeout.ms",
        "group.coordinator.rebalance.protocols",
        "group.initial.rebalance.delay.ms",
        "group.max.session.timeout.ms",
        "group.max.size",
        "group.min.session.timeout.ms",
        "inter.broker.listener.name",
        "internal.metadata.log.segment.bytes",
        "leader.imbalance.check.interval.seconds",
        "listener.security.protocol.map",
        "listeners",
        "log.cleaner.backoff.ms",
        "log.cleaner.dedupe.buffer.size",
        "log.cleaner.delete.retention.ms",
        "log.cleaner.enable",
        "log.cleaner.io.buffer.load.factor",
        "log.cleaner.max.compaction.lag.ms",
        "log.cleaner.min.cleanable.ratio",
        "log.cleaner.min.compaction.lag.ms",
        "log.cleanup.policy",
        "log.dir",
        "log.dirs",
        "log.flush.interval.messages",
        "log.flush.interval.ms",
        "log.flush.offset.checkpoint.interval.ms",
        "log.flush.scheduler.interval.ms",
        "log.flush.start.offset.checkpoint.interval.ms",
        "log.index.interval.bytes",
        "log.index.size.max.bytes",
        "log.initial.task.delay.ms",
        "log.message.timestamp.after.max.ms",
        "log.message.timestamp.before.max.ms",
        "log.message.timestamp.type",
        "log.retention.bytes",
        "log.retention.check.interval.ms",
        "log.retention.hours",
        "log.retention.minutes",
        "log.retention.ms",
        "log.roll.hours",
        "log.roll.jitter.hours",
        "log.roll.jitter.ms",
        "log.roll.ms",
        "log.segment.bytes",
        "log.segment.delete.delay.ms",
        "max.connections",
        "max.connections.per.ip",
        "max.connections.per.ip.overrides",
        "max.decompressed.message.bytes",
        "max.incremental.fetch.session.cache.slots",
        "max.request.partition.size.limit",
        "message.max.bytes",
        "metadata.log.dir",
        "metadata.log.max.record.bytes.between.snapshots",
        "metadata.log.segment.bytes",
        "min.insync.replicas",
        "node.id",
        "num.partitions",
        "offset.metadata.max.bytes",
        "offsets.commit.timeout.ms",
        "offsets.load.buffer.size",
        "offsets.retention.check.interval.ms",
        "offsets.retention.minutes",
        "offsets.topic.compression.codec",
        "offsets.topic.num.partitions",
        "offsets.topic.replication.factor",
        "offsets.topic.segment.bytes",
        "process.roles",
        "producer.id.expiration.check.interval.ms",
        "producer.id.expiration.ms",
        "queued.max.request.bytes",
        "quota.window.num",
        "quota.window.size.seconds",
        "replica.fetch.backoff.ms",
        "replica.fetch.max.bytes",
        "replica.fetch.min.bytes",
        "replica.fetch.response.max.bytes",
        "replica.fetch.wait.max.ms",
        "replica.high.watermark.checkpoint.interval.ms",
        "replica.lag.time.max.ms",
        "replica.socket.receive.buffer.bytes",
        "replica.socket.timeout.ms",
        "replica.selector.class",
        "request.timeout.ms",
        "security.inter.broker.protocol",
        "socket.listen.backlog.size",
        "socket.receive.buffer.bytes",
        "socket.request.max.bytes",
        "socket.send.buffer.bytes",
        "transaction.abort.timed.out.transaction.cleanup.interval.ms",
        "transaction.max.timeout.ms",
        "transaction.partition.verification.enable",
        "transaction.remove.expired.transaction.cleanup.interval.ms",
        "transaction.state.log.load.buffer.size",
        "transaction.state.log.min.isr",
        "transaction.state.log.num.partitions",
        "transaction.state.log.replication.factor",
        "transaction.state.log.segment.bytes",
        "transactional.id.expiration.ms",
        "unclean.leader.election.enable",
        "unclean.leader.election.interval.ms",
    )
)
"""The settings that have an effect. Any other one causes a warning unless it has its default value."""

FOLDER_SETTINGS = ("log.dir", "log.dirs", "metadata.log.dir", "cordoned.log.dirs")
FILE_SETTINGS = ("ssl.keystore.location", "ssl.truststore.location")
URL_SETTINGS = ("sasl.oauthbearer.jwks.endpoint.url",)
"""The settings that can name a path. ``quorate.cluster.compose`` confines these paths.

``FILE_SETTINGS`` and ``URL_SETTINGS`` can also appear after a listener's prefix.
"""

NO_EFFECT = {
    "a node runs one event loop, without thread pools or queues between them": (
        "*.threads",
        "num.recovery.threads.per.data.dir",
        "num.replica.fetchers",
        "queued.max.requests",
        "*.purgatory.purge.interval.requests",
    ),
    "tiered storage is not supported": (
        "remote.*",
        "local.retention.*",
        "log.local.*",
        "log.remote.*",
        "follower.fetch.last.tiered.offset.enable",
    ),
    "share groups are not supported": ("share.*", "group.share.*", "errors.deadletterqueue.*"),
    "streams groups are not supported": ("streams.*", "group.streams.*"),
    "delegation tokens are not supported": ("delegation.token.*",),
    "Kerberos is not supported": ("sasl.kerberos.*",),
    "two-phase commit of Kafka transactions is not supported": ("transaction.two.phase.commit.enable",),
    "replication is not throttled": ("*.replication.throttled.*", "*replication.quota.*"),
    "only the byte rates of clients are throttled": (
        "controller.quota.*",
        "max.connection.creation.rate",
        "connection.failed.authentication.delay.ms",
    ),
    "each log directory has one cleaner, which is not throttled and has an I/O buffer of fixed size": (
        "log.cleaner.*",
    ),
    "segment files grow as they are written": ("preallocate", "log.preallocate"),
    "log directories cannot be cordoned": ("cordoned.log.dirs",),
    "the metadata log uses Multi-Paxos, with its own timers and retention": (
        "controller.quorum.*",
        "metadata.*",
        "internal.metadata.*",
    ),
    "the group coordinator has no background threads, and writes at once": (
        "*consumer.assignor.offload.enable",
        "group.consumer.regex.refresh.interval.ms",
        "group.coordinator.*",
    ),
    "metrics are served at quorate.metrics.address, and client telemetry is not collected": (
        "kafka.metrics.*",
        "metric*",
        "telemetry.*",
        "interval.ms",
        "match",
        "controller.performance.*",
    ),
    "Quorate does not load Java classes": ("*.class", "*.class.name", "security.providers"),
    "TLS uses OpenSSL, not Java's providers and checks": ("ssl.*",),
    "nodes only validate tokens, and never request one": (
        "sasl.login.*",
        "sasl.oauthbearer.assertion.*",
        "sasl.oauthbearer.client.*",
        "sasl.oauthbearer.scope*",
        "sasl.oauthbearer.token.*",
    ),
    "Quorate has its own timeouts and retries here": (
        "*.retry.backoff.*",
        "controller.socket.timeout.ms",
        "initial.broker.registration.timeout.ms",
        "log.dir.failure.timeout.ms",
        "server.max.startup.time.ms",
        "socket.connection.setup.*",
    ),
    "listeners start in a fixed order": ("early.start.listeners",),
    "unstable versions are not implemented": ("unstable.*",),
}
"""The reasons why the other broker, topic and group settings have no effect. The first matching pattern applies."""


def has_effect(key: ConfigKey) -> bool:
    """Return whether a topic or group setting is supported.

    In most cases, that depends on whether the broker setting that supplies its default is supported.
    """
    return key.name == "internal.segment.bytes" or any(name in SUPPORTED_SETTINGS for name, _ in key.synonyms)


def why_no_effect(name: str) -> str | None:
    """Return the reason why a setting that is not supported has no effect, or None if none is known."""
    return next((why for why, patterns in NO_EFFECT.items() if any(fnmatchcase(name, each) for each in patterns)), None)


def no_effect(name: str) -> str:
    """Return the end of the warning for a setting that is not supported: ``has no effect here``, and the reason."""
    why = why_no_effect(name)
    return f"has no effect here: {why}" if why else "has no effect here"

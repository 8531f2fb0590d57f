"""The descriptions of settings, for DescribeConfigs and the manual. It is imported on first use."""

from quorate.servers.kafka.config.definitions import ConfigKey
from quorate.servers.kafka.config.supported import no_effect

DESCRIPTIONS = {
    "advertised.listeners": "The addresses that clients and other brokers are told to connect to.",
    "allow.everyone.if.no.acl.found": "Whether a resource without any ACL is open to all principals.",
    "alter.config.policy.class.name": "Java policies are not supported. A controller with one does not start.",
    "authorizer.class.name": "Enables ACLs. Only Kafka's StandardAuthorizer is accepted.",
    "auto.create.topics.enable": "Whether a Metadata request for an unknown topic may create it.",
    "auto.leader.rebalance.enable": "Whether leadership returns to the preferred replicas automatically.",
    "broker.heartbeat.interval.ms": "How often a broker sends a heartbeat to the controller.",
    "broker.id": "An older name of node.id.",
    "broker.rack": "The broker's rack, for replica placement and for fetches from a nearby replica.",
    #: With the default value, a silent broker that is also a controller is fenced after 3 s. See [broker
    #: failures](docs/servers/kafka.md#when-a-broker-dies).
    "broker.session.timeout.ms": "How long the controller waits for a heartbeat before it fences a broker.",
    "compression.gzip.level": "The level with which the broker compresses gzip batches.",
    "compression.lz4.level": "The level with which the broker compresses LZ4 batches.",
    #: See [Capacity](docs/servers/kafka.md#capacity).
    "compression.type": "The codec of stored batches. The value 'producer' keeps each batch's own codec.",
    #: Levels above 19 act as 19, which bounds the compressor's memory.
    "compression.zstd.level": "The level with which the broker compresses Zstandard batches.",
    "config.providers": "The names of the providers that fill in placeholders in other settings.",
    "connections.max.idle.ms": "How long a connection may be idle before it is closed.",
    #: It can also be set per listener and mechanism. See [SASL](docs/servers/kafka.md#tls-sasl-and-acls).
    "connections.max.reauth.ms": "How long a SASL login is valid before it must be repeated. 0 means no limit.",
    "controlled.shutdown.enable": "Whether a broker hands its partitions to other leaders before it stops.",
    "controller.listener.names": "The listeners that belong to the controllers.",
    "controller.quorum.auto.join.enable": "Whether a new controller adds itself to the voters.",
    #: You can use this setting alone on a broker, in a cluster with one controller, or if Kafka formatted the
    #: directories with `--standalone` or `--initial-controllers`. Otherwise, list the controllers in
    #: `controller.quorum.voters`.
    "controller.quorum.bootstrap.servers": "The addresses at which a node looks for the controllers.",
    #: Quorate's default is 500. The value rarely matters; see [broker
    #: failures](docs/servers/kafka.md#when-a-broker-dies).
    "controller.quorum.election.timeout.ms": "How long controllers wait for a leader before an election.",
    "controller.quorum.voters": "The controllers, each as ID@HOST:PORT.",
    "create.topic.policy.class.name": "Java policies are not supported. A controller with one does not start.",
    "default.replication.factor": "The number of replicas of a new topic that does not specify it.",
    "delete.topic.enable": "Whether clients may delete topics.",
    "fetch.max.bytes": "The size limit of the records in a Fetch response. The first batch may exceed it.",
    #: A new coordinator does not wait for the rest of the interval. Set 0 in tests that start several consumers at
    #: once.
    "group.consumer.assignment.interval.ms": "The minimum time between two assignments of a consumer group.",
    "group.consumer.assignors": "The assignors that consumer groups may use. The first is the default.",
    "group.consumer.heartbeat.interval.ms": "How often members of the consumer protocol send heartbeats.",
    "group.consumer.max.assignment.interval.ms": "The longest assignment interval that a group may set.",
    "group.consumer.max.heartbeat.interval.ms": "The longest heartbeat interval that a group may set.",
    "group.consumer.max.session.timeout.ms": "The longest session timeout that a group may set.",
    "group.consumer.max.size": "The member limit of a group with the consumer protocol.",
    "group.consumer.migration.policy": "The directions in which a running group may change its protocol.",
    "group.consumer.min.assignment.interval.ms": "The shortest assignment interval that a group may set.",
    "group.consumer.min.heartbeat.interval.ms": "The shortest heartbeat interval that a group may set.",
    "group.consumer.min.session.timeout.ms": "The shortest session timeout that a group may set.",
    "group.consumer.session.timeout.ms": "How long a silent member of the consumer protocol stays in its group.",
    "group.coordinator.rebalance.protocols": "The group protocols that clients may use.",
    "group.initial.rebalance.delay.ms": "How long an empty classic group waits for more members to join.",
    "group.max.session.timeout.ms": "The longest session timeout that a classic member may request.",
    "group.max.size": "The member limit of a classic group.",
    "group.min.session.timeout.ms": "The shortest session timeout that a classic member may request.",
    "inter.broker.listener.name": "The listener on which brokers connect to each other.",
    "internal.metadata.log.segment.bytes": "Overrides metadata.log.segment.bytes, and allows smaller values.",
    "internal.segment.bytes": "Overrides segment.bytes, and allows smaller values.",
    "leader.imbalance.check.interval.seconds": "How often leadership is returned to the preferred replicas.",
    "listener.security.protocol.map": "The security protocol of each listener, as NAME:PROTOCOL.",
    "listeners": "The addresses that the node listens on, each as NAME://HOST:PORT.",
    "log.cleaner.backoff.ms": "How long the cleaner pauses when no log needs compaction.",
    #: The default holds 5 million keys. The cleaner compares keys by a seeded 128-bit XXH3 hash, and a collision would
    #: delete the older record. XXH3 is not cryptographic, so if untrusted users choose the keys, use the SHA-256 digest
    #: of each key as the record key.
    "log.cleaner.dedupe.buffer.size": (
        "The memory for compaction's key tables, in bytes. It is divided among the log directories."
    ),
    "log.cleaner.delete.retention.ms": "How long compaction keeps tombstones and transaction markers.",
    "log.cleaner.enable": "Whether the broker compacts logs.",
    "log.cleaner.io.buffer.load.factor": "The fraction of the cleaner's key table that may be filled.",
    "log.cleaner.max.compaction.lag.ms": "A closed segment is due for compaction once its first batch is this old.",
    "log.cleaner.min.cleanable.ratio": "The uncompacted fraction at which a log is due for compaction.",
    "log.cleaner.min.compaction.lag.ms": "The age below which compaction leaves a record alone.",
    "log.cleanup.policy": "Whether old segments are deleted, compacted to each key's last record, or both.",
    "log.dir": "The log directory, if log.dirs is not set.",
    "log.dirs": "The directories that store the partitions.",
    "log.flush.interval.messages": "The number of new records after which a partition is synced to disk.",
    #: Each partition has its own timer. Kafka checks only every `log.flush.scheduler.interval.ms`.
    "log.flush.interval.ms": "How long a new record may wait until it is synced to disk.",
    "log.flush.offset.checkpoint.interval.ms": "How often the recovery points of the logs are saved.",
    #: It has no other effect.
    "log.flush.scheduler.interval.ms": "The value to use for log.flush.interval.ms if that setting is not set.",
    "log.flush.start.offset.checkpoint.interval.ms": "How often the start offsets of the logs are saved.",
    "log.index.interval.bytes": "How many bytes are appended to the log between two entries of the offset index.",
    #: The size is checked every 256 batches, so an index may exceed the limit by 256 entries.
    "log.index.size.max.bytes": "The size of an index at which a new segment begins.",
    "log.initial.task.delay.ms": "The time from the start until retention, compaction and scrubbing begin.",
    "log.message.timestamp.after.max.ms": "How far a producer's timestamp may be ahead of the broker's clock.",
    "log.message.timestamp.before.max.ms": "How far a producer's timestamp may be behind the broker's clock.",
    "log.message.timestamp.type": "Whether records keep the producer's timestamp, or get the broker's.",
    "log.retention.bytes": (
        "A partition's oldest segment is deleted if at least this many bytes would remain. -1 means no limit."
    ),
    "log.retention.check.interval.ms": "How often the broker looks for segments to delete.",
    "log.retention.hours": "The retention time, if it is set neither in minutes nor in milliseconds.",
    "log.retention.minutes": "The retention time, if log.retention.ms is not set.",
    "log.retention.ms": "A segment is deleted once its newest record is older than this. -1 means no limit.",
    "log.roll.hours": "The time span of a segment, if log.roll.ms is not set.",
    "log.roll.jitter.hours": "The jitter of a segment's time span, if log.roll.jitter.ms is not set.",
    "log.roll.jitter.ms": "Each segment's time span is shortened by a random amount, up to this limit.",
    "log.roll.ms": (
        "The time span of a segment. A new segment begins when a record is this much newer than the active segment's "
        "first batch."
    ),
    "log.segment.bytes": "The size of the active segment at which a new one begins.",
    "log.segment.delete.delay.ms": "How long the files of a deleted segment stay on disk.",
    #: Quorate closes a connection above the limit, whereas Kafka leaves it in the accept queue.
    "max.connections": (
        "The node's connection limit. The inter-broker listener counts only its own connections against this limit."
    ),
    "max.connections.per.ip": "The connection limit of each client address.",
    "max.connections.per.ip.overrides": "The connection limits of particular addresses, as HOST:COUNT.",
    "max.decompressed.message.bytes": "The size limit of a compressed record after decompression.",
    "max.incremental.fetch.session.cache.slots": "The number of fetch sessions that a broker keeps.",
    "max.request.partition.size.limit": "The partition limit of a DescribeTopicPartitions response.",
    "message.max.bytes": "The size limit of a record batch, both as it arrives and as it is stored.",
    "metadata.log.dir": "The directory of the metadata log. The default is the first log directory.",
    #: Quorate's default is 8 MiB. A snapshot is also taken after 50,000 entries, or when the log has more than three
    #: segments.
    "metadata.log.max.record.bytes.between.snapshots": "The bytes of new metadata that cause a snapshot.",
    #: Quorate's default is 8 MiB.
    "metadata.log.segment.bytes": "The size of a segment of the metadata log.",
    #: The [cluster's default](docs/servers/kafka.md#durability) is read only once, from the first active controller's
    #: `server.properties`.
    "min.insync.replicas": "How many replicas must be in sync for acks=all. It is capped at the replication factor.",
    #: At most 65534 on a controller.
    "node.id": "The number that identifies this node in its cluster.",
    "num.partitions": "The number of partitions of a new topic that does not specify it.",
    "offset.metadata.max.bytes": "The length limit of the metadata of a committed offset, in characters.",
    "offsets.commit.timeout.ms": "How long the group coordinator waits for a write to be replicated.",
    "offsets.load.buffer.size": "The bytes that a new group coordinator reads from its log at a time.",
    "offsets.retention.check.interval.ms": "How often the group coordinator looks for expired offsets.",
    "offsets.retention.minutes": (
        "How long an offset is kept after its last commit, or after its group's last member has left. "
        "Offsets do not expire while the group subscribes to their topic."
    ),
    #: Batches above 8 MiB are not compressed.
    "offsets.topic.compression.codec": "The number of the codec that compresses __consumer_offsets.",
    "offsets.topic.num.partitions": "The number of partitions with which __consumer_offsets is created.",
    "offsets.topic.replication.factor": "The number of replicas with which __consumer_offsets is created.",
    "offsets.topic.segment.bytes": "The segment size with which __consumer_offsets is created.",
    "principal.builder.class": "Only Kafka's default class is accepted. A node with another does not start.",
    "process.roles": "Whether this node is a broker, a controller, or both.",
    "producer.id.expiration.check.interval.ms": "How often partitions look for expired producers.",
    "producer.id.expiration.ms": "How long a partition remembers a producer after its last write.",
    #: The limit is at least `socket.request.max.bytes`. -1 means 512 MiB. Above the limit, Quorate closes a connection,
    #: whereas Kafka stops reading.
    "queued.max.request.bytes": "The memory limit for all partially received requests together.",
    "quota.window.num": "The number of windows over which a client's byte rate is measured.",
    "quota.window.size.seconds": "The length of each window in which a client's byte rate is measured.",
    "remote.log.storage.system.enable": "Tiered storage is not supported. A broker that enables it does not start.",
    "replica.fetch.backoff.ms": "A follower's longest pause after failed fetches. The pause doubles up to this.",
    "replica.fetch.max.bytes": "The bytes that a follower requests of each partition in one fetch.",
    "replica.fetch.min.bytes": "How many bytes the leader waits for before it answers a follower's fetch.",
    "replica.fetch.response.max.bytes": "The bytes that a follower requests of all partitions in one fetch.",
    "replica.fetch.wait.max.ms": "How long a follower's fetch waits at the leader for new records.",
    "replica.high.watermark.checkpoint.interval.ms": "How often the high watermarks are saved.",
    "replica.lag.time.max.ms": "How long a follower may lag before it leaves the in-sync replicas.",
    "replica.selector.class": "Kafka's RackAwareReplicaSelector lets consumers fetch from their own rack.",
    #: With the default value, the kernel sizes the buffer.
    "replica.socket.receive.buffer.bytes": "The receive buffer size of a follower's connections.",
    "replica.socket.timeout.ms": "How long a follower waits for its leader's response.",
    "request.timeout.ms": "The timeout of transaction requests between brokers, and of writes to __transaction_state.",
    "sasl.enabled.mechanisms": "The SASL mechanisms with which clients may log in.",
    "sasl.jaas.config": "The login module and the credentials of one listener and mechanism.",
    "sasl.mechanism.controller.protocol": "The SASL mechanism with which nodes log in to controllers.",
    "sasl.mechanism.inter.broker.protocol": "The SASL mechanism with which brokers log in to each other.",
    "sasl.oauthbearer.allow.unverified.audience": "Whether tokens are accepted without an expected audience.",
    "sasl.oauthbearer.allow.unverified.issuer": "Whether tokens are accepted without an expected issuer.",
    "sasl.oauthbearer.clock.skew.seconds": "The tolerance with which the times in a token are checked.",
    "sasl.oauthbearer.expected.audience": "A token must name one of these audiences.",
    "sasl.oauthbearer.expected.issuer": "The issuer that a token must name.",
    "sasl.oauthbearer.jwks.endpoint.refresh.ms": "How often the keys that sign tokens are loaded again.",
    "sasl.oauthbearer.jwks.endpoint.url": "The URL of the keys that sign tokens.",
    "sasl.oauthbearer.jwt.validator.class": "Checks tokens. Only Kafka's own classes are accepted.",
    "sasl.oauthbearer.sub.claim.name": "The claim of a token that names the user.",
    "sasl.server.callback.handler.class": "Selects how logins are checked. Only Kafka's own classes are accepted.",
    "sasl.server.max.receive.size": "The size limit of a request before the client has logged in.",
    "security.inter.broker.protocol": "Selects the listener between brokers, if no listener name is set.",
    #: Quorate treats Kafka's default of 50 as 4096.
    "socket.listen.backlog.size": "The number of connections that may wait to be accepted.",
    #: With the default value, the kernel sizes the buffer.
    "socket.receive.buffer.bytes": "The receive buffer size of accepted connections.",
    "socket.request.max.bytes": "The size limit of a request.",
    #: With the default value, the kernel sizes the buffer.
    "socket.send.buffer.bytes": "The send buffer size of accepted connections.",
    #: TLS 1.3 is offered if `TLS_AES_256_GCM_SHA384` is listed.
    "ssl.cipher.suites": "The cipher suites that TLS may use.",
    #: As in Kafka, `SASL_SSL` listeners use only their own `listener.name.NAME.ssl.client.auth`.
    "ssl.client.auth": "Whether a client certificate is required, optional or not requested.",
    "ssl.enabled.protocols": "The TLS versions that connections may use.",
    "ssl.endpoint.identification.algorithm": "With 'https', a node checks the host name in a server's certificate.",
    "ssl.engine.factory.class": "A node does not start if this names any class but Kafka's DefaultSslEngineFactory.",
    "ssl.key.password": "The password of the node's private key.",
    "ssl.keystore.certificate.chain": "The node's certificates as PEM text.",
    "ssl.keystore.key": "The node's private key as PEM text.",
    "ssl.keystore.location": "The file with the node's private key and certificates.",
    "ssl.keystore.password": "The password that opens ssl.keystore.location.",
    "ssl.keystore.type": "Whether the node's key and certificates are in JKS, PKCS12 or PEM format.",
    "ssl.principal.mapping.rules": "The rules that turn a certificate's subject into a user name.",
    "ssl.trustmanager.algorithm": "Only PKIX and SunX509 are accepted. A node with another value does not start.",
    "ssl.truststore.certificates": "The trusted certificates as PEM text.",
    "ssl.truststore.location": "The file with the trusted certificates.",
    "ssl.truststore.password": "The password that opens ssl.truststore.location.",
    "ssl.truststore.type": "Whether the trusted certificates are in JKS, PKCS12 or PEM format.",
    "super.users": "The principals to which ACLs do not apply, separated by semicolons.",
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": "How often overdue transactions are aborted.",
    "transaction.max.timeout.ms": "The longest transaction timeout that a producer may request.",
    "transaction.partition.verification.enable": "Whether leaders verify older producers' transactional writes.",
    "transaction.remove.expired.transaction.cleanup.interval.ms": "How often expired transactional ids are removed.",
    "transaction.state.log.load.buffer.size": "The bytes that a new transaction coordinator reads at a time.",
    "transaction.state.log.min.isr": "The min.insync.replicas with which __transaction_state is created.",
    "transaction.state.log.num.partitions": "The number of partitions with which __transaction_state is created.",
    "transaction.state.log.replication.factor": "The number of replicas with which __transaction_state is created.",
    "transaction.state.log.segment.bytes": "The segment size with which __transaction_state is created.",
    "transactional.id.expiration.ms": "How long an unused transactional id is kept.",
    #: As in Kafka, topics take their default from the controller's setting.
    "unclean.leader.election.enable": (
        "Whether an out-of-sync replica may become the leader as a last resort. This can lose records."
    ),
    "unclean.leader.election.interval.ms": "How often the controller tries unclean elections where they are enabled.",
}
"""The description of each supported or refused setting. A topic or group setting uses that of its broker synonym.

A ``#:`` comment is a remark, such as a difference from Kafka, that only docs/reference/settings.md shows.
"""


def describe(key: ConfigKey) -> str:
    """Return what a setting does, or why it has no effect."""
    name = key.synonyms[0][0] if key.synonyms else key.name
    return DESCRIPTIONS.get(name) or f"This setting {no_effect(key.name)}."

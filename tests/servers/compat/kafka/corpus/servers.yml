# In the shapes of files on servers: from Ansible roles and managed services, tuned by hand, or left from older versions.
# `base` is put before a node's `file`, whose lines override it.

ansible-role-with-every-default:
  ci: true
  nodes:
    - base: &single |
        process.roles=broker,controller
        node.id=1
        controller.quorum.voters=1@localhost:9093
        controller.listener.names=CONTROLLER
        listeners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093
        log.dirs=/var/lib/kafka/data
        offsets.topic.replication.factor=1
        group.initial.rebalance.delay.ms=0
      file: |
        # Ansible managed
        auto.create.topics.enable=False
        delete.topic.enable=True
        auto.leader.rebalance.enable=True
        background.threads=10
        broker.rack=
        authorizer.class.name=
        compression.type=producer
        connections.max.idle.ms=600000
        controlled.shutdown.enable=True
        controlled.shutdown.max.retries=3
        fetch.purgatory.purge.interval.requests=1000
        leader.imbalance.check.interval.seconds=300
        leader.imbalance.per.broker.percentage=10
        log.cleaner.enable=True
        log.cleaner.threads=1
        log.cleaner.io.max.bytes.per.second=1.7976931348623157E308
        log.flush.scheduler.interval.ms=9223372036854775807
        log.index.interval.bytes=4096
        log.preallocate=False
        log.retention.bytes=-1
        log.roll.hours=168
        max.connections.per.ip=2147483647
        max.connections.per.ip.overrides=
        metric.reporters=
        offsets.commit.required.acks=-1
        offsets.retention.minutes=10080
        principal.builder.class=org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder
        queued.max.requests=500
        replica.fetch.wait.max.ms=500
        replica.lag.time.max.ms=30000
        sasl.enabled.mechanisms=GSSAPI
        sasl.kerberos.service.name=kafka
        security.inter.broker.protocol=PLAINTEXT
        ssl.client.auth=none
        ssl.keystore.type=JKS
        ssl.protocol=TLS
        unclean.leader.election.enable=False

ansible-with-tls-and-old-protocols:
  nodes:
    - base: *single
      file: |
        listeners=SSL://localhost:9092,CONTROLLER://localhost:9093
        listener.security.protocol.map=SSL:SSL,CONTROLLER:SSL
        security.inter.broker.protocol=SSL
        security.protocol=SSL
        ssl.enabled.protocols=TLSv1.2,TLSv1.1,TLSv1
        ssl.keymanager.algorithm=SunX509
        ssl.secure.random.implementation=SHA1PRNG
        ssl.keystore.location=/etc/tls/kafka.jks
        ssl.keystore.password=change it
        ssl.key.password=change it
        ssl.truststore.location=/etc/tls/truststore.jks
        ssl.truststore.password=change it
        ssl.endpoint.identification.algorithm=
  client: {security.protocol: SSL}

managed-service-of-three:
  nodes:
    - &managed
      number: 1
      file: |
        process.roles=broker,controller
        node.id=@N@
        broker.rack=use1-az@N@
        controller.quorum.voters=1@localhost:19093,2@localhost:29093,3@localhost:39093
        controller.listener.names=CONTROLLER
        listeners=CLIENT://localhost:@N@9092,CONTROLLER://localhost:@N@9093,REPLICATION_SECURE://localhost:@N@9095
        listener.security.protocol.map=CLIENT:PLAINTEXT,CONTROLLER:PLAINTEXT,REPLICATION_SECURE:SSL
        inter.broker.listener.name=REPLICATION_SECURE
        listener.name.replication_secure.ssl.client.auth=required
        ssl.keystore.location=/etc/tls/kafka.p12
        ssl.keystore.password=change it
        ssl.truststore.location=/etc/tls/truststore.p12
        ssl.truststore.password=change it
        log.dirs=/data/broker-@N@
        auto.create.topics.enable=false
        default.replication.factor=3
        min.insync.replicas=2
        num.io.threads=8
        num.network.threads=5
        num.replica.fetchers=2
        offsets.topic.num.partitions=5
        replica.lag.time.max.ms=30000
        replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector
        unclean.leader.election.enable=true
        zookeeper.session.timeout.ms=18000
    - {<<: *managed, number: 2}
    - {<<: *managed, number: 3}
  client: {bootstrap.servers: "localhost:19092"}

tuned-for-throughput:
  nodes:
    - base: *single
      file: |
        log.dirs=/data/1/kafka, /data/2/kafka, /data/3/kafka
        metadata.log.dir=/var/lib/kafka/metadata
        num.network.threads=16
        num.io.threads=32
        num.replica.fetchers=8
        num.recovery.threads.per.data.dir=4
        num.partitions=12
        queued.max.requests=2000
        socket.send.buffer.bytes=-1
        socket.receive.buffer.bytes=-1
        socket.listen.backlog.size=1024
        replica.socket.receive.buffer.bytes=1048576
        replica.fetch.min.bytes=65536
        replica.fetch.response.max.bytes=52428800
        message.max.bytes=10485880
        compression.type=zstd
        compression.zstd.level=6
        max.incremental.fetch.session.cache.slots=10000
        log.segment.bytes=536870912
        log.roll.jitter.ms=600000

tuned-for-durability:
  nodes:
    - base: *single
      file: |
        log.flush.interval.messages=1
        log.flush.interval.ms=1000
        log.retention.ms=-1
        log.message.timestamp.type=LogAppendTime
        unclean.leader.election.enable=false
        delete.topic.enable=false
        auto.create.topics.enable=false
        offsets.retention.minutes=525600
        transaction.max.timeout.ms=3600000
        transactional.id.expiration.ms=2147483647
        producer.id.expiration.ms=604800000
        log.cleaner.min.compaction.lag.ms=3600000
        log.cleaner.dedupe.buffer.size=33554432

tuned-for-a-laptop:
  nodes:
    - base: *single
      file: |
        offsets.topic.num.partitions=1
        transaction.state.log.num.partitions=1
        group.min.session.timeout.ms=100
        group.coordinator.rebalance.protocols=classic,consumer
        group.consumer.heartbeat.interval.ms=500
        group.consumer.min.heartbeat.interval.ms=500
        log.retention.minutes=10
        log.segment.bytes=1048576
        log.cleaner.backoff.ms=1000
        log.segment.delete.delay.ms=0
        log.cleaner.enable=false
        controlled.shutdown.enable=false

early-access-features:
  nodes:
    - base: *single
      file: |
        group.coordinator.rebalance.protocols=classic,consumer,streams
        group.share.enable=true
        group.coordinator.new.enable=true
        unstable.api.versions.enable=true
        unstable.feature.versions.enable=true
        remote.log.storage.system.enable=false
        remote.log.metadata.manager.listener.name=PLAINTEXT
        rlmm.config.remote.log.metadata.topic.replication.factor=1

migrated-from-zookeeper:
  nodes:
    - base: *single
      file: |
        broker.id=1
        broker.id.generation.enable=false
        reserved.broker.max.id=10000
        zookeeper.connect=localhost:2181/kafka
        zookeeper.connection.timeout.ms=18000
        zookeeper.set.acl=true
        zookeeper.ssl.client.enable=false
        zookeeper.metadata.migration.enable=false
        inter.broker.protocol.version=3.9
        log.message.format.version=2.8
        log.message.timestamp.difference.max.ms=9223372036854775807
        password.encoder.secret=encoder-secret

kept-since-0.10:
  nodes:
    - base: *single
      file: |
        port=9092
        host.name=localhost
        advertised.host.name=localhost
        advertised.port=9092
        log.cleanup.interval.mins=1
        controller.message.queue.size=10
        kafka.metrics.polling.interval.secs=5
        kafka.csv.metrics.reporter.enabled=false
        quota.producer.default=9223372036854775807
        replica.lag.max.messages=4000
        zookeeper.sync.time.ms=2000

client-and-topic-settings-by-mistake:
  nodes:
    - base: *single
      file: |
        acks=all
        bootstrap.servers=localhost:9092
        batch.size=65536
        linger.ms=5
        max.request.size=10485760
        max.poll.interval.ms=600000
        auto.offset.reset=earliest
        cleanup.policy=compact
        retention.ms=86400000
        max.message.bytes=10485760
        replication.factor=3

edited-on-windows:
  ci: true
  nodes:
    - file: "! Saved by Notepad\r\nprocess.roles = broker, controller\r\nnode.id : 1  \r\n
        controller.quorum.voters 1@localhost:9093\r\ncontroller.listener.names=CONTROLLER\r\n
        listeners=PLAINTEXT\\://localhost\\:9092,\\\r\n    CONTROLLER\\://localhost\\:9093\r\n
        log.dirs=/data/kafka logs/\r\noffsets.topic.replication.factor=3\r\noffsets.topic.replication.factor=1\r\n"

lower-case-listener-names:
  nodes:
    - base: *single
      file: |
        listeners=inside://localhost:9094,outside://localhost:9092,controller://localhost:9093
        listener.security.protocol.map=inside:PLAINTEXT,outside:PLAINTEXT,controller:PLAINTEXT
        inter.broker.listener.name=inside
        listener.name.outside.max.connections=1000
        max.connection.creation.rate=500

mutual-tls-with-acls:
  ci: true
  nodes:
    - base: *single
      file: |
        listeners=SSL://localhost:9092,CONTROLLER://localhost:9093
        listener.security.protocol.map=SSL:SSL,CONTROLLER:SSL
        inter.broker.listener.name=SSL
        ssl.keystore.type=PEM
        ssl.keystore.location=/etc/tls/kafka-with-key.pem
        ssl.truststore.type=PEM
        ssl.truststore.location=/etc/tls/ca.pem
        ssl.client.auth=required
        ssl.enabled.protocols=TLSv1.3,TLSv1.2
        ssl.cipher.suites=TLS_AES_256_GCM_SHA384,TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384
        ssl.principal.mapping.rules=RULE:^CN=([^,]+),.*$/$1/L,DEFAULT
        authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
        allow.everyone.if.no.acl.found=false
        super.users=User:kafka;User:alice
  client:
    security.protocol: SSL
    ssl.certificate.location: /etc/tls/alice.pem
    ssl.key.location: /etc/tls/alice.key

scram-between-brokers:
  nodes:
    - base: *single
      format: >-
        --add-scram SCRAM-SHA-512=[name=admin,password=admin-secret]
        --add-scram SCRAM-SHA-512=[name=alice,password=alice-secret]
      file: |
        listeners=SASL_SSL://localhost:9092,CONTROLLER://localhost:9093
        listener.security.protocol.map=SASL_SSL:SASL_SSL,CONTROLLER:SASL_PLAINTEXT
        security.inter.broker.protocol=SASL_SSL
        sasl.enabled.mechanisms=SCRAM-SHA-512
        sasl.mechanism.inter.broker.protocol=SCRAM-SHA-512
        sasl.mechanism.controller.protocol=PLAIN
        listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \
            username="admin" \
            password="admin-secret";
        listener.name.controller.sasl.enabled.mechanisms=PLAIN
        listener.name.controller.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required \
            username="admin" password="admin-secret" user_admin="admin-secret";
        ssl.keystore.location=/etc/tls/kafka.p12
        ssl.keystore.password=change it
        ssl.truststore.location=/etc/tls/truststore.p12
        ssl.truststore.password=change it
        authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
        super.users=User:admin;User:alice
        connections.max.reauth.ms=3600000
  client: {security.protocol: SASL_SSL, sasl.mechanism: SCRAM-SHA-512}

systemd-unit-with-a-jaas-file:
  files:
    /etc/kafka/kafka_server_jaas.conf: |
      /* One section for each listener. */
      external.KafkaServer {
          org.apache.kafka.common.security.plain.PlainLoginModule required user_alice="alice-secret";
      };
      KafkaServer {
          org.apache.kafka.common.security.plain.PlainLoginModule required
              serviceName="kafka" username="admin" password="admin-secret" user_admin="admin-secret";
      };
      Client {
          org.apache.zookeeper.server.auth.DigestLoginModule required username="kafka" password="zookeeper-secret";
      };
  nodes:
    - base: *single
      variables:
        KAFKA_OPTS: -Djava.net.preferIPv4Stack=true -Djava.security.auth.login.config=/etc/kafka/kafka_server_jaas.conf
      file: |
        listeners=EXTERNAL://localhost:9092,INTERNAL://localhost:9094,CONTROLLER://localhost:9093
        listener.security.protocol.map=EXTERNAL:SASL_PLAINTEXT,INTERNAL:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT
        inter.broker.listener.name=INTERNAL
        sasl.enabled.mechanisms=PLAIN
        sasl.mechanism.inter.broker.protocol=PLAIN
        sasl.mechanism.controller.protocol=PLAIN
  client: {security.protocol: SASL_PLAINTEXT, sasl.mechanism: PLAIN}

unsecured-oauth-for-development:
  nodes:
    - base: *single
      file: |
        listeners=CLIENT://localhost:9092,INTERNAL://localhost:9094,CONTROLLER://localhost:9093
        listener.security.protocol.map=CLIENT:SASL_PLAINTEXT,INTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT
        inter.broker.listener.name=INTERNAL
        sasl.enabled.mechanisms=OAUTHBEARER
        listener.name.client.oauthbearer.sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub="kafka";
  client:
    security.protocol: SASL_PLAINTEXT
    sasl.mechanism: OAUTHBEARER
    enable.sasl.oauthbearer.unsecure.jwt: "true"
    sasl.oauthbearer.config: principal=alice

security-template-with-unused-parts:
  nodes:
    - base: *single
      file: |
        delegation.token.secret.key=token-secret
        delegation.token.max.lifetime.ms=604800000
        sasl.enabled.mechanisms=GSSAPI,PLAIN
        sasl.kerberos.principal.to.local.rules=DEFAULT
        sasl.mechanism.inter.broker.protocol=GSSAPI
        ssl.keystore.location=/etc/tls/not-deployed.jks
        ssl.keystore.password=
        ssl.truststore.location=
        super.users=User:kafka

# Apache Kafka refuses the following. `refused` is a part of Quorate's error.

zookeeper-mode-with-controllers:
  refused: process.roles
  nodes:
    - file: |
        broker.id=0
        listeners=PLAINTEXT://localhost:9092
        log.dirs=/var/lib/kafka/data
        controller.quorum.voters=1@localhost:9093
        zookeeper.connect=localhost:2181

sasl-without-a-protocol-map:
  refused: listener.security.protocol.map
  nodes:
    - base: *single
      file: |
        listeners=SASL_PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093
        security.inter.broker.protocol=SASL_PLAINTEXT
        sasl.enabled.mechanisms=PLAIN
        sasl.mechanism.inter.broker.protocol=PLAIN
        listener.name.sasl_plaintext.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required username="a" password="b" user_a="b";

advertised-wildcard:
  refused: advertised.listeners
  nodes:
    - base: *single
      file: advertised.listeners=PLAINTEXT://0.0.0.0:9092

comment-after-a-value:
  refused: log.retention.hours
  nodes:
    - base: *single
      file: "log.retention.hours=168 # one week"

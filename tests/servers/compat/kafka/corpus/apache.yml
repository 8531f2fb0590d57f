# In the shapes of the files that Apache Kafka ships, and of the variables for its image.

shipped-4:
  nodes:
    - format: --standalone
      file: |
        ############################# Server Basics #############################
        process.roles=broker,controller
        node.id=1
        controller.quorum.bootstrap.servers=localhost:9093
        listeners=PLAINTEXT://:9092,CONTROLLER://:9093
        inter.broker.listener.name=PLAINTEXT
        advertised.listeners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093
        controller.listener.names=CONTROLLER
        listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_SSL:SASL_SSL
        num.network.threads=3
        num.io.threads=8
        socket.send.buffer.bytes=102400
        socket.receive.buffer.bytes=102400
        socket.request.max.bytes=104857600
        log.dirs=/tmp/kraft-combined-logs
        num.recovery.threads.per.data.dir=1
        offsets.topic.replication.factor=1
        share.coordinator.state.topic.replication.factor=1
        share.coordinator.state.topic.min.isr=1
        transaction.state.log.replication.factor=1
        transaction.state.log.min.isr=1
        #log.flush.interval.messages=10000
        log.retention.hours=168
        log.segment.bytes=1073741824
        log.retention.check.interval.ms=300000

shipped-3-with-overrides:
  nodes:
    - overrides: [node.id=7, "controller.quorum.voters=7@localhost:9093", log.dirs=/data/kafka]
      file: |
        process.roles=broker,controller
        node.id=1
        controller.quorum.voters=1@localhost:9093
        listeners=PLAINTEXT://:9092,CONTROLLER://:9093
        advertised.listeners=PLAINTEXT://localhost:9092
        controller.listener.names=CONTROLLER
        log.dirs=/tmp/kraft-combined-logs
        num.partitions=1
        offsets.topic.replication.factor=1

shipped-controller-and-broker:
  nodes:
    - format: --standalone
      file: |
        process.roles=controller
        node.id=1
        controller.quorum.bootstrap.servers=localhost:9093
        listeners=CONTROLLER://:9093
        advertised.listeners=CONTROLLER://localhost:9093
        controller.listener.names=CONTROLLER
        log.dirs=/tmp/kraft-controller-logs
        offsets.topic.replication.factor=1
    - format: --no-initial-controllers
      file: |
        process.roles=broker
        node.id=2
        controller.quorum.bootstrap.servers=localhost:9093
        listeners=PLAINTEXT://localhost:9092
        inter.broker.listener.name=PLAINTEXT
        controller.listener.names=CONTROLLER
        listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT
        log.dirs=/tmp/kraft-broker-logs
        offsets.topic.replication.factor=1

dynamic-quorum-of-three:
  ci: true
  nodes:
    - &initial
      number: 1
      format: >-
        --initial-controllers
        1@localhost:19093:JEXY6aqzQY-32P5TStzaFg,2@localhost:29093:MvDxzVmcRsaTz33bUuRU6A,3@localhost:39093:07R5amHmR32VDA6jHkGbTA
      file: |
        process.roles=broker,controller
        node.id=@N@
        controller.quorum.bootstrap.servers=localhost:19093,localhost:29093,localhost:39093
        listeners=PLAINTEXT://localhost:@N@9092,CONTROLLER://localhost:@N@9093
        controller.listener.names=CONTROLLER
        log.dirs=/data/kafka-@N@
        default.replication.factor=3
        min.insync.replicas=2
        offsets.topic.num.partitions=5
    - {<<: *initial, number: 2}
    - {<<: *initial, number: 3}
  client: {bootstrap.servers: "localhost:19092"}

image-single-node:
  nodes:
    - variables: &image
        CLUSTER_ID: 7dGxJ0c2Rr6Zk1mYbq9TfA
        KAFKA_NODE_ID: 1
        KAFKA_PROCESS_ROLES: broker,controller
        KAFKA_LISTENERS: CONTROLLER://:29093,HOST://:9092,DOCKER://:19092
        KAFKA_ADVERTISED_LISTENERS: HOST://localhost:9092,DOCKER://localhost:19092
        KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: CONTROLLER:PLAINTEXT,HOST:PLAINTEXT,DOCKER:PLAINTEXT
        KAFKA_CONTROLLER_QUORUM_VOTERS: 1@localhost:29093
        KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
        KAFKA_INTER_BROKER_LISTENER_NAME: DOCKER
        KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 1
        KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS: 0
        KAFKA_SHARE_COORDINATOR_STATE_TOPIC_REPLICATION_FACTOR: 1
        KAFKA_LOG_DIRS: /tmp/kraft-combined-logs

image-tls-with-a-hyphen:
  ci: true
  nodes:
    - variables:
        <<: *image
        KAFKA_LISTENERS: CONTROLLER://:29093,SSL://:9092,SSL-INTERNAL://:19093
        KAFKA_ADVERTISED_LISTENERS: SSL://localhost:9092,SSL-INTERNAL://localhost:19093
        KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: CONTROLLER:PLAINTEXT,SSL:SSL,SSL-INTERNAL:SSL
        KAFKA_INTER_BROKER_LISTENER_NAME: SSL-INTERNAL
        KAFKA_SSL_KEYSTORE_LOCATION: /etc/tls/kafka.jks
        KAFKA_SSL_KEYSTORE_PASSWORD: change it
        KAFKA_SSL_KEY_PASSWORD: change it
        KAFKA_SSL_TRUSTSTORE_LOCATION: /etc/tls/truststore.jks
        KAFKA_SSL_TRUSTSTORE_PASSWORD: change it
        KAFKA_SSL_CLIENT_AUTH: none
        KAFKA_LISTENER_NAME_SSL___INTERNAL_SSL_CLIENT_AUTH: required
        KAFKA_SSL_ENDPOINT_IDENTIFICATION_ALGORITHM: ""
  client: {security.protocol: SSL}

image-isolated-controller:
  nodes:
    - variables:
        KAFKA_NODE_ID: 1
        KAFKA_PROCESS_ROLES: controller
        KAFKA_LISTENERS: CONTROLLER://:9093
        KAFKA_INTER_BROKER_LISTENER_NAME: PLAINTEXT
        KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
        KAFKA_CONTROLLER_QUORUM_VOTERS: 1@localhost:9093
        KAFKA_LOG_DIRS: /tmp/controller
    - variables:
        KAFKA_NODE_ID: 4
        KAFKA_PROCESS_ROLES: broker
        KAFKA_LISTENERS: PLAINTEXT://:19092,PLAINTEXT_HOST://:9092
        KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://localhost:19092,PLAINTEXT_HOST://localhost:9092
        KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,PLAINTEXT_HOST:PLAINTEXT
        KAFKA_INTER_BROKER_LISTENER_NAME: PLAINTEXT
        KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
        KAFKA_CONTROLLER_QUORUM_VOTERS: 1@localhost:9093
        KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 1
        KAFKA_LOG_DIRS: /tmp/broker

image-jaas-file:
  files:
    /etc/kafka/jaas.conf: |
      // The broker logs in as admin.
      KafkaServer {
        org.apache.kafka.common.security.plain.PlainLoginModule required
        username="admin" password="admin-secret"
        user_admin="admin-secret" user_alice="alice-secret";
      };
      Client {};
  nodes:
    - variables:
        <<: *image
        KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: CONTROLLER:PLAINTEXT,HOST:SASL_PLAINTEXT,DOCKER:SASL_PLAINTEXT
        KAFKA_SASL_ENABLED_MECHANISMS: PLAIN
        KAFKA_SASL_MECHANISM_INTER_BROKER_PROTOCOL: PLAIN
        KAFKA_OPTS: -Djava.security.auth.login.config=/etc/kafka/jaas.conf
  client: {security.protocol: SASL_PLAINTEXT, sasl.mechanism: PLAIN}

image-for-large-messages:
  nodes:
    - variables:
        <<: *image
        KAFKA_MESSAGE_MAX_BYTES: 50000000
        KAFKA_MAX_REQUEST_SIZE: 50000000
        KAFKA_REPLICA_FETCH_MAX_BYTES: 50000000
        KAFKA_MAX_PARTITION_FETCH_BYTES: 50000000
        KAFKA_LOG_RETENTION_HOURS: 3
        KAFKA_HEAP_OPTS: -Xmx512m -Xms512m
        KAFKA_LOG4J_ROOT_LOGLEVEL: WARN
        KAFKA_TOOLS_LOG4J_LOGLEVEL: ERROR

image-in-kubernetes:
  nodes:
    - variables:
        <<: *image
        KAFKA_PORT: tcp://10.96.0.7:9092
        KAFKA_SERVICE_HOST: 10.96.0.7
        KAFKA_PORT_9092_TCP_PROTO: tcp
        KAFKA_UI_SERVICE_PORT_HTTP: 80
        KAFKA_BROKER_RACK: zone-a

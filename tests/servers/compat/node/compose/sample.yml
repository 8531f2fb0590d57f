# The shapes of 30 public compose files with Kafka, after a change of `image:` alone. tests.support.compose_sample runs
# them.
#
# The sample is every seventh of the first 100 repositories, by name, that an index of GitHub lists for each of the
# paths docker-compose.kafka.yml and kafka/docker-compose.yml. Two files without a Kafka image gave way to the next
# ones. Each case keeps the variables, volumes, health checks, commands and dependencies of the Kafka and ZooKeeper
# services, with other names and values. Applications, UIs, published ports and Docker's socket are left out. The alias
# docker-host stands for an address of the Docker host.
#
# Beside `services`, a case has:
#   client    the bootstrap address, from inside the broker's container (default: localhost:9092)
#   topics    the partition counts of the topics that the file creates
#   flaw      why consumers fail with the original image too; the test then only checks that the broker serves
#   refused   a part of the error, if the file does not work

parts:
  - &zookeeper {image: quorate-zookeeper}
  - &cp-zookeeper {image: quorate-zookeeper, environment: {ZOOKEEPER_CLIENT_PORT: 2181, ZOOKEEPER_TICK_TIME: 2000}}
  - &cp-zookeeper-port-only {image: quorate-zookeeper, environment: {ZOOKEEPER_CLIENT_PORT: 2181}}
  - &zookeeper-volumes ["zk-data:/var/lib/zookeeper/data", "zk-log:/var/lib/zookeeper/log"]
  - &port-check {test: [CMD, nc, -z, localhost, "2181"]}
  - &versions-check {test: [CMD, kafka-broker-api-versions, --bootstrap-server, "localhost:9092"]}
  - &broker {image: quorate-kafka, depends_on: [zk]}
  - &after-healthy-zookeeper {image: quorate-kafka, depends_on: {zk: {condition: service_healthy}}}
  - &init {image: quorate-kafka, depends_on: {kafka: {condition: service_healthy}}, x-exits: 0}
  - &connect {KAFKA_ZOOKEEPER_CONNECT: "zk:2181"}
  - &first {<<: *connect, KAFKA_BROKER_ID: 1}
  - &single {<<: *first, KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 1}
  - &transactions {KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR: 1, KAFKA_TRANSACTION_STATE_LOG_MIN_ISR: 1}
  - &no-delay {KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS: 0}
  - &auto-create {KAFKA_AUTO_CREATE_TOPICS_ENABLE: "true"}
  - &two-names {KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: "PLAINTEXT:PLAINTEXT,HOST:PLAINTEXT"}
  - &two-names-explicit {<<: *two-names, KAFKA_INTER_BROKER_LISTENER_NAME: PLAINTEXT}
  - &in-and-out {KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: "IN:PLAINTEXT,OUT:PLAINTEXT", KAFKA_INTER_BROKER_LISTENER_NAME: IN}
  - &jmx {KAFKA_JMX_PORT: 9999, KAFKA_JMX_HOSTNAME: localhost}
  - &kraft
    KAFKA_NODE_ID: 1
    KAFKA_PROCESS_ROLES: broker,controller
    KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
    KAFKA_CONTROLLER_QUORUM_VOTERS: 1@localhost:9093
    KAFKA_LISTENERS: PLAINTEXT://:9092,CONTROLLER://:9093
    KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://localhost:9092
    KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 1
  - &kraft-quick-start
    <<: [*kraft, *transactions, *no-delay]
    KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT
    KAFKA_NUM_PARTITIONS: 3
  - &bitnami-kraft
    KAFKA_ENABLE_KRAFT: "yes"
    KAFKA_CFG_NODE_ID: 1
    KAFKA_CFG_PROCESS_ROLES: broker,controller
    KAFKA_CFG_CONTROLLER_LISTENER_NAMES: CONTROLLER
    KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP: CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT

sample:
  confluent-with-shell-health-checks:
    client: kafka:9092
    services:
      zk:
        image: quorate-zookeeper
        environment: {ZOOKEEPER_CLIENT_PORT: 2181, ZOOKEEPER_TICK_TIME: 2000, ZOOKEEPER_SERVER_ID: 1, ZOOKEEPER_SERVERS: "zk:12888:13888"}
        healthcheck: {test: nc -z localhost 2181 || exit -1}
      kafka:
        <<: *after-healthy-zookeeper
        healthcheck: {test: "kafka-topics --bootstrap-server kafka:9092 --list"}
        environment:
          <<: [*single, *two-names-explicit, *auto-create]
          KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://kafka:9092,HOST://localhost:19092
          KAFKA_DELETE_TOPIC_ENABLE: "true"
          KAFKA_SCHEMA_REGISTRY_URL: registry:8081

  confluent-with-jmx-options:
    services:
      zk: {<<: *cp-zookeeper, hostname: zk}
      kafka:
        <<: *broker
        hostname: kafka
        environment:
          <<: [*single, *two-names, *transactions, *no-delay, *jmx]
          KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://kafka:19092,HOST://localhost:9092
          KAFKA_JMX_OPTS: -Dcom.sun.management.jmxremote -Dcom.sun.management.jmxremote.ssl=false -Djava.rmi.server.hostname=other

  wurstmeister-with-a-topic:
    topics: {chat: 3}
    services:
      zk: *zookeeper
      kafka:
        <<: *broker
        volumes: [/var/run/docker.sock]
        environment: {<<: *connect, KAFKA_ADVERTISED_HOST_NAME: localhost, KAFKA_CREATE_TOPICS: "chat:3:1"}

  apache-with-a-volume-and-a-heap-size:
    services:
      kafka:
        image: quorate-kafka
        volumes: ["data:/var/lib/kafka/data"]
        environment:
          <<: *kraft
          KAFKA_LISTENERS: PLAINTEXT://0.0.0.0:9092,CONTROLLER://0.0.0.0:9093
          KAFKA_LOG_DIRS: /var/lib/kafka/data
          KAFKA_HEAP_OPTS: -Xmx300m

  confluent-with-an-init-container-in-sh:
    topics: {requests: 4, failures: 1}
    services:
      zk: {<<: *cp-zookeeper, volumes: *zookeeper-volumes, healthcheck: *port-check}
      kafka:
        <<: *after-healthy-zookeeper
        volumes: ["data:/var/lib/kafka/data"]
        healthcheck: *versions-check
        environment:
          <<: [*single, *two-names-explicit, *transactions, *no-delay, *auto-create]
          KAFKA_LISTENERS: PLAINTEXT://0.0.0.0:19092,HOST://0.0.0.0:9092
          KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://kafka:19092,HOST://localhost:9092
          KAFKA_LOG_RETENTION_HOURS: 12
      init:
        <<: *init
        entrypoint:
          - /bin/sh
          - -c
          - >-
            kafka-topics --bootstrap-server kafka:19092 --create --if-not-exists --topic requests --partitions 4
            --replication-factor 1 --config retention.ms=7200000 &&
            kafka-topics --bootstrap-server kafka:19092 --create --if-not-exists --topic failures --partitions 1
            --replication-factor 1 --config retention.ms=600000 &&
            kafka-topics --bootstrap-server kafka:19092 --list

  bitnami-kraft:
    services:
      kafka:
        image: quorate-kafka
        environment:
          <<: *bitnami-kraft
          KAFKA_CFG_LISTENERS: PLAINTEXT://:9092,CONTROLLER://:9093
          KAFKA_CFG_ADVERTISED_LISTENERS: PLAINTEXT://kafka:9092
          KAFKA_CFG_CONTROLLER_QUORUM_VOTERS: 1@kafka:9093
          KAFKA_CFG_AUTO_CREATE_TOPICS_ENABLE: "true"

  confluent-minimal:
    services:
      zk: *cp-zookeeper
      kafka: {<<: *broker, environment: {<<: *single, KAFKA_ADVERTISED_LISTENERS: "PLAINTEXT://kafka:9092"}}

  confluent-on-localhost-with-a-volume:
    services:
      zk: *cp-zookeeper
      kafka:
        <<: *broker
        volumes: ["data:/var/lib/kafka/data"]
        environment:
          <<: *single
          KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: PLAINTEXT:PLAINTEXT
          KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://localhost:9092

  apache-quick-start:
    services:
      kafka: {image: quorate-kafka, environment: *kraft-quick-start}

  apache-with-two-client-listeners:
    services:
      kafka:
        image: quorate-kafka
        environment:
          <<: [*kraft-quick-start, *auto-create]
          KAFKA_LISTENERS: OUT://0.0.0.0:9092,IN://0.0.0.0:19092,CONTROLLER://0.0.0.0:9093
          KAFKA_ADVERTISED_LISTENERS: OUT://localhost:9092,IN://kafka:19092
          KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: OUT:PLAINTEXT,IN:PLAINTEXT,CONTROLLER:PLAINTEXT
          KAFKA_INTER_BROKER_LISTENER_NAME: IN

  confluent-with-too-many-replicas:
    flaw: one broker cannot have two replicas of the offsets topic
    services:
      zk: *cp-zookeeper
      kafka:
        <<: *broker
        environment:
          <<: *first
          KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://kafka:9092
          KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 2

  confluent-with-an-init-container-in-bash:
    topics: {words.in: 1, words.out: 1}
    services:
      zk: *cp-zookeeper
      kafka:
        <<: *broker
        healthcheck: {test: [CMD-SHELL, "kafka-broker-api-versions --bootstrap-server localhost:9092 >/dev/null 2>&1"]}
        environment:
          <<: [*single, *in-and-out, *transactions, *auto-create]
          KAFKA_LISTENERS: IN://0.0.0.0:9092,OUT://0.0.0.0:9094
          KAFKA_ADVERTISED_LISTENERS: IN://kafka:9092,OUT://localhost:9094
      init:
        <<: *init
        entrypoint: [/bin/bash, -c]
        command:
          - |
            set -e
            for name in words.in words.out; do
              kafka-topics --bootstrap-server kafka:9092 --create --if-not-exists --topic "$$name" \
                --partitions 1 --replication-factor 1
            done

  confluent-without-a-broker-id:
    services:
      zk: *cp-zookeeper-port-only
      kafka:
        <<: *broker
        environment:
          <<: [*connect, *in-and-out]
          KAFKA_LISTENERS: IN://:9092,OUT://:19092
          KAFKA_ADVERTISED_LISTENERS: IN://kafka:9092,OUT://localhost:19092
          KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 1

  confluent-with-one-wildcard-listener:
    services:
      zk: *cp-zookeeper
      kafka:
        <<: *broker
        environment: &wildcard
          <<: *single
          KAFKA_LISTENERS: PLAINTEXT://0.0.0.0:9092
          KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://kafka:9092

  confluent-with-jmx-and-volumes:
    services:
      zk: {<<: *cp-zookeeper, hostname: zk, volumes: *zookeeper-volumes}
      kafka:
        <<: *broker
        hostname: kafka
        volumes: ["data:/var/lib/kafka/data"]
        environment:
          <<: [*single, *two-names, *transactions, *no-delay, *jmx, *auto-create]
          KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://kafka:19092,HOST://localhost:9092
          KAFKA_DELETE_TOPIC_ENABLE: "true"

  wurstmeister-with-a-listener-on-9093:
    services:
      zk: *zookeeper
      kafka:
        <<: *broker
        environment:
          <<: [*connect, *in-and-out]
          KAFKA_LISTENERS: IN://0.0.0.0:9093,OUT://0.0.0.0:9092
          KAFKA_ADVERTISED_LISTENERS: IN://kafka:9093,OUT://localhost:9092

  private-image-with-its-own-properties-file:
    # That image runs as root, and a new bind mount belongs to root.
    refused: "/opt/kafka/data/log: permission denied"
    services:
      kafka:
        image: quorate-kafka
        x-exits: 1
        volumes: ["./data:/opt/kafka/data"]
        command:
          - sh
          - -c
          - >-
            /opt/kafka/bin/kafka-server-start.sh config/server.properties --override broker.id=0
            --override log.dirs=/opt/kafka/data/log --override zookeeper.connect=elsewhere:2181

  confluent-with-health-checks:
    services:
      zk: {<<: *cp-zookeeper, healthcheck: *port-check}
      kafka: {<<: *after-healthy-zookeeper, healthcheck: *versions-check, environment: *wildcard}

  confluent-with-properties-in-a-variable:
    services:
      zk: *cp-zookeeper-port-only
      kafka:
        <<: *broker
        environment:
          <<: [*first, *two-names-explicit]
          ZOOKEEPER_SASL_ENABLED: "false"
          KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://localhost:9092
          KAFKA_SERVER_PROPERTIES: "num.partitions=1\noffsets.topic.replication.factor=1\n"

  wurstmeister-minimal:
    services:
      zk: *zookeeper
      kafka: {<<: *broker, environment: {<<: *connect, KAFKA_ADVERTISED_HOST_NAME: localhost}}

  apache-on-loopback-with-a-volume:
    services:
      kafka:
        image: quorate-kafka
        volumes: ["data:/var/lib/kafka/data"]
        environment:
          <<: *kraft-quick-start
          KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://127.0.0.1:9092
          KAFKA_INTER_BROKER_LISTENER_NAME: PLAINTEXT

  wurstmeister-in-a-swarm:
    refused: "HOSTNAME_COMMAND: commands are not run"
    services:
      zk: *zookeeper
      kafka:
        image: quorate-kafka
        x-exits: 2
        environment:
          <<: [*connect, *in-and-out]
          HOSTNAME_COMMAND: docker info --format '{{.Name}}'
          KAFKA_LISTENERS: IN://:9092,OUT://:9094
          KAFKA_ADVERTISED_LISTENERS: IN://:9092,OUT://_{HOSTNAME_COMMAND}:9094

  confluent-with-swapped-ports:
    flaw: each listener advertises the port of the other one
    services:
      zk: *cp-zookeeper
      kafka:
        <<: *broker
        environment:
          <<: [*single, *two-names-explicit]
          KAFKA_LISTENERS: PLAINTEXT://kafka:19092,HOST://0.0.0.0:9092
          KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://kafka:9092,HOST://localhost:19092

  private-image-with-its-own-path:
    services:
      zk: *zookeeper
      kafka:
        image: quorate-kafka
        entrypoint: [start-kafka.sh]
        networks: &docker-host {default: {aliases: [docker-host]}}
        environment:
          <<: *connect
          KAFKA_ADVERTISED_HOST_NAME: docker-host
          KAFKA_HOME: /srv/kafka
          PATH: /usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/srv/kafka/bin

  bitnami-kraft-with-the-controller-on-2181:
    services:
      kafka:
        image: quorate-kafka
        networks: *docker-host
        environment:
          <<: *bitnami-kraft
          ALLOW_PLAINTEXT_LISTENER: "yes"
          KAFKA_BROKER_ID: 1
          KAFKA_KRAFT_CLUSTER_ID: q1Sh9ISia0zwGINzRvyQ1w
          KAFKA_CFG_LISTENERS: PLAINTEXT://:9092,CONTROLLER://:2181
          KAFKA_CFG_ADVERTISED_LISTENERS: PLAINTEXT://docker-host:9092
          KAFKA_CFG_CONTROLLER_QUORUM_VOTERS: 1@127.0.0.1:2181

  confluent-with-default-replicas:
    services:
      zk: *cp-zookeeper
      kafka:
        <<: *broker
        environment:
          <<: [*first, *two-names-explicit, *auto-create]
          KAFKA_LISTENERS: PLAINTEXT://0.0.0.0:9092,HOST://0.0.0.0:19092
          KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://kafka:9092,HOST://localhost:19092

  bitnami-with-zookeeper:
    services:
      zk: *zookeeper
      kafka:
        <<: *broker
        volumes: ["./data:/data"]
        environment:
          - ALLOW_PLAINTEXT_LISTENER=yes
          - KAFKA_ENABLE_KRAFT=no
          - KAFKA_INTER_BROKER_LISTENER_NAME=IN
          - KAFKA_CFG_ZOOKEEPER_CONNECT=zk:2181
          - KAFKA_CFG_LISTENERS=IN://:9092,OUT://kafka:19092
          - KAFKA_CFG_ADVERTISED_LISTENERS=IN://kafka:9092,OUT://kafka:19092
          - KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP=IN:PLAINTEXT,OUT:PLAINTEXT
          - KAFKA_CFG_AUTO_CREATE_TOPICS_ENABLE=true
          - TZ=UTC

  confluent-with-the-official-zookeeper:
    services:
      zk: *zookeeper
      kafka: {<<: *broker, environment: {<<: *single, KAFKA_ADVERTISED_LISTENERS: "PLAINTEXT://localhost:9092"}}

  confluent-without-dependencies:
    services:
      zk: *cp-zookeeper-port-only
      kafka:
        image: quorate-kafka
        environment: {<<: *wildcard, KAFKA_ADVERTISED_LISTENERS: "PLAINTEXT://localhost:9092"}

  apache-with-a-volume-in-tmp:
    services:
      kafka:
        image: quorate-kafka
        networks: *docker-host
        volumes: ["data:/tmp/kraft-combined-logs"]
        environment:
          <<: *kraft-quick-start
          KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://docker-host:9092
          KAFKA_CONTROLLER_QUORUM_VOTERS: 1@kafka:9093

# The sample has none of these shapes.
others:
  debezium:
    topics: {history: 1}
    services:
      zk: *zookeeper
      kafka:
        <<: *broker
        volumes: ["data:/kafka/data"]
        environment: {ZOOKEEPER_CONNECT: "zk:2181", BROKER_ID: 7, CREATE_TOPICS: "history:1:1:compact"}

  confluent-server-with-a-metrics-reporter:
    services:
      zk: *cp-zookeeper
      kafka:
        <<: *broker
        environment:
          <<: [*wildcard, *no-delay]
          KAFKA_METRIC_REPORTERS: io.confluent.metrics.reporter.ConfluentMetricsReporter
          KAFKA_CONFLUENT_LICENSE_TOPIC_REPLICATION_FACTOR: 1
          CONFLUENT_METRICS_REPORTER_BOOTSTRAP_SERVERS: kafka:9092
          CONFLUENT_SUPPORT_CUSTOMER_ID: anonymous

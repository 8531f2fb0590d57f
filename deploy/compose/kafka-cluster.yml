# Three Kafka nodes, each a broker and a controller. The cluster keeps serving when one of them is down.
#
#     docker compose -f deploy/compose/kafka-cluster.yml up --build
#
# Clients on the host use localhost:9092, :9094 and :9096. Other containers use port 19092 of kafka-1, -2 and -3.
# There is no authentication, so the ports are published on the loopback address only.

x-node: &node
  build:
    context: ../..
    dockerfile: Containerfile
    target: kafka
  restart: unless-stopped
  healthcheck:
    test: [CMD, quorate, status, --members-only, "127.0.0.1:9092"]
    interval: 10s
    start_period: 30s

x-settings: &settings
  KAFKA_PROCESS_ROLES: broker,controller
  KAFKA_CONTROLLER_QUORUM_VOTERS: 1@kafka-1:9093,2@kafka-2:9093,3@kafka-3:9093
  KAFKA_LISTENERS: INTERNAL://:19092,HOST://:9092,CONTROLLER://:9093
  KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: INTERNAL:PLAINTEXT,HOST:PLAINTEXT,CONTROLLER:PLAINTEXT
  KAFKA_INTER_BROKER_LISTENER_NAME: INTERNAL
  KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
  KAFKA_LOG_DIRS: /var/lib/kafka/data
  KAFKA_DEFAULT_REPLICATION_FACTOR: 3
  KAFKA_MIN_INSYNC_REPLICAS: 2

services:
  kafka-1:
    <<: *node
    ports: ["127.0.0.1:9092:9092"]
    volumes: ["kafka-1:/var/lib/kafka/data"]
    environment:
      <<: *settings
      KAFKA_NODE_ID: 1
      KAFKA_ADVERTISED_LISTENERS: INTERNAL://kafka-1:19092,HOST://localhost:9092
  kafka-2:
    <<: *node
    ports: ["127.0.0.1:9094:9092"]
    volumes: ["kafka-2:/var/lib/kafka/data"]
    environment:
      <<: *settings
      KAFKA_NODE_ID: 2
      KAFKA_ADVERTISED_LISTENERS: INTERNAL://kafka-2:19092,HOST://localhost:9094
  kafka-3:
    <<: *node
    ports: ["127.0.0.1:9096:9092"]
    volumes: ["kafka-3:/var/lib/kafka/data"]
    environment:
      <<: *settings
      KAFKA_NODE_ID: 3
      KAFKA_ADVERTISED_LISTENERS: INTERNAL://kafka-3:19092,HOST://localhost:9096

volumes:
  kafka-1:
  kafka-2:
  kafka-3:

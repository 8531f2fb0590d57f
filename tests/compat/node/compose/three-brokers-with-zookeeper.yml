# Written for confluentinc/cp-kafka 7: three brokers in ZooKeeper mode, whose only shared setting is ZooKeeper's address.
x-settings: &settings
  KAFKA_ZOOKEEPER_CONNECT: zookeeper:2181
  KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: INTERNAL:PLAINTEXT,HOST:PLAINTEXT
  KAFKA_INTER_BROKER_LISTENER_NAME: INTERNAL
  KAFKA_DEFAULT_REPLICATION_FACTOR: 3
  KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS: 0
x-broker: &broker
  image: quorate-kafka
  depends_on: [zookeeper]
  healthcheck:
    test: [CMD, quorate, status, "127.0.0.1:9092"]

services:
  kafka1:
    <<: *broker
    volumes: ["data1:/var/lib/kafka/data"]
    environment:
      <<: *settings
      KAFKA_BROKER_ID: 1
      KAFKA_ADVERTISED_LISTENERS: INTERNAL://kafka1:19092,HOST://localhost:9092
  zookeeper:
    image: quorate-zookeeper
    environment:
      ZOOKEEPER_CLIENT_PORT: 2181
  kafka2:
    <<: *broker
    volumes: ["data2:/var/lib/kafka/data"]
    environment:
      <<: *settings
      KAFKA_BROKER_ID: 2
      KAFKA_ADVERTISED_LISTENERS: INTERNAL://kafka2:19092,HOST://localhost:9093
    healthcheck:
      test: [CMD, quorate, status, "127.0.0.1:9093"]
  kafka3:
    <<: *broker
    volumes: ["data3:/var/lib/kafka/data"]
    environment:
      <<: *settings
      KAFKA_BROKER_ID: 3
      KAFKA_ADVERTISED_LISTENERS: INTERNAL://kafka3:19092,HOST://localhost:9094
    healthcheck:
      test: [CMD, quorate, status, "127.0.0.1:9094"]

# Written for confluentinc/cp-kafka, which keeps its data in /var/lib/kafka/data without being told.
services:
  broker:
    image: quorate-kafka
    volumes: ["data:/var/lib/kafka/data"]
    environment:
      CLUSTER_ID: 7dGxJ0c2Rr6Zk1mYbq9TfA
      KAFKA_NODE_ID: 1
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_LISTENERS: PLAINTEXT://broker:29092,CONTROLLER://broker:29093,PLAINTEXT_HOST://0.0.0.0:9092
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://broker:29092,PLAINTEXT_HOST://localhost:9092
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,PLAINTEXT_HOST:PLAINTEXT
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@broker:29093
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 1
      KAFKA_JMX_PORT: 9101
      # Only Bitnami's image reads this, but it is often copied into other files.
      KAFKA_ENABLE_KRAFT: "yes"

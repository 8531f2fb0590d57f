# In the shapes of the variables for Confluent's and Bitnami's images, and of those that Testcontainers sets.

confluent-all-in-one:
  nodes:
    - variables: &confluent
        CLUSTER_ID: 7dGxJ0c2Rr6Zk1mYbq9TfA
        KAFKA_NODE_ID: 1
        KAFKA_PROCESS_ROLES: broker,controller
        KAFKA_LISTENERS: PLAINTEXT://localhost:29092,CONTROLLER://localhost:29093,PLAINTEXT_HOST://0.0.0.0:9092
        KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://localhost:29092,PLAINTEXT_HOST://localhost:9092
        KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,PLAINTEXT_HOST:PLAINTEXT
        KAFKA_CONTROLLER_QUORUM_VOTERS: 1@localhost:29093
        KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
        KAFKA_INTER_BROKER_LISTENER_NAME: PLAINTEXT
        KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 1
        KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS: 0
        KAFKA_JMX_PORT: 9101
        KAFKA_JMX_HOSTNAME: localhost
        KAFKA_LOG_DIRS: /var/lib/kafka/data

confluent-platform-settings:
  nodes:
    - variables:
        <<: *confluent
        KAFKA_CONFLUENT_LICENSE_TOPIC_REPLICATION_FACTOR: 1
        KAFKA_CONFLUENT_BALANCER_TOPIC_REPLICATION_FACTOR: 1
        KAFKA_CONFLUENT_SCHEMA_REGISTRY_URL: http://localhost:8081
        KAFKA_CONFLUENT_SUPPORT_METRICS_ENABLE: "false"
        KAFKA_REST_BOOTSTRAP_SERVERS: localhost:29092
        CONFLUENT_METRICS_ENABLE: "false"

confluent-converted-from-zookeeper:
  nodes:
    - variables:
        <<: *confluent
        KAFKA_BROKER_ID: 1
        KAFKA_ZOOKEEPER_CONNECT: localhost:2181
        KAFKA_ADVERTISED_HOST_NAME: localhost
        KAFKA_CREATE_TOPICS: orders:1:1
        KAFKA_LOG4J_LOGGERS: kafka.controller=INFO,state.change.logger=INFO
        KAFKA_AUTHORIZER_CLASS_NAME: org.apache.kafka.metadata.authorizer.StandardAuthorizer
        KAFKA_ALLOW_EVERYONE_IF_NO_ACL_FOUND: "true"

confluent-sasl-on-one-listener:
  nodes:
    - variables:
        <<: *confluent
        KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,PLAINTEXT_HOST:SASL_PLAINTEXT
        KAFKA_LISTENER_NAME_PLAINTEXT__HOST_SASL_ENABLED_MECHANISMS: PLAIN
        KAFKA_LISTENER_NAME_PLAINTEXT__HOST_PLAIN_SASL_JAAS_CONFIG: |
          org.apache.kafka.common.security.plain.PlainLoginModule required \
            user_alice="alice-secret" \
            user_bob="bob-secret";
  client: {security.protocol: SASL_PLAINTEXT, sasl.mechanism: PLAIN}

testcontainers:
  nodes:
    - variables:
        CLUSTER_ID: 7dGxJ0c2Rr6Zk1mYbq9TfA
        KAFKA_NODE_ID: 1
        KAFKA_BROKER_ID: 1
        KAFKA_PROCESS_ROLES: broker,controller
        KAFKA_LISTENERS: PLAINTEXT://0.0.0.0:9092,BROKER://0.0.0.0:9093,CONTROLLER://0.0.0.0:9094
        KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://localhost:9092,BROKER://localhost:9093
        KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: BROKER:PLAINTEXT,PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT
        KAFKA_INTER_BROKER_LISTENER_NAME: BROKER
        KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
        KAFKA_CONTROLLER_QUORUM_VOTERS: 1@localhost:9094
        KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 1
        KAFKA_OFFSETS_TOPIC_NUM_PARTITIONS: 1
        KAFKA_TRANSACTION_STATE_LOG_MIN_ISR: 1
        KAFKA_LOG_FLUSH_INTERVAL_MESSAGES: 9223372036854775807
        KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS: 0
        KAFKA_LOG_DIRS: /var/lib/kafka/data

bitnami-image:
  nodes:
    - variables: &bitnami
        KAFKA_CFG_NODE_ID: 0
        KAFKA_CFG_PROCESS_ROLES: controller,broker
        KAFKA_CFG_CONTROLLER_QUORUM_VOTERS: 0@localhost:9093
        KAFKA_CFG_LISTENERS: PLAINTEXT://:9094,CONTROLLER://:9093,EXTERNAL://:9092
        KAFKA_CFG_ADVERTISED_LISTENERS: PLAINTEXT://localhost:9094,EXTERNAL://localhost:9092
        KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP: CONTROLLER:PLAINTEXT,EXTERNAL:PLAINTEXT,PLAINTEXT:PLAINTEXT
        KAFKA_CFG_CONTROLLER_LISTENER_NAMES: CONTROLLER
        KAFKA_CFG_OFFSETS_TOPIC_REPLICATION_FACTOR: 1
        KAFKA_CFG_LOG_DIRS: /bitnami/kafka/data

bitnami-image-of-2023:
  nodes:
    - variables:
        <<: *bitnami
        ALLOW_PLAINTEXT_LISTENER: "yes"
        BITNAMI_DEBUG: "true"
        KAFKA_ENABLE_KRAFT: "yes"
        KAFKA_KRAFT_CLUSTER_ID: 7dGxJ0c2Rr6Zk1mYbq9TfA
        KAFKA_BROKER_ID: 0
        KAFKA_CFG_AUTO_CREATE_TOPICS_ENABLE: "true"
        KAFKA_CFG_MAX_REQUEST_SIZE: 10485760
        KAFKA_CFG_GROUP_INITIAL_REBALANCE_DELAY_MS: 0

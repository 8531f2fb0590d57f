# One Kafka node with a schema registry at http://localhost:8081. Choose Karapace or Confluent's:
#
#     docker compose -f deploy/compose/schema-registry.yml --profile karapace up --build
#     docker compose -f deploy/compose/schema-registry.yml --profile confluent up --build
#
# Both store the schemas in the topic _schemas, and need no settings that are specific to Quorate.

include: [kafka.yml]

x-registry: &registry
  restart: unless-stopped
  ports: ["127.0.0.1:8081:8081"]
  depends_on:
    kafka: {condition: service_healthy}

services:
  karapace:
    <<: *registry
    profiles: [karapace]
    image: ghcr.io/aiven-open/karapace:6.2.0
    entrypoint: [python3, -m, karapace]
    environment:
      KARAPACE_KARAPACE_REGISTRY: "true"
      KARAPACE_BOOTSTRAP_URI: kafka:19092
      KARAPACE_HOST: 0.0.0.0
      KARAPACE_PORT: 8081
      KARAPACE_ADVERTISED_HOSTNAME: karapace
      KARAPACE_ADVERTISED_PROTOCOL: http

  schema-registry:
    <<: *registry
    profiles: [confluent]
    image: confluentinc/cp-schema-registry:8.3.2
    environment:
      SCHEMA_REGISTRY_KAFKASTORE_BOOTSTRAP_SERVERS: kafka:19092
      SCHEMA_REGISTRY_LISTENERS: http://0.0.0.0:8081
      SCHEMA_REGISTRY_HOST_NAME: schema-registry

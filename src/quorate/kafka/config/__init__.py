"""Kafka's configuration: ``server.properties``, and the types and defaults of broker, topic and group settings."""

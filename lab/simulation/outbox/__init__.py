"""The outbox's relays, between models of the database and of Kafka. The relays run the production core."""

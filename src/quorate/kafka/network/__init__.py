"""A client's side of Kafka's protocol: for brokers among themselves, and for the simulation's clients."""

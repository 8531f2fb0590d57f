"""The outbox's relays, between models of the database and of Kafka. The relays run the production core.

Transactions overlap and roll back. Kafka denies or delays a topic, and a key's events arrive in a burst, are too large,
or time out. Relays crash, freeze or lose their connections. Statements and sends fail before or after their effect, and
the database reuses sequence numbers after a failover. ``run`` has the invariants.

The SQL and librdkafka do not run here. ``test_table.py`` and ``test_publisher.py`` check the models' assumptions on
real servers.
"""

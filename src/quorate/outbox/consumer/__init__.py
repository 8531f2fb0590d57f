"""A Kafka consumer that applies each event once. See docs/guides/consumer.md.

The logic is written once, as coroutines. With blocking drivers they never suspend, so they need no event loop.

``loop``
    The public classes: polling, retries and shutdown.
``subscription``
    Kafka's side: settings, offsets and paused partitions.
``processor``
    The database's side: the inbox, the handler and the dead letters.
``transactions``
    Begins and ends a transaction with each driver.
``outages``
    Tells a failure of the database from a failure of the handler.
``event``
    The record, as a handler and the table of dead letters see it.
"""

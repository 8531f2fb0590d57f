"""A Kafka consumer that applies each event once. See docs/fix/consumer.md.

The logic is written once, as coroutines. With blocking drivers they never suspend, so they need no event loop.

``loop``
    The public classes: polling, retries and shutdown.
``subscription``
    Kafka's side: settings, offsets and paused partitions.
``processor``
    The database's side: the inbox, the handler and the dead letters.
``transactions``
    Opens the connections, and lends them to the handler.
``claims``
    Marks an event as done only if its handler has returned.
``dead_letters``
    Keeps a failed event, and the later events of its key behind it.
``replays``
    Retries the dead letters.
``event``
    The record, as a handler and the table of dead letters see it.
"""

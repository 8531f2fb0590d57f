"""The relay's logic, without I/O. ``outbox.relay`` and ``python -m lab simulate outbox`` run it.

The code that runs this logic and performs its I/O is called the *driver*. An event's *number* is its sequence number in
the outbox table. A *series* is a run of consecutive events with the same key, which Kafka must store in order.

``dispatcher``
    The state machine, and its guarantees. It emits the commands of ``messages``.
``lanes``
    Decides which events to read next, so that no key or topic holds up the others.
``horizon``
    Finds the sequence numbers that no transaction can commit any more.
``lease``
    Decides which relay publishes.
"""

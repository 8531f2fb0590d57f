"""The relay's logic, without I/O. ``outbox.relay`` and ``python -m lab simulate outbox`` run it.

``dispatcher``
    The state machine, and its guarantees. It emits the commands of ``messages``.
``lanes``
    Decides which events to read next, so that no key or topic holds up the others.
``horizon``
    Finds the sequence numbers that no transaction can commit any more.
``lease``
    Decides which relay publishes.
"""

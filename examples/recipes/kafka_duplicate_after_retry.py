"""Bug: the producer is not idempotent, so its automatic retry stores an order twice.

Exposed by: a lost response to Produce.
Fix: enable idempotence. That does not cover a record that the program itself sends again.
"""

from uuid import uuid4

from _shared import FIXED, new_producer, send, serve

producer = new_producer({"enable.idempotence": FIXED, "max.in.flight": 1})


def order():
    send(producer, "orders", str(uuid4()))


serve(order)

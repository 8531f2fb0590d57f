"""Bug: a dual write. The order is committed first, so its event is lost if publishing it fails.

Exposed by: a lost response to COMMIT, a refusal of Produce, or a kill between the two.
Fix: the first example of docs/fix/outbox.md. It may publish an event twice, with the same id.
"""

import os

import psycopg
from _shared import FIXED, database, new_producer, send, serve

from quorate import outbox


def order():
    if FIXED:
        with psycopg.connect(os.environ["DATABASE_URL"]) as connection, connection.transaction():
            connection.execute("insert into orders values (17, 'apples')")
            outbox.add(connection, "order", 17, "created", {"item": "apples"})
    else:
        with database() as connection:
            connection.execute("insert into orders values (17, 'apples')")
        send(new_producer({"enable.idempotence": True}), "outbox.event.order", "apples")


with outbox.Relay(os.environ["DATABASE_URL"], os.environ["KAFKA_BOOTSTRAP_SERVERS"]):
    serve(order)

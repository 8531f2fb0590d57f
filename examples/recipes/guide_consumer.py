"""Bug: a consumer without an inbox ships an order again when it gets the event again.

Exposed by: a lost response to COMMIT, or a kill before OffsetCommit.
Fix: the consumer of docs/fix/outbox.md and docs/fix/consumer.md.
"""

import json
import os

import psycopg
from _shared import FIXED, records, subscribe

from quorate import outbox


def ship(connection, event):
    connection.execute("insert into shipments values (%s, %s)", (int(event.key), event.json()["item"]))


database, kafka = os.environ["DATABASE_URL"], os.environ["KAFKA_BOOTSTRAP_SERVERS"]
if FIXED:
    outbox.Consumer(database, kafka, group="shipping", topics=["outbox.event.order"], handler=ship).run()
else:
    consumer = subscribe("outbox.event.order", {"enable.auto.commit": False})
    for record in records(consumer):
        with psycopg.connect(database) as db:
            db.execute("insert into shipments values (%s, %s)", (int(record.key()), json.loads(record.value())["item"]))
        consumer.commit(record, asynchronous=False)

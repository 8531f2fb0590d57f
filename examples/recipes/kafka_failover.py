"""Bug: an outbox relay deletes an event as soon as the partition's leader alone has acknowledged it.

Exposed by: a leader that fails before its followers have fetched the record.
Fix: acks=all.
"""

import sys
import time
import traceback

from _shared import FIXED, database, new_producer, send, serve


def order(name):
    with database() as db:
        db.execute("INSERT INTO orders VALUES (%s)", [name])
        db.execute("INSERT INTO outbox VALUES (%s)", [name])


def relay():
    producer = new_producer({"acks": "all" if FIXED else 1})
    while True:
        try:
            with database() as db:
                for (name,) in db.execute("DELETE FROM outbox RETURNING name").fetchall():
                    send(producer, "orders", name)
        except Exception:
            traceback.print_exc()
        time.sleep(0.1)


if sys.argv[1] == "relay":
    relay()
serve(order)

"""Bug: the events of an order have no key, so they can reach different partitions, and the older one can win.

Exposed by: consuming "paid" after "shipped".
Fix: the order's id is the key.
"""

import sys
from queue import SimpleQueue

from _shared import FIXED, database, new_producer, records, serve, subscribe


def announce(order, status):
    report = SimpleQueue()
    key = order if FIXED else None
    producer.produce("statuses", f"{order} {status}", key, on_delivery=lambda error, _: report.put(error))
    producer.flush()
    return 503 if report.get() else 200


if sys.argv[1] == "consumer":
    consumer = subscribe("statuses", {"enable.auto.commit": False})
    for record in records(consumer):
        order, status = record.value().decode().split()
        with database() as db:
            db.execute("UPDATE orders SET status = %s WHERE id = %s", [status, order])
        consumer.commit(record, asynchronous=False)

producer = new_producer({"enable.idempotence": True})
serve(announce)

"""Bug: a dual write. The order is committed first, so its Celery task is lost if sending it fails.

Exposed by: a lost response to COMMIT, or a kill before LPUSH.
Fix: the tasks of docs/fix/outbox.md. The relay may send a task twice, so the task records its id in the inbox.
"""

import os

from _shared import FIXED, database, serve
from celery import Celery

from quorate import outbox

app = Celery("shop", broker=os.environ["REDIS_URL"])
inbox = outbox.Inbox("shipping")


@app.task(name="ship", bind=True, acks_late=True, reject_on_worker_lost=True, autoretry_for=[Exception])
def ship(self, order_id):
    with database() as connection:
        if inbox.record(connection, self.request.id):
            connection.execute("insert into shipments values (%s)", [order_id])


def order(order_id):
    with database() as connection:
        connection.execute("insert into orders values (%s)", [order_id])
        if FIXED:
            outbox.delay(connection, ship, order_id)
    if not FIXED:
        ship.delay(order_id)


if __name__ == "__main__":
    serve(order)

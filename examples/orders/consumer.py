"""A consumer with an inbox. It adds each order to the table ``sales`` once, however often Kafka delivers it.

Several instances may run, and any of them may be killed at any time.

Usage: python consumer.py (see README.md)
"""

import os

from quorate import outbox

DATABASE = os.environ["DATABASE_URL"]
SETTINGS = {
    "bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"],
    "allow.auto.create.topics": True,
    "session.timeout.ms": 6000,
}
COUNT = "insert into sales values (%s, %s) on conflict (item) do update set amount = sales.amount + excluded.amount"


def count(connection, event):
    order = event.json()
    connection.execute(COUNT, (order["item"], order["amount"]))


outbox.Consumer(DATABASE, SETTINGS, group="sales", topics=["outbox.event.order"], handler=count).run()

"""A consumer with an inbox. It adds each order to the table ``sales`` once, however often Kafka delivers it.

Several instances may run, and any of them may be killed at any time. An error ends the program, so let a supervisor
such as systemd restart it.

Usage: python consumer.py (see README.md)
"""

import json
import logging
import os
from contextlib import closing

import psycopg
from confluent_kafka import Consumer

from quorate import outbox

DATABASE = os.environ["DATABASE_URL"]
SETTINGS = {
    "bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"],
    "group.id": "sales",
    "allow.auto.create.topics": True,
    "auto.offset.reset": "earliest",
    "enable.auto.commit": False,
    "session.timeout.ms": 6000,
    "topic.metadata.refresh.interval.ms": 3000,
}
COUNT = "insert into sales values (%s, %s) on conflict (item) do update set amount = sales.amount + excluded.amount"

inbox = outbox.Inbox("sales")
with psycopg.connect(DATABASE, autocommit=True) as connection, closing(Consumer(SETTINGS)) as consumer:
    consumer.subscribe(["outbox.event.order"])
    while True:
        message = consumer.poll()
        if message.error():
            logging.warning("%s", message.error())
            continue
        order = json.loads(message.value())
        with connection.transaction():
            if inbox.record(connection, message):
                connection.execute(COUNT, (order["item"], order["amount"]))
        consumer.commit(message, asynchronous=False)

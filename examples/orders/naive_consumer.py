"""A hand-written loop without an inbox. It has a bug: an order that Kafka delivers again is counted again."""

import json
import logging
import os
from contextlib import closing

import psycopg
from confluent_kafka import Consumer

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

with psycopg.connect(DATABASE, autocommit=True) as connection, closing(Consumer(SETTINGS)) as consumer:
    consumer.subscribe(["outbox.event.order"])
    while True:
        message = consumer.poll()
        if message.error():
            logging.warning("%s", message.error())
            continue
        order = json.loads(message.value())
        with connection.transaction():
            connection.execute(COUNT, (order["item"], order["amount"]))
        consumer.commit(message, asynchronous=False)

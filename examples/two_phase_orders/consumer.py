"""A consumer that adds each order to the table ``sales``, and publishes the new total to the topic ``sales``.

The row, the event and the consumer's offset commit together, so each order counts exactly once, although the statement
is not idempotent. Several instances may run, and any of them may be killed at any time.

Usage: consumer.py HOST:PORT[,HOST:PORT...] (see docs/fix/transactions-participants.md#kafka)
"""

import json
import logging
import sys
import time
from typing import Any

import psycopg
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException

from quorate.transactions import AbortedError, InDoubtError, ParticipantError
from quorate.transactions.sync import Coordinator

log = logging.getLogger("sales")


def count(coordinator: Coordinator, consumer: Consumer, message: Any) -> None:
    order = json.loads(message.value())
    with coordinator.transaction() as tx:
        cursor = tx.enlist("orders").execute(
            "insert into sales values (%s, %s) "
            "on conflict (item) do update set amount = sales.amount + excluded.amount returning amount",
            (order["item"], order["amount"]),
        )
        producer = tx.enlist("events")
        producer.send("sales", json.dumps({"order": order["id"], "total": cursor.fetchone()[0]}), key=order["item"])
        position = {(message.topic(), message.partition()): message.offset() + 1}
        producer.send_offsets(position, consumer.consumer_group_metadata())


def rewind(consumer: Consumer) -> None:
    """Go back to the group's committed offsets. Kafka returns them only when no transaction has pending ones."""
    while True:
        time.sleep(1)
        try:
            for partition in consumer.committed(consumer.assignment(), timeout=10):
                if partition.error:
                    raise KafkaException(partition.error)
                if partition.offset < 0:
                    partition.offset = OFFSET_BEGINNING
                consumer.seek(partition)
        except KafkaException as error:
            log.warning("the committed offsets are not available yet: %s", error)
        else:
            return


def main(bootstrap_servers: str) -> None:
    consumer = Consumer(
        {
            "bootstrap.servers": bootstrap_servers,
            "group.id": "sales",
            "isolation.level": "read_committed",
            "enable.auto.commit": False,
            "auto.offset.reset": "earliest",
            "session.timeout.ms": 6000,
        }
    )
    consumer.subscribe(["orders"])
    try:
        with Coordinator.from_file("transactions.toml") as coordinator:
            while True:
                message = consumer.poll(1)
                if message is None:
                    continue
                if message.error():
                    log.warning("%s", message.error())
                    continue
                try:
                    count(coordinator, consumer, message)
                except (AbortedError, InDoubtError, ParticipantError, psycopg.Error) as error:
                    # The committed offsets tell whether the order was counted.
                    log.warning("rewinding: %s", error)
                    rewind(consumer)
    finally:
        consumer.close()


if __name__ == "__main__":
    logging.basicConfig()
    main(sys.argv[1])

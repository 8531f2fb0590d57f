"""service.py without the outbox. It has a bug, the dual write: an order's event is lost if publishing it fails."""

import os
from uuid import UUID

import psycopg
from confluent_kafka import KafkaException, Producer
from fastapi import FastAPI
from pydantic import BaseModel, PositiveInt

DATABASE = os.environ["DATABASE_URL"]
KAFKA = os.environ["KAFKA_BOOTSTRAP_SERVERS"]


class Order(BaseModel):
    item: str
    amount: PositiveInt


def check_delivery(error, message):
    if error:
        raise KafkaException(error)


app = FastAPI()
producer = Producer({"bootstrap.servers": KAFKA, "enable.idempotence": True, "on_delivery": check_delivery})


@app.put("/orders/{order_id}")
def put_order(order_id: UUID, order: Order) -> dict[str, UUID]:
    with psycopg.connect(DATABASE) as connection:
        insert = "insert into orders values (%s, %s, %s) on conflict do nothing"
        is_new = connection.execute(insert, (order_id, order.item, order.amount)).rowcount
    if is_new:
        producer.produce("outbox.event.order", order.model_dump_json(), str(order_id))
        producer.flush()
    return {"id": order_id}

"""An order service with an outbox. Each order is a row in PostgreSQL and at least one record in Kafka, or neither.

Usage: uvicorn service:app (see README.md)
"""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from uuid import UUID

import psycopg
from fastapi import FastAPI
from pydantic import BaseModel, PositiveInt

from quorate import outbox

DATABASE = os.environ["DATABASE_URL"]
KAFKA = os.environ["KAFKA_BOOTSTRAP_SERVERS"]


class Order(BaseModel):
    item: str
    amount: PositiveInt


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    with outbox.Relay(DATABASE, KAFKA):
        yield


app = FastAPI(lifespan=lifespan)


@app.put("/orders/{order_id}")
def put_order(order_id: UUID, order: Order) -> dict[str, UUID]:
    """Store an order. The client chooses the id, so it can safely repeat the request after any error."""
    with psycopg.connect(DATABASE) as connection:  # The block is one transaction.
        insert = "insert into orders values (%s, %s, %s) on conflict do nothing"
        if connection.execute(insert, (order_id, order.item, order.amount)).rowcount:
            outbox.add(connection, "order", order_id, "placed", order.model_dump())
    return {"id": order_id}

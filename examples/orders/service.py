"""An order service. Each order is a row in PostgreSQL and an event in the topic ``orders``, or neither.

Usage: uvicorn service:app (see docs/transactions/kafka.md)
"""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any
from uuid import UUID

from fastapi import FastAPI, HTTPException
from pydantic import BaseModel, PositiveInt

from quorate.transactions import AbortedError, Coordinator, InDoubtError, NotYetAppliedError, ParticipantError


class Order(BaseModel):
    item: str
    amount: PositiveInt


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with Coordinator.from_file("transactions.toml") as app.state.coordinator:
        yield


app = FastAPI(lifespan=lifespan)


@app.put("/orders/{order_id}")
async def put_order(order_id: UUID, order: Order) -> dict[str, Any]:
    """Store an order. The client chooses the id, so it can safely repeat the request after any error."""
    try:
        async with app.state.coordinator.transaction() as tx:
            connection = await tx.enlist("orders")
            inserted = await connection.execute(
                "insert into orders values (%s, %s, %s) on conflict do nothing", (order_id, order.item, order.amount)
            )
            if inserted.rowcount:
                producer = await tx.enlist("events")
                producer.send("orders", json.dumps({"id": str(order_id), **order.model_dump()}), key=order.item)
    except NotYetAppliedError:
        # The order is committed. Recovery finishes the branch that did not respond.
        return {"id": order_id}
    except (AbortedError, InDoubtError, ParticipantError):
        raise HTTPException(503, "the order is not confirmed; repeat the request") from None
    return {"id": order_id}

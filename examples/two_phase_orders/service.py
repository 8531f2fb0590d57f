"""An order service. Each order is a row in PostgreSQL and an event in the topic ``orders``, or neither.

See docs/fix/transactions-frameworks.md. Create the topic ``orders``, and run these commands in a clone of Quorate::

    pip install '.[kafka-transactions,postgres]' asyncpg fastapi 'SQLAlchemy[asyncio]' uvicorn
    cd examples/two_phase_orders
    psql shop -f schema.sql
    quorate txn doctor --config transactions.toml
    uvicorn service:app &
    curl -X PUT localhost:8000/orders/$(uuidgen) --json '{"item": "apples", "amount": 3}'

If your servers are not on localhost, set DATABASE_URL and KAFKA_SERVERS, and edit transactions.toml.
"""

import json
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated, Any
from uuid import UUID

from fastapi import FastAPI
from pydantic import BaseModel, PositiveInt
from sqlalchemy import false
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from quorate.transactions import Coordinator, Kafka, Postgres, Transaction
from quorate.transactions.fastapi import transactional

engine = create_async_engine(os.environ.get("DATABASE_URL", "postgresql+asyncpg://localhost/shop"))
sessions = async_sessionmaker(engine)
orders = Postgres("orders", engine.url)
events = Kafka("events", os.environ.get("KAFKA_SERVERS", "localhost:9092"))
coordinator = Coordinator(orders, [events], space="shop")
Tx = Annotated[Transaction, transactional(coordinator)]


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[UUID] = mapped_column(primary_key=True)
    item: Mapped[str]
    amount: Mapped[int]


class NewOrder(BaseModel):
    item: str
    amount: PositiveInt


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with coordinator:
        yield
    await engine.dispose()


app = FastAPI(lifespan=lifespan)


@app.put("/orders/{order_id}")
async def put_order(order_id: UUID, new: NewOrder, tx: Tx) -> dict[str, Any]:
    """Store an order. The client chooses the id, so it can safely repeat the request after any error."""
    session = await tx.enlist(sessions)
    # A repeated request waits here for the first one. It then locks the existing row, so that its own commit also
    # waits for a synchronous standby.
    row = insert(Order).values(id=order_id, item=new.item, amount=new.amount)
    row = row.on_conflict_do_update(index_elements=["id"], set_={"id": order_id}, where=false())
    if await session.scalar(row.returning(Order.id)):
        producer = await tx.enlist(events)
        producer.send("orders", json.dumps({"id": str(order_id), **new.model_dump()}), key=new.item)
    return {"id": order_id}

from contextlib import asynccontextmanager
from decimal import Decimal
from typing import Annotated
from uuid import UUID

from fastapi import Depends, FastAPI, HTTPException, Response
from models import Order
from pydantic import BaseModel, Field
from settings import KAFKA, engine, sessions
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import AsyncSession

from quorate import outbox


class OrderFields(BaseModel):
    item: str = Field(max_length=100, pattern=r"^[^\x00]+$")
    price: Decimal = Field(ge=0, max_digits=10, decimal_places=2)


@asynccontextmanager
async def lifespan(app: FastAPI):
    with outbox.Relay(engine.url, KAFKA):
        yield
    await engine.dispose()


async def get_session():
    async with sessions() as session:
        yield session


# With this scope, the session closes before the response, so an uncommitted event fails the request.
Session = Annotated[AsyncSession, Depends(get_session, scope="function")]
app = FastAPI(lifespan=lifespan)


@app.put("/orders/{order_id}", status_code=201)
async def put_order(order_id: UUID, fields: OrderFields, session: Session, response: Response):
    """Store an order. The client chooses the id, so it can safely repeat the request after any error."""
    try:
        async with session.begin():
            session.add(Order(id=order_id, **fields.model_dump()))
            await outbox.aadd(session, "order", order_id, "placed", fields.model_dump())
    except IntegrityError:
        # An earlier or concurrent request has committed this id, with its event.
        order = await session.get_one(Order, order_id)
        if (order.item, order.price) != (fields.item, fields.price):
            raise HTTPException(409, "another order has this id") from None
        response.status_code = 200
    return {"id": order_id}


@app.get("/health")
def health(response: Response):
    """Report old events. Use this for alerts, not for a load balancer: orders work while Kafka is down."""
    problem = outbox.Backlog(engine.url).problem(max_age=30)
    response.status_code = 503 if problem else 200
    return {"problem": problem}

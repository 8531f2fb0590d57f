import asyncio
from uuid import UUID

from models import Shipment
from settings import KAFKA, sessions
from sqlalchemy.ext.asyncio import AsyncSession

from quorate import outbox


async def ship(session: AsyncSession, event: outbox.Event):
    if event.type == "placed":
        session.add(Shipment(order_id=UUID(event.key), item=event.json()["item"]))


if __name__ == "__main__":
    consumer = outbox.AsyncConsumer(sessions, KAFKA, group="shipping", topics=["outbox.event.order"], handler=ship)
    asyncio.run(consumer.run())

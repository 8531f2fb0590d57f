"""Saves an order in PostgreSQL, and takes its item from the stock in MariaDB.

Set ORDERS_URL and STOCK_URL to the URLs of two empty databases. See docs/fix/transactions-frameworks.md.
"""

import os

from sqlalchemy import create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from quorate.transactions import MariaDB, Postgres
from quorate.transactions.sync import Coordinator


class Base(DeclarativeBase):
    id: Mapped[int] = mapped_column(primary_key=True)


class Order(Base):
    __tablename__ = "orders"
    item: Mapped[int]


class Item(Base):
    __tablename__ = "stock"
    amount: Mapped[int]


orders_engine = create_engine(os.environ["ORDERS_URL"])  # postgresql+psycopg://…
stock_engine = create_engine(os.environ["STOCK_URL"])  # mysql+pymysql://…
binds = {Order: orders_engine, Item: stock_engine}
for model, engine in binds.items():
    model.__table__.create(engine)
with Session(binds=binds) as session, session.begin():
    session.add(Item(id=7, amount=10))

orders, stock = Postgres("orders", orders_engine.url), MariaDB("stock", stock_engine.url)
with Coordinator(orders, [stock], space="shop", timeout=60) as coordinator:
    with Session(binds=binds) as session, coordinator.transaction() as tx:
        tx.enlist(session)
        session.add(Order(item=7))
        session.get(Item, 7, with_for_update=True).amount -= 1
    # Both databases have committed, and the connections are back in their pools.

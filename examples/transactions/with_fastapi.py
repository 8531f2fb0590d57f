"""Creates a hero in PostgreSQL, and takes a cape from the table capes (amount int) in MariaDB.

Set HEROES_URL and STOCK_URL, and run: uvicorn with_fastapi:app. See docs/fix/transactions-frameworks.md.
"""

import os
from contextlib import asynccontextmanager
from typing import Annotated

from fastapi import Depends, FastAPI, HTTPException
from sqlmodel import Field, Session, SQLModel, create_engine

from quorate.transactions import MariaDB, Postgres
from quorate.transactions.fastapi import transactional
from quorate.transactions.sync import Coordinator, Transaction


class Hero(SQLModel, table=True):
    id: int | None = Field(default=None, primary_key=True)
    name: str


engine = create_engine(os.environ["HEROES_URL"])  # postgresql+psycopg://…
stock = MariaDB("stock", os.environ["STOCK_URL"])
coordinator = Coordinator(Postgres("heroes", engine.url), [stock], space="heroes")
Tx = Annotated[Transaction, transactional(coordinator)]


def get_session():
    with Session(engine) as session:
        yield session


def enlisted_session(tx: Tx, session: Annotated[Session, Depends(get_session)]):
    return tx.enlist(session)


SessionDep = Annotated[Session, Depends(enlisted_session)]


@asynccontextmanager
async def lifespan(app: FastAPI):
    SQLModel.metadata.create_all(engine)
    with coordinator:
        yield


app = FastAPI(lifespan=lifespan)


@app.post("/heroes/")
def create_hero(hero: Hero, session: SessionDep, tx: Tx) -> Hero:
    session.add(hero)
    session.flush()  # instead of session.commit()
    with tx.enlist(stock).cursor() as cursor:
        if not cursor.execute("update capes set amount = amount - 1 where amount > 0"):
            raise HTTPException(409, "There is no cape left")
    return hero

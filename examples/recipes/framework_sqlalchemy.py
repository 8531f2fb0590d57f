"""Some SQL recipes in SQLAlchemy with asyncio. Each handler has one bug, and with FIXED=1 its recommended fix."""

import asyncio
import sys
from contextlib import suppress

from _shared import FIXED
from aiohttp import web
from sqlalchemy import select
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

engine = create_async_engine("postgresql+asyncpg://", pool_pre_ping=True)  # It reads PGHOST and its siblings.
Session = async_sessionmaker(engine)


class Base(DeclarativeBase):
    id: Mapped[int] = mapped_column(primary_key=True)


class Post(Base):
    __tablename__ = "posts"
    likes: Mapped[int] = mapped_column(default=0)


class Tag(Base):
    __tablename__ = "tags"
    name: Mapped[str] = mapped_column(unique=True)


class Order(Base):
    __tablename__ = "orders"


class Invoice(Base):
    __tablename__ = "invoices"


class Job(Base):
    __tablename__ = "jobs"
    is_done: Mapped[bool] = mapped_column(default=False)


class Report(Base):
    __tablename__ = "reports"


async def like(session):
    query = select(Post).where(Post.id == 1)
    post = await session.scalar(query.with_for_update() if FIXED else query)
    post.likes += 1
    await session.commit()


async def tag(session):
    if await session.scalar(select(Tag).where(Tag.name == "sale")):
        return
    with suppress(IntegrityError if FIXED else ()):
        async with session.begin_nested():
            session.add(Tag(name="sale"))
            await session.flush()
    await session.commit()


async def order(session):
    session.add(Order())
    if not FIXED:
        await session.commit()
    session.add(Invoice())
    await session.commit()


async def enqueue(session):
    session.add(Job())
    await session.commit()


async def run_jobs(session):
    query = select(Job).where(~Job.is_done)
    for job in await session.scalars(query.with_for_update(skip_locked=True) if FIXED else query):
        session.add(Report())
        job.is_done = True
    await session.commit()


async def handle(request):
    async with Session() as session:
        await {each.__name__: each for each in (like, tag, order, enqueue)}[request.match_info["name"]](session)
    return web.Response()


async def work():
    while True:
        async with Session() as session:
            await run_jobs(session)
        await asyncio.sleep(0.1)


async def create_schema():
    async with engine.begin() as connection:
        await connection.run_sync(Base.metadata.create_all)
    async with Session.begin() as session:
        session.add(Post())


if sys.argv[1].isdigit():
    app = web.Application()
    app.router.add_post("/{name}", handle)
    web.run_app(app, host="127.0.0.1", port=int(sys.argv[1]))
else:
    asyncio.run(work() if sys.argv[1] == "work" else create_schema())

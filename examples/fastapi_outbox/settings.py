import os

from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

KAFKA = os.environ.get("KAFKA_BOOTSTRAP_SERVERS", "127.0.0.1:31201")

# The drivers read PGHOST, PGPORT, PGDATABASE, PGUSER and PGPASSWORD.
engine = create_async_engine("postgresql+asyncpg://", pool_pre_ping=True)
sessions = async_sessionmaker(engine)

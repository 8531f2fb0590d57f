from alembic import context
from models import Base
from settings import engine
from sqlalchemy import NullPool, create_engine

with create_engine(engine.url.set(drivername="postgresql+psycopg"), poolclass=NullPool).begin() as connection:
    context.configure(connection, target_metadata=Base.metadata)
    context.run_migrations()

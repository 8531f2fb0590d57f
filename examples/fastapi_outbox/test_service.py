import json
from uuid import uuid4

import pytest
from fastapi.testclient import TestClient
from models import Base
from service import app
from settings import sessions
from sqlalchemy import NullPool, create_engine, text
from sqlalchemy.ext.asyncio import create_async_engine

from quorate import outbox


@pytest.fixture
def database(tmp_path):
    sessions.configure(bind=create_async_engine(f"sqlite+aiosqlite:///{tmp_path}/shop.db", poolclass=NullPool))
    with create_engine(f"sqlite:///{tmp_path}/shop.db", poolclass=NullPool).connect() as connection:
        Base.metadata.create_all(connection)
        for statement in outbox.ddl("sqlite"):
            connection.execute(text(statement))
        connection.commit()
        yield connection


def events(database):
    rows = database.execute(text("select aggregateid, type, payload from quorate_outbox order by sequence_number"))
    return [(key, event_type, json.loads(payload)) for key, event_type, payload in rows]


def test_a_repeated_order_has_one_event(database):
    client = TestClient(app)  # Outside a `with` block, it skips the lifespan, so no relay starts.
    order_id, order = str(uuid4()), {"item": "apples", "price": "1.50"}
    for body, status in ({}, 422), (order, 201), (order, 200), (order | {"item": "pears"}, 409):
        assert client.put(f"/orders/{order_id}", json=body).status_code == status
    assert events(database) == [(order_id, "placed", order)]

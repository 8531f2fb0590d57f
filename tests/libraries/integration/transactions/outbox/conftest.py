"""New tables for each test. The outbox's tests are in this folder to share the database servers."""

from collections.abc import Iterator

import pytest
from tests.libraries.support.outboxes import Database
from tests.support.databases import Postgres, XaServer


@pytest.fixture
def postgres(servers: tuple[Postgres, XaServer]) -> Iterator[Database]:
    with Database(servers[0]).tables() as database:
        yield database


@pytest.fixture
def mysql(servers: tuple[Postgres, XaServer]) -> Iterator[Database]:
    """Yield MariaDB, or the MySQL server that ``QUORATE_TEST_DATABASES`` names."""
    with Database(servers[1]).tables() as database:
        yield database


@pytest.fixture(params=["postgres", "mysql"])
def database(request: pytest.FixtureRequest) -> Database:
    found: Database = request.getfixturevalue(request.param)
    return found

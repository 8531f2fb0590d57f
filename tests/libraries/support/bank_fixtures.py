"""Fixtures that provide real PostgreSQL and MariaDB servers with bank accounts."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.libraries.support.bank import Bank
from tests.support.databases import ON_MYSQL, Postgres, XaServer, why_no_mariadb, why_no_postgres, xa_server

only_mariadb = pytest.mark.skipif(
    ON_MYSQL, reason="MySQL differs here; see tests/libraries/faults/transactions/test_mysql.py"
)


@pytest.fixture(scope="session")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Postgres, XaServer]]:
    if reason := why_no_postgres() or why_no_mariadb():
        pytest.skip(reason)
    folder = tmp_path_factory.mktemp("databases")
    postgres, mariadb = Postgres(folder / "postgres"), xa_server(folder / "mariadb")
    with postgres, mariadb:
        yield postgres, mariadb


@pytest.fixture
def bank(servers: tuple[Postgres, XaServer], request: pytest.FixtureRequest) -> Iterator[Bank]:
    """Yield a bank with fresh accounts, and check afterwards that the test left nothing prepared."""
    made = Bank(*servers)
    made.open()
    failures = request.session.testsfailed
    yield made
    left = made.prepared()
    if left or request.session.testsfailed > failures:
        made.roll_back_all()
    assert left == []


@pytest.fixture
def decisions(tmp_path: Path) -> Path:
    return tmp_path / "decisions"

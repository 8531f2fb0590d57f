"""Fixtures that provide real PostgreSQL and MariaDB servers with bank accounts, and decision logs."""

from collections.abc import Iterator

import pytest
from tests.libraries.support.bank import Bank
from tests.libraries.unit.transactions.memory import MemoryLog
from tests.support.clusters import running_cluster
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
def decisions() -> MemoryLog:
    """Return an empty decision log, for the coordinators of one process."""
    return MemoryLog()


@pytest.fixture
def log_store() -> Iterator[str]:
    """Yield the address of an empty key-value store, for a decision log that processes or configuration files share."""
    with running_cluster(kv=1) as running:
        yield running.kv.hosts

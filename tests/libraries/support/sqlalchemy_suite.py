"""A pytest plugin that binds the engines of SQLAlchemy's test suite to a Quorate coordinator.

It also enables the recovery tests that SQLAlchemy skips on MariaDB. Load it into a separate pytest process with
``-p tests.libraries.support.sqlalchemy_suite``. Unless QUORATE_BIND is set, the
engines stay unbound, for comparison. Each engine is its own participant, because the suite has several engines for one
database.
"""

import os
from typing import Any

import pytest

_bound: list[str] = []


def _coordinator(is_async: bool) -> Any:
    from tests.libraries.unit.transactions.memory import MemoryLog

    from quorate import transactions
    from quorate.transactions import sync

    kind = transactions.Coordinator if is_async else sync.Coordinator
    return kind(MemoryLog(), sweep_every=None, timeout=60.0)


def _participant(name: str, engine: Any) -> Any:
    from tests.support.databases import XaDatabase

    from quorate import transactions

    url = engine.url
    if engine.dialect.name == "postgresql":
        conninfo = f"host={url.host} port={url.port} user={url.username} dbname={url.database}"
        return transactions.Postgres(name, conninfo)
    return XaDatabase(name, host=url.host, port=url.port, user=url.username, database=url.database)


def pytest_configure(config: pytest.Config) -> None:
    if "QUORATE_BIND" not in os.environ:
        return
    from sqlalchemy.testing import provision

    own = provision.post_configure_testing_engine
    coordinators: dict[bool, Any] = {}

    def bind(url: Any, engine: Any, options: Any, scope: Any) -> None:
        own(url, engine, options, scope)
        blocking = getattr(engine, "sync_engine", engine)
        is_async = blocking.dialect.is_async
        if is_async not in coordinators:
            coordinators[is_async] = _coordinator(is_async)
        coordinator = coordinators[is_async]
        participant = _participant(f"engine{len(_bound)}", blocking)
        coordinator.engine.register(participant)
        coordinator.bind(blocking, participant)
        _bound.append(participant.name)

    provision.post_configure_testing_engine = bind


@pytest.hookimpl(trylast=True)
def pytest_sessionstart(session: pytest.Session) -> None:
    from sqlalchemy.testing import config

    # SQLAlchemy otherwise skips the recovery tests on MariaDB.
    kind: Any = type(config.requirements)
    kind.two_phase_recovery = property(lambda requirements: requirements.two_phase_transactions)


def pytest_terminal_summary(terminalreporter: Any) -> None:
    terminalreporter.write_line(f"bound to a coordinator: {len(_bound)} engines")

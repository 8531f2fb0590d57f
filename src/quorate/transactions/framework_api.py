"""The interfaces of coordinators and transactions that the SQLAlchemy and Django integrations use."""

from functools import lru_cache
from typing import Any, Protocol

from quorate.sql.drivers import class_names
from quorate.transactions.engine import Engine
from quorate.transactions.lifecycle import TransactionState

SQLALCHEMY, DJANGO = "sqlalchemy", "django"


class TransactionApi(Protocol):
    """A transaction of either kind. The results of its methods are awaitable if ``Engine.asynchronous`` is true."""

    _txn: TransactionState

    @property
    def coordinator(self) -> CoordinatorApi: ...

    @property
    def gtid(self) -> str: ...

    def end_by_commit(self) -> Any: ...

    def end_by_rollback(self) -> Any: ...


class CoordinatorApi(Protocol):
    """A coordinator of either kind."""

    engine: Engine
    executor: Any


def framework_of(what: Any) -> str:
    """Return SQLALCHEMY or DJANGO for an engine, connection or session of that framework, and otherwise "".

    The frameworks need not be installed. A connection from SQLAlchemy's pool counts as a wrapped driver connection.
    """
    return "" if hasattr(type(what), "driver_connection") else _framework_among(class_names(what))


@lru_cache
def _framework_among(names: frozenset[str]) -> str:
    packages = {name.partition(".")[0] for name in names}
    return SQLALCHEMY if SQLALCHEMY in packages else DJANGO if DJANGO in packages else ""

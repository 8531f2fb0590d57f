"""The interfaces of coordinators and transactions that the SQLAlchemy and Django integrations use."""

from typing import Any, Protocol

from quorate.transactions.engine import Engine, TransactionState


class TransactionApi(Protocol):
    """A transaction of either kind. The results of its methods are awaitable if ``Engine.asynchronous`` is true."""

    _txn: TransactionState

    @property
    def coordinator(self) -> "CoordinatorApi": ...

    @property
    def gtid(self) -> str: ...

    def end_by_commit(self) -> Any: ...

    def end_by_rollback(self) -> Any: ...


class CoordinatorApi(Protocol):
    """A coordinator of either kind."""

    engine: Engine
    executor: Any

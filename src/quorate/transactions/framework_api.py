"""What the bridges to SQLAlchemy and Django need of a coordinator and its transactions, whether on an event loop or not."""

from typing import Any, Protocol

from quorate.transactions.drivers.session import Session
from quorate.transactions.engine import Engine, TransactionState
from quorate.transactions.gtid import Gtid


class TransactionApi(Protocol):
    """What its methods give is awaited where ``Engine.asynchronous`` is set."""

    _txn: TransactionState

    @property
    def coordinator(self) -> "CoordinatorApi": ...

    @property
    def gtid(self) -> str: ...

    def prepare(self) -> Any: ...

    def end_by_commit(self) -> Any: ...

    def end_by_rollback(self) -> Any: ...


class BlockingTransactionApi(TransactionApi, Protocol):
    def take(self, connection: Any, resource: Any) -> Session: ...


class CoordinatorApi(Protocol):
    engine: Engine
    executor: Any

    def begin(self, gtid: Gtid) -> TransactionApi:
        """A transaction that was named before."""

"""What the bridges to SQLAlchemy and Django need of a coordinator and its transactions, whether on an event loop or not."""

from typing import Any, Protocol

from quorate.transactions.drivers.session import Session
from quorate.transactions.engine import Engine, Work
from quorate.transactions.gtid import Gtid


class Transaction(Protocol):
    """What its methods give is awaited where ``Engine.asynchronous`` is set."""

    _work: Work

    @property
    def coordinator(self) -> "Coordinator": ...

    @property
    def gtid(self) -> str: ...

    def prepare(self) -> Any: ...

    def end_by_commit(self) -> Any: ...

    def end_by_rollback(self) -> Any: ...


class BlockingTransaction(Transaction, Protocol):
    def take(self, connection: Any, resource: Any) -> Session: ...


class Coordinator(Protocol):
    engine: Engine
    shell: Any

    def begin(self, gtid: Gtid) -> Transaction:
        """A transaction that was named before."""

"""The Kafka side of a framework's savepoint: a rollback drops the events and offsets that were sent since it was set.

Otherwise an event would be published although the row that it announces was rolled back.
"""

from collections.abc import Callable, Iterator
from typing import Any

from quorate.transactions.engine import ACTIVE, TransactionState


class EventSavepoint:
    """A savepoint in all Kafka branches of a transaction.

    If ``txn`` is None, the transaction has not begun yet, so a rollback to the savepoint drops all its events.
    """

    def __init__(self, txn: TransactionState | None = None) -> None:
        self._undo: dict[str, Callable[[], None]] = (
            {} if txn is None else {name: producer.mark() for name, producer in _producers(txn)}
        )

    def roll_back(self, txn: TransactionState) -> None:
        """Drop what was sent since the savepoint, also in branches that began later. The call may be repeated."""
        if txn.state == ACTIVE:
            for name, producer in _producers(txn):
                self._undo.get(name, producer.clear)()


def _producers(txn: TransactionState) -> Iterator[tuple[str, Any]]:
    return ((enlisted.name, enlisted.handle) for enlisted in txn.branches if enlisted.participant.buffers)

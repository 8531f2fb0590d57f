"""Makes the rollback of a framework's inner block cover every participant, or else abort the transaction.

Django and SQLAlchemy set a savepoint only on their own connection or session. Kafka's events, the writes to keys and
the commit's hooks are still in this process, so a rollback discards them too. What the block has written to another
database would stay, and nothing shows reliably whether it has written there. So if another database may be written, the
transaction aborts. JDBC goes further, and forbids savepoints in a distributed transaction.
"""

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple, Protocol

from quorate.transactions.participants.kv import AsyncKv, SyncKv, WriteSet
from quorate.transactions.protocol.commit import EnlistedBranch
from quorate.transactions.writers import running

_SAVEPOINT = re.compile(r"\s*(?:(release|rollback\s+to)\s+)?savepoint\s+(\S+)", re.IGNORECASE)


class _Buffer(Protocol):
    """Writes that stay in this process until the commit. ``writers`` has the task or thread of each call so far."""

    writers: list[object]

    def mark(self) -> Callable[[], None]: ...

    def clear(self) -> None: ...


class Hooks:
    """The functions to call after the commit."""

    def __init__(self) -> None:
        self.pending: list[Callable[[], Any]] = []
        self.writers: list[object] = []

    def add(self, hook: Callable[[], Any]) -> None:
        self.pending.append(hook)
        self.writers.append(running())

    def mark(self) -> Callable[[], None]:
        return partial(self._keep, len(self.pending))

    def clear(self) -> None:
        self._keep(0)

    def _keep(self, count: int) -> None:
        del self.pending[count:]


class Savepoint(NamedTuple):
    """The start of an inner block. The default one is the start of the transaction."""

    undo: Mapping[_Buffer, Callable[[], None]] = {}
    calls: Mapping[_Buffer, int] = {}


class Savepoints:
    """The inner blocks of one transaction.

    Attributes:
        write_set: The reads and writes of ``tx.kv``, or None.
        hooks: The hooks of ``on_commit``.
        sessions: The enlisted Sessions of SQLAlchemy.
        why_not_atomic: The reason why the transaction must not commit, or "".
    """

    def __init__(self, branches: Sequence[EnlistedBranch]) -> None:
        self.write_set: WriteSet | None = None
        self.hooks = Hooks()
        self.sessions: list[Any] = []
        self.why_not_atomic = ""
        self._branches = branches
        self._named: dict[tuple[str, str], Savepoint] = {}

    def executed(self, name: str, statement: str) -> None:
        """Note a framework's statement that has succeeded in this participant, if it concerns a savepoint."""
        if (match := _SAVEPOINT.match(statement)) is None:
            return
        if match[1] is None:
            self._named[name, match[2]] = self.begin()
        elif match[1].lower() == "release":
            self._named.pop((name, match[2]), None)
        elif savepoint := self._named.get((name, match[2])):
            self.roll_back(savepoint, [name])

    def leave_to_session(self, name: str) -> None:
        """Forget the latest savepoint in this participant, because a Session reports the rollback of that block."""
        if keys := [key for key in self._named if key[0] == name]:
            del self._named[keys[-1]]

    def begin(self) -> Savepoint:
        """Note that a block begins."""
        buffers = self._buffers()
        return Savepoint({one: one.mark() for one in buffers}, {one: len(one.writers) for one in buffers})

    def roll_back(self, savepoint: Savepoint, covered: Collection[str]) -> None:
        """Note that a block was rolled back in these participants, and discard what it buffered."""
        for buffer in self._buffers():
            if not {running()}.issuperset(buffer.writers[savepoint.calls.get(buffer, 0) :]):
                self._refuse(" while another task or thread added an event, a key or a hook")
            savepoint.undo.get(buffer, buffer.clear)()
        written = [branch.name for branch in self._branches if not branch.reads and _buffer_of(branch) is None]
        others = [name for name in written if name not in covered]
        if any(one.new or one.dirty or one.deleted for one in self.sessions):
            others.append("a Session")
        if others:
            self._refuse(f", but not what it may have written to {others[0]}; use that only after the block")

    def _refuse(self, how: str) -> None:
        self.why_not_atomic = self.why_not_atomic or f"an inner block was rolled back{how}"

    def _buffers(self) -> list[_Buffer]:
        found = (self.hooks, self.write_set, *map(_buffer_of, self._branches))
        return [buffer for buffer in found if buffer is not None]


def _buffer_of(branch: EnlistedBranch) -> _Buffer | None:
    if isinstance(branch.handle, AsyncKv | SyncKv):
        return branch.handle.write_set
    return branch.handle if branch.participant.buffers else None

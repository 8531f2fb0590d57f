"""Makes the rollback of a framework's inner block cover every participant, or else abort the transaction.

Django and SQLAlchemy set a savepoint only on their own connection or session. Kafka's events, the writes to keys and
the commit's hooks are still in this process, so a rollback discards them too. Another database cannot be rolled back
without its ORM. So the frameworks report their writes, and the transaction aborts if one has outlived its block.
"""

import re
from collections import defaultdict
from collections.abc import Callable, Hashable, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple, Protocol

from quorate.transactions.drivers.statements import is_plain
from quorate.transactions.participants.kv import AsyncKv, SyncKv, WriteSet
from quorate.transactions.protocol.commit import EnlistedBranch
from quorate.transactions.writers import running

_SAVEPOINT = re.compile(r"\s*(?:(release|rollback\s+to)\s+)?savepoint\s+(\S+)", re.IGNORECASE)
_SELECT = re.compile(r"(?is)[\s(]*(?:select\b|with\b(?!.*\b(?:insert|update|delete|merge)\b))")
_SETTING = re.compile(r"\s*(?:set|show)\b", re.IGNORECASE)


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

    time: int = 0
    undo: Mapping[_Buffer, Callable[[], None]] = {}
    calls: Mapping[_Buffer, int] = {}


class Savepoints:
    """The inner blocks of one transaction. Its *time* advances whenever a block begins or is rolled back.

    Attributes:
        write_set: The reads and writes of ``tx.kv``, or None.
        hooks: The hooks of ``on_commit``.
        sessions: The enlisted Sessions of SQLAlchemy.
    """

    def __init__(self, branches: Sequence[EnlistedBranch]) -> None:
        self.write_set: WriteSet | None = None
        self.hooks = Hooks()
        self.sessions: list[Any] = []
        self._branches = branches
        self._time = 0
        self._has_discarded_foreign = False
        self._watched: set[str] = set()
        self._named: dict[tuple[str, str], Savepoint] = {}
        self._writes: defaultdict[Hashable, set[int]] = defaultdict(set)
        """The times of the writes that still stand, by their participant's name or their session."""
        self._undone: set[int] = set()
        """The times inside the blocks that were rolled back."""

    def watch(self, name: str) -> None:
        """Note that ``executed`` learns of every statement in this participant. Others may be written at any time."""
        self._watched.add(name)

    def executed(self, name: str, statement: str) -> None:
        """Note a statement that has succeeded in a watched participant."""
        if (match := _SAVEPOINT.match(statement)) is None:
            is_read = _SELECT.match(statement) and is_plain(statement.lstrip("( "))
            if not (is_read or _SETTING.match(statement)):
                self._writes[name].add(self._time)
        elif match[1] is None:
            self._named[name, match[2]] = self.begin()
        elif match[1].lower() == "release":
            self._named.pop((name, match[2]), None)
        elif savepoint := self._named.get((name, match[2])):
            self.roll_back(savepoint, name)

    def begin(self) -> Savepoint:
        """Note that a block begins."""
        self._time += 1
        buffers = self._buffers()
        undo = {buffer: buffer.mark() for buffer in buffers}
        return Savepoint(self._time, undo, {buffer: len(buffer.writers) for buffer in buffers})

    def roll_back(self, savepoint: Savepoint, owner: Hashable) -> None:
        """Note that a participant or a session has rolled back its block, and discard what is buffered since."""
        for buffer in self._buffers():
            self._has_discarded_foreign |= not {running()}.issuperset(buffer.writers[savepoint.calls.get(buffer, 0) :])
            savepoint.undo.get(buffer, buffer.clear)()
        for session in self.sessions:
            if session.new or session.dirty or session.deleted:
                self._writes[session.hash_key].add(self._time)
        for branch in self._branches:
            if not (branch.reads or branch.name in self._watched or _buffer_of(branch) is not None):
                self._writes[branch.name].add(self._time)
        block = range(savepoint.time, self._time + 1)
        self._writes[owner].difference_update(block)
        self._undone.update(block)
        self._time += 1

    def why_not_atomic(self) -> str:
        """Return why the transaction must not commit, or ""."""
        if self._has_discarded_foreign:
            return "an inner block was rolled back while another task or thread added an event, a key or a hook"
        for writer, times in self._writes.items():
            if not times.isdisjoint(self._undone):
                name = writer if isinstance(writer, str) else "another Session"
                return (
                    f"an inner block was rolled back, but not what it may have written to {name}; begin the block on "
                    "each Django connection or Session that it writes to, flush all Sessions before it and at its end, "
                    "and enlist no driver's connection before it"
                )
        return ""

    def _buffers(self) -> list[_Buffer]:
        found = (self.hooks, self.write_set, *map(_buffer_of, self._branches))
        return [buffer for buffer in found if buffer is not None]


def _buffer_of(branch: EnlistedBranch) -> _Buffer | None:
    if isinstance(branch.handle, AsyncKv | SyncKv):
        return branch.handle.write_set
    return branch.handle if branch.participant.buffers else None

"""Makes the rollback of a framework's inner block cover every participant, or else abort the transaction.

Django and SQLAlchemy set a savepoint only on their own connection or session. So it is repeated in each other database
that may be written, also in one that is enlisted inside the block. Kafka's events, the writes to keys and the commit's
hooks are still in this process, so a rollback discards them.

A rollback aborts the transaction if it leaves something behind, or could undo the work of another task:

- A custom participant has no savepoints, and a connection that is busy cannot take one.
- A Session would not notice the rollback of its connection. It needs a nested transaction (``sqlalchemy.listeners``).
- Savepoints form a stack, so those of concurrent tasks would release each other. None is repeated once a second task or
  thread has used the transaction.
"""

import re
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Any, Protocol

from quorate.common.time_units import SECOND
from quorate.sql import current
from quorate.sql.adapter import savepoint_name
from quorate.transactions.participants.database import DatabaseParticipant
from quorate.transactions.participants.kv import AsyncKv, SyncKv, WriteSet
from quorate.transactions.protocol.commit import EnlistedBranch
from quorate.transactions.protocol.flow import Done, Flow, attempt
from quorate.transactions.protocol.timings import QUERY_TIMEOUT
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


class Savepoint:
    """The start of an inner block. ``repeated`` names the databases that have it under ``name``."""

    def __init__(self, buffers: Collection[_Buffer]) -> None:
        self.name = savepoint_name()
        self.undo = {buffer: buffer.mark() for buffer in buffers}
        self.calls = {buffer: len(buffer.writers) for buffer in buffers}
        self.repeated: set[str] = set()


class Savepoints:
    """The inner blocks of one transaction.

    Attributes:
        write_set: The reads and writes of ``tx.kv``, or None.
        hooks: The hooks of ``on_commit``.
        django: What each enlisted connection of Django keeps in this process.
        stand_ins: For each database whose branch is only a block in a Django test, a function that runs a statement.
        sessions: The enlisted Sessions of SQLAlchemy.
        in_sessions: The participants whose connections those Sessions use.
        owner: The task or thread that has begun the transaction.
        changes_threads: True if the block's code moves from thread to thread, as FastAPI's does.
        is_shared: True once another task or thread has used the transaction.
        failed_blocks: For each joined block that has failed, its error's name and the savepoints that can undo it.
        why_not_atomic: The reason why the transaction must not commit, or "".
    """

    def __init__(self, branches: Sequence[EnlistedBranch]) -> None:
        self.write_set: WriteSet | None = None
        self.hooks = Hooks()
        self.django: list[_Buffer] = []
        self.stand_ins: dict[str, Callable[[str], Flow[Any]]] = {}
        self.sessions: list[Any] = []
        self.in_sessions: set[str] = set()
        self.owner = running()
        self.changes_threads = False
        self.is_shared = False
        self.failed_blocks: list[tuple[str, set[str]]] = []
        self.why_not_atomic = ""
        self._branches = branches
        self._named: dict[tuple[str, str], Savepoint] = {}
        self._open: dict[str, Savepoint] = {}

    def note_use(self) -> None:
        """Note that the running task or thread uses the transaction."""
        if running() is not self.owner and not (self.changes_threads and current.distributed()):
            self.is_shared = True

    def doom(self, why: str) -> None:
        """Keep the transaction from committing."""
        self.why_not_atomic = self.why_not_atomic or why

    def open_names(self) -> set[str]:
        """Return the names of the savepoints whose rollback would undo everything from now on."""
        return set(self._open)

    def executed(self, name: str, statement: str) -> Flow[object] | None:
        """Return what must follow a framework's statement in this participant. None means that it is no savepoint."""
        match = _SAVEPOINT.match(statement)
        return None if match is None else self._follow(name, (match[1] or "").lower(), (name, match[2]))

    def _follow(self, name: str, verb: str, key: tuple[str, str]) -> Flow[None]:
        if not verb:
            self._named[key] = yield from self.begin([name])
        elif key in self._named and verb == "release":
            yield from self.release(self._named.pop(key))
        elif key in self._named:
            yield from self.roll_back(self._named[key], [name])

    def begin(self, covered: Collection[str]) -> Flow[Savepoint]:
        """Begin a block, for which the framework has set a savepoint in these participants."""
        self.note_use()
        savepoint = Savepoint(self._buffers())
        self._open[savepoint.name] = savepoint
        others = [name for name in self._written() if name not in covered]
        savepoint.repeated = yield from self._send(f"savepoint {savepoint.name}", others)
        return savepoint

    def extend_to(self, name: str) -> Flow[None]:
        """Repeat the savepoints of the open blocks in a participant that has just been enlisted."""
        for savepoint in list(self._open.values()):
            savepoint.repeated |= yield from self._send(f"savepoint {savepoint.name}", [name])

    def release(self, savepoint: Savepoint) -> Flow[None]:
        """End a block. A failure does not matter, because the block's work stays either way."""
        self._open.pop(savepoint.name, None)
        yield from self._send(f"release savepoint {savepoint.name}", savepoint.repeated)

    def roll_back(self, savepoint: Savepoint, covered: Collection[str]) -> Flow[None]:
        """Undo a block that the framework has rolled back in these participants."""
        for buffer in self._buffers():
            if not {running()}.issuperset(buffer.writers[savepoint.calls.get(buffer, 0) :]):
                self.doom("an inner block was rolled back while another task or thread added an event, a key or a hook")
            savepoint.undo.get(buffer, buffer.clear)()
        try:
            undone = yield from self._send(f"rollback to savepoint {savepoint.name}", savepoint.repeated)
        except BaseException:
            self.doom("the rollback of an inner block was interrupted")
            raise
        self.failed_blocks = [(error, around) for error, around in self.failed_blocks if savepoint.name not in around]
        others = [name for name in self._written() if name not in covered and name not in undone]
        if any(one.new or one.dirty or one.deleted for one in self.sessions):
            others.append("a Session")
        if others:
            why = ", because several tasks or threads use the transaction" if self.is_shared else ""
            self.doom(f"an inner block was rolled back, but not what it may have written to {others[0]}{why}")

    def _written(self) -> list[str]:
        """Return the participants that may have been written, except for those that only buffer."""
        names = [branch.name for branch in self._branches if not branch.reads and _buffer_of(branch) is None]
        return [*names, *self.stand_ins]

    def _send(self, statement: str, names: Collection[str]) -> Flow[set[str]]:
        """Run a statement in those of the participants that can take it. Return those in which it has succeeded."""
        if self.is_shared or not names:
            return set()
        senders = dict(self.stand_ins)
        for branch in self._branches:
            if isinstance(branch.participant, DatabaseParticipant) and not branch.reads:
                senders[branch.name] = partial(branch.participant.execute_in, branch.branch)
        succeeded = set()
        for name in [name for name in senders if name in names and name not in self.in_sessions]:
            if isinstance((yield from attempt(senders[name](statement), QUERY_TIMEOUT / SECOND)), Done):
                succeeded.add(name)
        return succeeded

    def _buffers(self) -> list[_Buffer]:
        found = (self.hooks, self.write_set, *self.django, *map(_buffer_of, self._branches))
        return [buffer for buffer in found if buffer is not None]


def _buffer_of(branch: EnlistedBranch) -> _Buffer | None:
    if isinstance(branch.handle, AsyncKv | SyncKv):
        return branch.handle.write_set
    return branch.handle if branch.participant.buffers else None

"""Writes records to the ensemble with compare-and-set, and retries with the newer record after a conflict.

An edit that rejects or changes nothing may have seen a stale record, so it runs again after a quorum sync.

A write whose connection was lost before the reply may have been committed. It is retried too: an edit that finds its
result already in place writes nothing.
"""

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable
from typing import Final, Generic, TypeVar

from quorate.common.environment import MILLISECOND, Environment, Timer
from quorate.registry.catalog.ensemble import Ensemble
from quorate.registry.catalog.guards import Guards
from quorate.registry.catalog.records import Instance, Node, pack, with_recoveries
from quorate.zookeeper.client import Reply, UnsentError, requests
from quorate.zookeeper.client.requests import Request
from quorate.zookeeper.protocol.constants import Code

UNKNOWN: Final = "there is no such instance, node or check"
UNAVAILABLE: Final = "the ensemble of the registry cannot be reached"

HOLD_TIMEOUT: Final = 7_000 * MILLISECOND
"""The time that a write waits for a connection, so that a leader election is only a delay for clients."""
RECORD_MAX: Final = 512 << 10
"""The size limit of a record and its path, in bytes. A ZooKeeper server accepts requests of up to 1 MiB."""
_ATTEMPTS_MAX = 50
_IN_FLIGHT_MAX = 500
"""The maximum number of changes in progress."""
_QUEUE_MAX = 100_000

Record = TypeVar("Record", Instance, Node)
Done = Callable[[str], None]


class EditRejectedError(Exception):
    """An edit rejects the change. ``done`` receives the text."""


class Writer:
    """Runs changes, with a bound on how many are in progress."""

    def __init__(self, env: Environment, ensemble: Ensemble, guards: Guards) -> None:
        self.env = env
        self.ensemble = ensemble
        self.guards = guards
        self.creating: dict[str, list[Callable[[bool], None]]] = {}
        """The paths whose creation is in flight, each with the changes that wait for the reply."""
        self._open = 0
        self._queue: deque[Callable[[], None]] = deque()
        self._held: dict[Callable[[], None], None] = {}

    def change(
        self,
        path: str,
        read: Callable[[], Record | None],
        edit: Callable[[Record | None], Record | None],
        done: Done,
    ) -> None:
        """Change the record at ``path``, and call ``done`` with an error text or an empty string.

        ``read`` returns the catalog's record. ``edit`` returns the record to write: the same object for no change, or
        None to remove it.
        """
        self.start(_Change(self, path, read, edit, done), done)

    def start(self, operation: "Operation", done: Done) -> None:
        """Run or queue the operation. If the queue is full, ``done`` receives an error instead."""
        if len(self._queue) >= _QUEUE_MAX:
            done(f"the write queue is full ({_QUEUE_MAX} changes)")
        else:
            self.run(operation.attempt)

    def run(self, work: Callable[[], None]) -> None:
        """Run ``work`` when a slot is free. It must call ``ended`` once."""
        if self._open < _IN_FLIGHT_MAX:
            self._open += 1
            work()
        else:
            self._queue.append(work)

    def ended(self) -> None:
        """Free a slot and start the next queued change."""
        self._open -= 1
        if self._queue:
            self._open += 1
            self.env.call_soon(self._queue.popleft())

    def hold(self, work: Callable[[], None]) -> None:
        """Defer ``work`` until there is a connection and the caches are loaded."""
        self._held[work] = None

    def drop(self, work: Callable[[], None]) -> None:
        """Cancel a ``hold``."""
        self._held.pop(work, None)

    def resume(self) -> None:
        """Run all deferred work."""
        held, self._held = self._held, {}
        for work in held:
            work()


class Operation(ABC):
    """A write that is tried until it succeeds, is rejected, or has waited too long for a connection."""

    def __init__(self, writer: Writer, done: Done) -> None:
        self._writer = writer
        self._done = done
        self._fresh = False
        """True once a quorum sync has completed for this change."""
        self._tries = 0
        self._until = 0
        """The deadline for getting a connection; 0 until the change has to wait for one."""
        self._timer: Timer | None = None
        self._finished = False

    def attempt(self) -> None:
        """Try the write, or wait for a connection."""
        if self._finished:
            return
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._tries += 1
        if self._tries > _ATTEMPTS_MAX:
            self._end(f"the write conflicted with other writes {_ATTEMPTS_MAX} times")
            return
        if not self._writer.ensemble.connected or self._writer.ensemble.rereading:
            # On a restored ensemble, the version that this member knows may belong to another record.
            self._hold()
            return
        self._run()

    @abstractmethod
    def _run(self) -> None:
        """Build the write from the current catalog and send it."""

    def _end_if_synced(self, error: str) -> None:
        """Finish without a write if the catalog was synced; otherwise sync and try again."""
        if self._fresh:
            self._end(error)
        else:
            self._writer.ensemble.sync_read(self._on_sync, quorum=True)

    def _on_sync(self, seen: bool) -> None:
        self._fresh = seen
        if seen:
            self.attempt()
        else:
            self._hold()

    def _send(self, request: Request, on_reply: Callable[[Reply], None]) -> None:
        try:
            self._writer.ensemble.submit(request, on_reply)
        except UnsentError:
            self._hold()

    def _hold(self) -> None:
        env = self._writer.env
        self._until = self._until or env.now() + HOLD_TIMEOUT
        if env.now() >= self._until:
            self._end(UNAVAILABLE)
        elif not self._finished:
            self._writer.hold(self.attempt)
            self._timer = env.call_at(self._until, self._on_timeout)

    def _on_timeout(self) -> None:
        self._timer = None
        self._writer.drop(self.attempt)
        self._end(UNAVAILABLE)

    def _end(self, error: str) -> None:
        if not self._finished:
            self._finished = True
            self._writer.ended()
            self._done(error)


class _Change(Operation, Generic[Record]):
    def __init__(
        self,
        writer: Writer,
        path: str,
        read: Callable[[], Record | None],
        edit: Callable[[Record | None], Record | None],
        done: Done,
    ) -> None:
        super().__init__(writer, done)
        self._path = path
        self._read: Callable[[], Record | None] = read
        self._edit: Callable[[Record | None], Record | None] = edit
        self._occupied = False
        """True if the last write found an existing znode at the path or at its guard's path."""

    def _run(self) -> None:
        before = self._read()
        if before is not None and self._writer.ensemble.behind(self._path):
            # The guard may have been read after a removal that the catalog does not show yet.
            self._writer.ensemble.after(lambda _: self.attempt())
            return
        try:
            after = self._edit(before)
        except EditRejectedError as error:
            self._end_if_synced(str(error))
            return
        data = b"" if after is None or after is before else pack(with_recoveries(before, after))
        size = len(self._path) + len(data)
        if after is before or (after is not None and before is not None and data == pack(before)):
            self._end_if_synced("")
        elif size > RECORD_MAX:
            # The server would close the connection, which would fail all other changes on it.
            self._end(f"the record is too large: {size} bytes, expected at most {RECORD_MAX}")
        elif after is None:
            assert before is not None
            self._send(self._writer.guards.delete(self._path, before.version), self._on_reply)
        elif before is None and self._occupied:
            # The existing znode is not a valid record, or the catalog would have it.
            self._send(requests.get_data(self._path), lambda reply: self._replace(reply, data))
        elif before is None:
            self._create(data)
        else:
            self._set_data(data, before.version)

    def _create(self, data: bytes) -> None:
        """Create the znode. If another change is doing that, wait for it, because only one could succeed."""
        ensemble, creating, path = self._writer.ensemble, self._writer.creating, self._path
        if path in creating:
            creating[path].append(lambda _: self.attempt())
            return

        def on_reply(reply: Reply) -> None:
            waiting = creating.pop(path)
            self._on_reply(reply)
            for attempt in waiting:
                ensemble.after(attempt)

        try:
            ensemble.prepare_parent(path)
            ensemble.write(requests.create2(path, data, ensemble.acl(path)), {path: data}, on_reply)
        except UnsentError:
            self._hold()
        else:
            creating[path] = []

    def _set_data(self, data: bytes, version: int) -> None:
        request = self._writer.guards.set_data(self._path, data, version)
        try:
            self._writer.ensemble.write(request, {self._path: data}, self._on_reply)
        except UnsentError:
            self._hold()

    def _replace(self, reply: Reply, data: bytes) -> None:
        if reply.code:
            self._on_reply(reply)
        elif self._read() is not None or self._writer.ensemble.behind(self._path):
            # The reply may contain a record that the edit has not seen.
            self._writer.ensemble.after(lambda _: self.attempt())
        else:
            self._set_data(data, reply.value[1].version)

    def _on_reply(self, reply: Reply) -> None:
        self._occupied = reply.code == Code.NODE_EXISTS
        if reply.code == 0:
            self._writer.ensemble.after(self._seen)
        elif reply.unknown:
            self._hold()
        elif reply.code == Code.NO_NODE and self._read() is None:
            self._create_parents(self._path.rpartition("/")[0])
        elif reply.code in (Code.BAD_VERSION, Code.NO_NODE, Code.NODE_EXISTS):
            self._writer.ensemble.after(lambda _: self.attempt())
        else:
            self._end(f"the ensemble refused to write {self._path}: error {reply.code}")

    def _seen(self, seen: bool) -> None:
        if seen:
            self._end("")
        else:
            self._hold()

    def _create_parents(self, path: str) -> None:
        """Create the parents as container znodes, which the ensemble deletes when they are empty."""

        def on_created(reply: Reply) -> None:
            if reply.code in (0, Code.NODE_EXISTS):
                self.attempt()
            elif reply.code == Code.NO_NODE:
                self._create_parents(path.rpartition("/")[0])
            else:
                self._on_reply(reply)

        self._send(self._writer.ensemble.create(path, container=True), on_created)

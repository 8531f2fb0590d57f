"""Changes of records in the ensemble: each is a compare-and-set, tried again with the newer record if somebody was faster.

An edit that refuses, or finds that nothing is to be changed, may have seen an old record: it is asked again once the catalogue is surely new.

A change whose connection broke before the answer came may have been carried out. It is tried again, too: an edit that finds what it wanted writes nothing.
"""

from collections import deque
from collections.abc import Callable
from typing import Final, Generic, TypeVar

from quorate.common.environment import MILLISECOND, Environment, Timer
from quorate.registry.catalog.ensemble import Ensemble
from quorate.registry.catalog.guards import Guards
from quorate.registry.catalog.records import Instance, Node, pack
from quorate.zookeeper.client import Reply, UnsentError, requests
from quorate.zookeeper.client.requests import Request
from quorate.zookeeper.protocol.constants import Code

UNKNOWN: Final = "there is no such instance, node or check"
UNAVAILABLE: Final = "the ensemble of the registry cannot be reached"

HOLD: Final = 7_000 * MILLISECOND
"""For so long a change waits for a connection: another leader is a delay for clients, no error."""
RECORD_MAX: Final = 512 << 10
"""Bytes of a record and its path. A ZooKeeper server takes 1 MiB in a request."""
_TRIES = 50
_IN_FLIGHT_MAX = 500
"""Changes that wait for their replies."""
_QUEUE_MAX = 100_000

Record = TypeVar("Record", Instance, Node)
Done = Callable[[str], None]


class EditRejectedError(Exception):
    """What an edit raises; ``done`` gets the text."""


class Writer:
    """Carries changes out, a bounded number at once."""

    def __init__(self, env: Environment, ensemble: Ensemble, guards: Guards) -> None:
        self.env = env
        self.ensemble = ensemble
        self.guards = guards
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
        """``read`` gives the record as the catalogue has it. ``edit`` returns the one to write: the same for no change, None to remove it."""
        if len(self._queue) >= _QUEUE_MAX:
            done(f"{_QUEUE_MAX} changes wait already")
        else:
            self.run(_Change(self, path, read, edit, done).attempt)

    def run(self, work: Callable[[], None]) -> None:
        """When it is its turn; it calls ``ended`` once."""
        if self._open < _IN_FLIGHT_MAX:
            self._open += 1
            work()
        else:
            self._queue.append(work)

    def ended(self) -> None:
        self._open -= 1
        if self._queue:
            self._open += 1
            self.env.call_soon(self._queue.popleft())

    def hold(self, work: Callable[[], None]) -> None:
        """Until there is a connection again and everything was read."""
        self._held[work] = None

    def drop(self, work: Callable[[], None]) -> None:
        self._held.pop(work, None)

    def resume(self) -> None:
        held, self._held = self._held, {}
        for work in held:
            work()


class _Change(Generic[Record]):
    def __init__(
        self,
        writer: Writer,
        path: str,
        read: Callable[[], Record | None],
        edit: Callable[[Record | None], Record | None],
        done: Done,
    ) -> None:
        self._writer = writer
        self._path = path
        self._read: Callable[[], Record | None] = read
        self._edit: Callable[[Record | None], Record | None] = edit
        self._done = done
        self._occupied = False
        """The last write found a node at the path, or at that of its guard."""
        self._fresh = False
        """The catalogue was made new for this change."""
        self._tries = 0
        self._until = 0
        """How long it waits for a connection; 0 while there was no need to."""
        self._timer: Timer | None = None
        self._over = False

    def attempt(self) -> None:
        if self._over:
            return
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._tries += 1
        if self._tries > _TRIES:
            self._end(f"others changed the record {_TRIES} times meanwhile")
            return
        if not self._writer.ensemble.connected or self._writer.ensemble.rereading:
            # in a restored ensemble, the version that this member knows may belong to another record
            self._hold()
            return
        before = self._read()
        if before is not None and self._writer.ensemble.behind(self._path):
            # the guard may have been read after a removal that the catalogue does not show yet
            self._writer.ensemble.after(lambda _: self.attempt())
            return
        try:
            after = self._edit(before)
        except EditRejectedError as error:
            self._unless_old(str(error))
            return
        data = b"" if after is None else pack(after)
        size = len(self._path) + len(data)
        if after is before or (after is not None and before is not None and data == pack(before)):
            self._unless_old("")
        elif size > RECORD_MAX:
            # the ensemble would end the connection, and every other change on it
            self._end(f"the record is too large: {size} bytes, expected at most {RECORD_MAX}")
        elif after is None:
            assert before is not None
            self._send(self._writer.guards.delete(self._path, before.version), self._on_reply)
        elif before is None and self._occupied:
            # by something that is no record, or the catalogue would have it
            self._send(requests.get_data(self._path), lambda reply: self._replace(reply, data))
        elif before is None:
            self._send(self._writer.ensemble.create(self._path, data), self._on_reply)
        else:
            self._send(self._writer.guards.set_data(self._path, data, before.version), self._on_reply)

    def _unless_old(self, error: str) -> None:
        """End without a write."""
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

    def _replace(self, reply: Reply, data: bytes) -> None:
        if reply.code:
            self._on_reply(reply)
        elif self._read() is not None or self._writer.ensemble.behind(self._path):
            # the reply may show a record that the edit has not seen
            self._writer.ensemble.after(lambda _: self.attempt())
        else:
            self._send(self._writer.guards.set_data(self._path, data, reply.value[1].version), self._on_reply)

    def _on_reply(self, reply: Reply) -> None:
        self._occupied = reply.code == Code.NODE_EXISTS
        if reply.code == 0:
            self._writer.ensemble.after(self._seen)
        elif reply.unknown:
            self._hold()
        elif reply.code == Code.NO_NODE and self._read() is None:
            self._make_parents(self._path.rpartition("/")[0])
        elif reply.code in (Code.BAD_VERSION, Code.NO_NODE, Code.NODE_EXISTS):
            self._writer.ensemble.after(lambda _: self.attempt())
        else:
            self._end(f"the ensemble refused to write {self._path}: error {reply.code}")

    def _seen(self, seen: bool) -> None:
        if seen:
            self._end("")
        else:
            self._hold()

    def _make_parents(self, path: str) -> None:
        """Containers: the ensemble removes them when they are empty."""

        def made(reply: Reply) -> None:
            if reply.code in (0, Code.NODE_EXISTS):
                self.attempt()
            elif reply.code == Code.NO_NODE:
                self._make_parents(path.rpartition("/")[0])
            else:
                self._on_reply(reply)

        self._send(self._writer.ensemble.create(path, container=True), made)

    def _hold(self) -> None:
        env = self._writer.env
        self._until = self._until or env.now() + HOLD
        if env.now() >= self._until:
            self._end(UNAVAILABLE)
        elif not self._over:
            self._writer.hold(self.attempt)
            self._timer = env.call_at(self._until, self._on_timeout)

    def _on_timeout(self) -> None:
        self._timer = None
        self._writer.drop(self.attempt)
        self._end(UNAVAILABLE)

    def _end(self, error: str) -> None:
        if not self._over:
            self._over = True
            self._writer.ended()
            self._done(error)

"""Adapts the key-value store for Consul's endpoints: forwards writes, and runs blocking queries."""

import logging
from collections.abc import Callable
from typing import TypeVar

from quorate.common.environment import Environment
from quorate.common.net.http.message import Request
from quorate.errors import RemoteProtocolError
from quorate.servers.consul.http.blocking_query import BlockingQuery, QueryResult
from quorate.servers.consul.http.responses import DEFAULT_DATACENTER
from quorate.servers.consul.protocol.errors import NO_LEADER, HttpError
from quorate.servers.kv.protocol import commands, validation, wire
from quorate.servers.kv.protocol.commands import Condition, Write
from quorate.servers.kv.protocol.results import Result, unpack_result
from quorate.servers.kv.server.forwarder import OUTCOME_UNKNOWN, Forwarder
from quorate.servers.kv.server.server import KvServer
from quorate.servers.kv.server.watches import Watch

log = logging.getLogger(__name__)

Value = TypeVar("Value")
Callback = Callable[[Value | HttpError], None]


class KvBackend:
    """The store as Consul's endpoints use it."""

    def __init__(
        self,
        env: Environment,
        server: KvServer,
        forwarder: Forwarder,
        datacenter: str = DEFAULT_DATACENTER,
    ) -> None:
        self.datacenter = datacenter
        self.env = env
        self.server = server
        self.service = server.service
        self.forwarder = forwarder

    def sync_read(self, callback: Callable[[bool], None], staleness: int = 0) -> None:
        """Like ``ReadBarrier.wait``, but first advance a new store to revision 1.

        An empty store cannot report index 0, which means "do not block". If it reported 1 without advancing, its first
        write would also get index 1, and blocking queries would miss that write. The store cannot simply start at 1,
        because existing logs must replay to the same revisions.
        """

        def ready(fresh: bool) -> None:
            if not fresh or self.service.machine.store.revision:
                callback(fresh)
            else:
                self._take_first_revision(advanced)

        def advanced(result: Result | HttpError) -> None:
            if isinstance(result, HttpError):
                callback(False)
            else:
                self.service.barrier.wait(callback)

        self.service.barrier.wait(ready, staleness)

    def _take_first_revision(self, callback: Callback[Result]) -> None:
        key = b"\0"
        put = commands.commit_body([Condition(commands.ABSENT, key)], [Write(commands.PUT, key)])
        # The two writes cancel out: they take a revision and leave no trace.
        body = commands.sequence_body([put, commands.commit_body([], [Write(commands.DELETE, key)])])
        self._submit(commands.SEQUENCE, body, callback)

    # ---- commands

    def _submit(self, kind: int, body: bytes, callback: Callback[Result]) -> None:
        command = commands.pack_command(kind, body)
        self.forwarder.submit(command, lambda status, response: callback(result_of(status, response)))

    def command(self, kind: int, body: bytes, callback: Callable[[Result | HttpError], None]) -> None:
        """Validate a command and send it to the leader. As in Consul, no write gets index 1."""

        def advanced(result: Result | HttpError) -> None:
            if isinstance(result, HttpError):
                callback(result)
            else:
                self._submit(kind, body, callback)

        try:
            check_command(kind, body)
        except HttpError as error:
            callback(error)
            return
        if self.service.machine.store.revision:
            self._submit(kind, body, callback)
        else:
            self._take_first_revision(advanced)

    def read_sequence(self, body: bytes, callback: Callback[Result]) -> None:
        """Run a SEQUENCE without writes on this member's data, as a linearizable read."""
        try:
            check_command(commands.SEQUENCE, body)
        except HttpError as error:
            callback(error)
            return

        def reader() -> None:
            result: Result | HttpError
            try:
                result = unpack_result(self.service.machine.read_sequence(body))
            except Exception:
                # A bug fails only this request.
                log.exception("a request failed")
                result = HttpError(500, "Internal Server Error")
            callback(result)

        self.service.barrier.wait(
            lambda fresh: self.server.backlog.run(reader) if fresh else callback(HttpError(500, NO_LEADER))
        )

    def keep_alive(self, lease: int, callback: Callback[bool]) -> None:
        """Renew a lease. ``callback`` receives whether it exists."""
        self.forwarder.keep_alive(
            lease, lambda status, gone: callback(not gone if status == wire.DONE else HttpError(500, NO_LEADER))
        )


def check_command(kind: int, body: bytes) -> None:
    """Raise HttpError if a client's command is invalid or names a reserved key."""
    try:
        _, keys, _ = validation.check(commands.pack_command(kind, body))
    except RemoteProtocolError as error:
        raise HttpError(400, str(error)) from None
    if any(key.startswith(commands.RESERVED) for key in keys):
        reason = f"keys that begin with {commands.RESERVED.decode()} are reserved by the store"
        raise HttpError(403, f"Permission denied: {reason}")


def result_of(status: int, body: bytes) -> Result | HttpError:
    """Convert the response to a forwarded command into a result or an error."""
    if status == wire.DONE:
        return unpack_result(body)
    if status == wire.REFUSED:
        return HttpError(400, body.decode("utf-8", "replace"))
    if status == wire.UNKNOWN:
        return HttpError(500, OUTCOME_UNKNOWN)
    return HttpError(500, NO_LEADER)


class KeyQuery(BlockingQuery):
    """A blocking query on a key range.

    If ``whole()`` returns True, the query watches the whole store, because any key's change then advances its index.
    """

    def __init__(
        self,
        backend: KvBackend,
        request: Request,
        start: bytes,
        end: bytes,
        reader: Callable[[], QueryResult],
        whole: Callable[[], bool] = lambda: False,
    ) -> None:
        backlog = None if end == start + b"\0" else backend.server.backlog
        super().__init__(backend.env, request, reader, backlog, backend.service.barrier)
        self._backend = backend
        self._range = start, end
        self._whole = whole
        self._revision = 0
        """The store's revision at the latest read."""
        self._watch: Watch | None = None

    def sync_read(self, callback: Callable[[bool], None], staleness: int = 0) -> None:
        self._backend.sync_read(callback, staleness)

    def has_data(self) -> bool:
        return self._backend.service.machine.store.revision > 0

    def watch(self) -> None:
        start, end = (b"", b"") if self._whole() else self._range
        self._watch = Watch(start, end, self._revision, self._on_changes, lambda _: self.changed())
        self._backend.service.watch(self._watch)

    def unwatch(self) -> None:
        if self._watch is not None:
            self._backend.service.watches.remove(self._watch)
            self._watch = None

    def _on_changes(self, revision: int, changes: object) -> bool:
        if changes:
            self.changed()
        return True

    def read(self) -> None:
        self._revision = self._backend.service.machine.store.revision
        super().read()

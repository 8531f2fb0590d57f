"""Adapts the key-value store for Consul's endpoints: finds shards, forwards writes, and runs blocking queries."""

import logging
from collections.abc import Callable, Container, Sequence
from typing import TypeVar

from quorate.common.environment import Environment
from quorate.consul.errors import NO_LEADER, HttpError
from quorate.consul.http.blocking_query import BlockingQuery, QueryResult
from quorate.consul.http.responses import DEFAULT_DATACENTER
from quorate.consul.kv.intent_resolver import Attempt, Callback, IntentResolver, locked, result_of
from quorate.errors import RemoteProtocolError
from quorate.kv.protocol import commands, validation, wire
from quorate.kv.protocol.commands import LOCKED, Condition, Write
from quorate.kv.protocol.results import Result, unpack_result
from quorate.kv.server.forwarder import Forwarder
from quorate.kv.server.server import KvServer
from quorate.kv.server.service import KvService
from quorate.kv.server.watches import Watch
from quorate.kv.store.intents import Intent
from quorate.net.http.message import Request

log = logging.getLogger(__name__)

Value = TypeVar("Value")
_RESTARTS_MAX = 50
"""The maximum number of times that a read restarts because a transaction was decided meanwhile."""


class KvBackend:
    """The store as Consul's endpoints use it. ``node`` is this member's name."""

    def __init__(
        self,
        env: Environment,
        server: KvServer,
        forwarder: Forwarder,
        node: str,
        datacenter: str = DEFAULT_DATACENTER,
    ) -> None:
        self.datacenter = datacenter
        self.env = env
        self.server = server
        self.node = node
        self.first = server.shards.services[0]
        """The shard that has the registry, and from which sessions are read."""
        self.forwarder = forwarder
        self.resolver = IntentResolver(env, server, forwarder, node)
        server.settle = self.resolver.settle

    def members(self) -> dict[str, dict[str, str]]:
        """Return the members' addresses by Consul node name."""
        return {f"node-{member['id']}": member for member in self.server.describe()["members"]}

    def leader(self) -> str:
        """Return the peer address of the first shard's leader, or an empty string."""
        return self.members().get(f"node-{self.first.leader}", {}).get("peer", "")

    def shards(self, start: bytes, end: bytes) -> list[KvService]:
        """Return the shards that overlap the key range."""
        return [
            service
            for service in self.server.shards.services
            if (not end or service.start < end) and (not service.end or start < service.end)
        ]

    def sync_read(self, service: KvService, callback: Callable[[bool], None], staleness: int = 0) -> None:
        """Like ``ReadBarrier.wait``, but first advance a new shard to revision 1.

        Index 0 means "do not block", and an empty shard that reported 1 would hide its first write. A shard cannot
        simply start at 1, because existing logs must replay to the same revisions.
        """

        def ready(fresh: bool) -> None:
            if not fresh or service.machine.store.revision:
                callback(fresh)
            else:
                self._take_first_revision(service, advanced)

        def advanced(result: Result | HttpError) -> None:
            if isinstance(result, HttpError):
                callback(False)
            else:
                service.barrier.wait(callback)

        service.barrier.wait(ready, staleness)

    def _take_first_revision(self, service: KvService, callback: Callback[Result]) -> None:
        key = service.start or b"\0"
        put = commands.commit_body([Condition(commands.ABSENT, key)], [Write(commands.PUT, key)])
        # The two writes cancel out: they take a revision and leave no trace.
        body = commands.sequence_body([put, commands.commit_body([], [Write(commands.DELETE, key)])])
        self._submit(service, commands.SEQUENCE, body, callback)

    # ---- commands

    def _submit(self, service: KvService, kind: int, body: bytes, callback: Callback[Result]) -> None:
        command = commands.pack_command(kind, body)
        self.forwarder.submit(service, command, lambda status, response: callback(result_of(status, response)))

    def command(
        self, service: KvService, kind: int, body: bytes, callback: Callable[[Result | HttpError], None]
    ) -> None:
        """Validate a command and send it to the shard's leader. As in Consul, no write gets index 1."""

        def attempt(one: Callback[Result]) -> None:
            def advanced(result: Result | HttpError) -> None:
                if isinstance(result, HttpError):
                    one(result)
                else:
                    self._submit(service, kind, body, one)

            if service.machine.store.revision:
                self._submit(service, kind, body, one)
            else:
                self._take_first_revision(service, advanced)

        self._execute(service, kind, body, attempt, callback)

    def read_sequence(self, service: KvService, body: bytes, callback: Callback[Result]) -> None:
        """Run a SEQUENCE without writes on this member's data, as a linearizable read."""
        self._execute(service, commands.SEQUENCE, body, lambda one: self._read(service, body, one), callback)

    def _read(self, service: KvService, body: bytes, callback: Callback[Result]) -> None:
        def reader() -> None:
            result: Result | HttpError
            try:
                result = unpack_result(service.machine.read_sequence(body))
            except Exception:
                # A bug fails only this request.
                log.exception("a request failed")
                result = HttpError(500, "Internal Server Error")
            callback(result)

        service.barrier.wait(
            lambda fresh: self.server.backlog.run(reader) if fresh else callback(HttpError(500, NO_LEADER))
        )

    def _execute(
        self, service: KvService, kind: int, body: bytes, attempt: Attempt, callback: Callback[Result]
    ) -> None:
        try:
            check_command(kind, body)
        except HttpError as error:
            callback(error)
            return

        def on_result(result: Result | HttpError) -> None:
            if isinstance(result, Result) and result.status == LOCKED:
                self.resolver.retry_blocked(service, kind, body, result, attempt, callback)
            else:
                callback(result)

        attempt(on_result)

    def command_all_shards(
        self, kind: int, body: bytes, callback: Callable[[bool | HttpError], None], shards: Sequence[KvService] = ()
    ) -> None:
        """Send a command to ``shards``, by default to all. ``callback`` receives True, or the first error."""

        def ended(results: list[Result | HttpError]) -> None:
            callback(next((result for result in results if isinstance(result, HttpError)), True))

        gather(
            shards or self.server.shards.services, lambda service, one: self.command(service, kind, body, one), ended
        )

    def keep_alive(self, lease: int, callback: Callable[[bool | HttpError], None]) -> None:
        """Renew a lease in every shard. ``callback`` receives whether it exists in all of them."""

        def start(service: KvService, one: Callable[[tuple[int, bytes]], None]) -> None:
            self.forwarder.keep_alive(service, lease, lambda status, gone: one((status, gone)))

        def ended(responses: list[tuple[int, bytes]]) -> None:
            done = all(status == wire.DONE for status, _ in responses)
            callback(not any(gone for _, gone in responses) if done else HttpError(500, NO_LEADER))

        gather(self.server.shards.services, start, ended)


def check_command(kind: int, body: bytes) -> tuple[list[bytes], list[validation.Range]]:
    """Return the keys and ranges of a client's command. Raises HttpError if it is invalid or names a reserved key."""
    try:
        _, keys, ranges = validation.check(commands.pack_command(kind, body))
    except RemoteProtocolError as error:
        raise HttpError(400, str(error)) from None
    if any(key.startswith(commands.RESERVED) for key in keys):
        reason = f"keys that begin with {commands.RESERVED.decode()} hold the decisions of transactions"
        raise HttpError(403, f"Permission denied: {reason}")
    return keys, ranges


def gather(
    services: Sequence[KvService],
    start: Callable[[KvService, Callable[[Value], None]], None],
    callback: Callable[[list[Value]], None],
) -> None:
    """Call ``start`` for each shard, and pass all results to ``callback`` in order of arrival."""
    responses: list[Value] = []

    def one(response: Value) -> None:
        responses.append(response)
        if len(responses) == len(services):
            callback(responses)

    for service in services:
        start(service, one)


class KeyQuery(BlockingQuery):
    """A blocking query on a key range. A decided transaction that changes the range is applied first.

    ``reader`` keeps in ``whole`` the shards in which a change of any key moves the index.
    """

    def __init__(
        self,
        backend: KvBackend,
        request: Request,
        start: bytes,
        end: bytes,
        reader: Callable[[], QueryResult],
        whole: Container[KvService] = (),
    ) -> None:
        self._services = backend.shards(start, end)
        backlog = None if end == start + b"\0" else backend.server.backlog
        super().__init__(backend.env, request, reader, backlog, [service.barrier for service in self._services])
        self._backend = backend
        self._range = start, end
        self._whole = whole
        self._revisions: list[int] = []
        """The revision of each shard at the latest read."""
        self._watches: list[tuple[KvService, Watch]] = []
        self._rounds = 0

    def sync_read(self, callback: Callable[[bool], None], staleness: int = 0) -> None:
        def start(service: KvService, one: Callable[[bool], None]) -> None:
            self._backend.sync_read(service, one, staleness)

        gather(self._services, start, lambda fresh: callback(all(fresh)))

    def has_data(self) -> bool:
        return all(service.machine.store.revision for service in self._services)

    def watch(self) -> None:
        for service, revision in zip(self._services, self._revisions, strict=True):
            start, end = (b"", b"") if service in self._whole else self._range
            watch = Watch(start, end, revision, self._on_changes, lambda _: self.changed())
            self._watches.append((service, watch))
            service.watch(watch)

    def unwatch(self) -> None:
        while self._watches:
            service, watch = self._watches.pop()
            service.watches.remove(watch)

    def _on_changes(self, revision: int, changes: object) -> bool:
        if changes:
            self.changed()
        return True

    def _intents(self) -> list[tuple[KvService, Intent]]:
        """Return the intents that may be about to change keys in the range."""
        return [
            (service, intent)
            for service in self._services
            if service.machine.locks.intents
            for intent in service.machine.locks.changing(*self._range)
        ]

    def read_again(self) -> None:
        if self._intents():
            self.refresh()
        else:
            self.read()

    def read(self) -> None:
        index, response = self.reader()
        self._revisions = [service.machine.store.revision for service in self._services]
        intents = self._intents()
        if not intents:
            self.found(index, response)
            return

        def settled(finished: bool | HttpError) -> None:
            if self.finished:
                return
            if isinstance(finished, HttpError):
                self.respond(finished.response())
            elif not finished:
                # Any decision came after the read, so its result is still correct.
                self.found(index, response)
            elif self._rounds < _RESTARTS_MAX:
                self._rounds += 1
                self.refresh()
            else:
                self.respond(locked([intent for _, intent in intents]).response())

        self._backend.resolver.settle(intents, settled)

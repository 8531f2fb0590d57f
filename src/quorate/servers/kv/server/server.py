"""Handles client requests (``kv.protocol.wire``)."""

import json
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NoReturn

from quorate import builds
from quorate.common.address import is_loopback
from quorate.common.environment import Environment
from quorate.common.health import Health
from quorate.common.net.backlog import Backlog
from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.paxos.handshake import Keys, no_key
from quorate.servers.kv.protocol import commands, coordinator_auth, items, results, validation, wire
from quorate.servers.kv.protocol.commands import Command
from quorate.servers.kv.protocol.items import StoredItem
from quorate.servers.kv.server.connections import IN_FLIGHT_MAX, LARGE, ClientConnection, Connections
from quorate.servers.kv.server.service import KvService
from quorate.servers.kv.server.watches import Watch

WATCHES_MAX = 10_000
_DECISIONS = b"keys that begin with quorate/txn/ hold the decisions of transactions: clients cannot read or change them"
_COORDINATORS = (
    b"this is for coordinators of transactions, and this connection has not proved that it is one: "
    b"give the coordinator the cluster's key (docs/servers/kv.md#transaction-decisions)"
)
LIST_BYTES = 4 << 20
LIST_ITEMS = 50_000
"""A LIST response ends early at this many bytes or items, as if it had reached its limit."""


class KvServer(Connections):
    """The client port of a member. ``accept`` creates the handler of a connection.

    Args:
        env: The environment.
        describe: Returns the description of the members for the response to HELLO.
        backlog: The queue in which large responses are built.
        keys: Returns the cluster's keys.
        key_file: The path of the file that has these keys.
    """

    service: KvService
    """The store on this member. It must be set before the first connection is accepted."""

    def __init__(
        self,
        env: Environment,
        describe: Callable[[], dict[str, Any]],
        backlog: Backlog | None = None,
        keys: Keys = no_key,
        key_file: str = "",
    ) -> None:
        super().__init__(env, backlog)
        self.describe = describe
        self.health: Callable[[], Health] = Health
        """Returns the member's health, for ``quorate status``."""
        self.keys = keys
        self.key_file = key_file

    def accept(self) -> RequestHandler:
        return RequestHandler(self)

    def status(self) -> dict[str, Any]:
        service = self.service
        machine = service.machine
        return {
            **self.describe(),
            "connections": len(self._connections),
            "leader": service.leader,
            "leading": service.leading,
            "applied": service.replica.applied,
            "revision": machine.store.revision,
            "compacted": machine.store.compacted,
            "keys": len(machine.store.current),
            "leases": len(machine.leases),
            "delays": len(machine.delays),
            "sessions": len(machine.sessions),
            "watches": len(service.watches),
            "intents": len(machine.locks.intents),
            "health": self.health()._asdict(),
            "build": builds.running(),
        }


class RequestHandler(ClientConnection):
    """Handles the requests of one client."""

    __slots__ = ("_challenge", "_is_coordinator", "_server", "_turns", "_watches")

    def __init__(self, server: KvServer) -> None:
        super().__init__(server)
        self._server = server
        self._is_coordinator = not any(server.keys())
        """True if the client may access transaction decisions."""
        self._challenge = b""
        self._watches: dict[int, Watch] = {}
        self._turns: dict[int, object] = {}
        """The owner objects in the ``FairQueue``, by the id of their TURN request."""

    def closed(self, reason: str) -> None:
        super().closed(reason)
        for watch in self._watches.values():
            self._server.service.watches.remove(watch)
        self._watches.clear()
        now = self._server.env.now()
        for owner in self._turns.values():
            self._server.service.turns.forget(now, owner)
        self._turns.clear()

    def _catch_up(self) -> None:
        for watch in list(self._watches.values()):
            if self._paused:
                break
            self._server.service.resume_watch(watch)

    def _handle(self, requests: deque[tuple[int, int, bytes]]) -> None:
        while requests:
            id_, op, body = requests.popleft()
            self._in_flight += 1
            try:
                if op == wire.WRITE:
                    self._write(id_, body)
                elif op == wire.GET:
                    self._get(id_, body)
                elif op == wire.DECISION:
                    self._decision(id_, body)
                else:
                    self._other(id_, op, body)
                    if requests and not self._paused and self._server.arrivals.full():
                        self._requests = requests
                        self._server.arrivals.wait(self._resume)
                        return
            except RemoteProtocolError:
                raise
            except Exception:
                self._failed(id_, changes=op in (wire.WRITE, wire.DECISION))
            if self._paused:
                self._requests = requests
                return

    def _decision(self, id_: int, body: bytes) -> None:
        """Handle DECISION, which only coordinators and members may send."""
        if not self._is_coordinator:
            self.respond(id_, wire.REFUSED, _COORDINATORS)
            return
        op, body = body[:1], body[1:]
        if op == bytes((wire.WRITE,)):
            self._write(id_, body, decides=True)
        elif op == bytes((wire.GET,)):
            self._get(id_, body, decides=True)
        elif op == bytes((wire.LIST,)):
            self._list(id_, body, decides=True)
        else:
            raise RemoteProtocolError(f"a request of unknown kind {op!r} about decisions")

    def _write(self, id_: int, body: bytes, decides: bool = False) -> None:
        if len(body) < wire.U32.size:
            _raise_too_short(body)
        (turn,) = wire.U32.unpack_from(body)
        command = body[wire.U32.size :]
        put = commands.put_at(command, 0, len(command))
        if put is None or put[1] != len(command):
            self._write_checked(id_, turn, command, decides)
            return
        read, _ = put
        key = read[4][0]
        if not decides and key.startswith(commands.RESERVED):
            self.respond(id_, wire.REFUSED, _DECISIONS)
        else:
            self._submit(id_, turn, [key], command, read)

    def _write_checked(self, id_: int, turn: int, command: bytes, decides: bool) -> None:
        """Validate and submit a command that is not on the fast path."""
        kind, keys, ranges = validation.check(command)
        if not decides and (ranges or keys) and validation.concerns_decisions(command, kind, keys, ranges):
            self.respond(id_, wire.REFUSED, _DECISIONS)
            return
        if kind in commands.COORDINATORS and not self._is_coordinator:
            self.respond(id_, wire.REFUSED, _COORDINATORS)
            return
        self._submit(id_, turn, keys, command, commands.batch_of(command)[0])

    def _submit(self, id_: int, turn: int, keys: Sequence[bytes], command: bytes, read: Command) -> None:
        """Submit a command if this member is the leader. ``read`` is the decoded form of ``command``."""
        service = self._server.service
        if not service.replica.leading:
            self.respond(id_, wire.NOT_LEADER, wire.U16.pack(service.leader))
            return
        if service.busy:
            self.respond(id_, wire.BUSY)
            return
        session = read[1]
        if session:
            service.expiry.keep_session(self._server.env.now(), session)
        callback = partial(self._written, id_)
        if service.turns:
            owner = self._turns.pop(turn, None)
            service.submit_in_turn(owner, commands.is_conditional(command), keys, command, callback)
        else:
            service.submit(command, callback, read)

    def _written(self, id_: int, result: bytes | None) -> None:
        try:
            if result is None:
                self.respond(id_, wire.UNKNOWN)
            else:
                self.respond(id_, wire.DONE, result)
        except Exception:
            self._failed(id_, changes=True)

    def _get(self, id_: int, body: bytes, decides: bool = False) -> None:
        if len(body) < wire.GET_HEAD.size:
            _raise_too_short(body)
        staleness, revision = wire.GET_HEAD.unpack_from(body)
        key = body[wire.GET_HEAD.size :]
        if not 1 <= len(key) <= commands.KEY_MAX:
            raise RemoteProtocolError(f"a key of {len(key)} bytes, expected 1 to {commands.KEY_MAX}")
        if not decides and key.startswith(commands.RESERVED):
            self.respond(id_, wire.REFUSED, _DECISIONS)
            return

        def ready(fresh: bool) -> None:
            if not fresh:
                self.respond(id_, wire.UNAVAILABLE)
            elif self._paused:
                self._hold(partial(self._send_item, id_, key, revision))
            else:
                self._send_item(id_, key, revision)

        self._server.service.read(ready, staleness)

    def _send_item(self, id_: int, key: bytes, revision: int) -> None:
        try:
            store = self._server.service.machine.store
            if revision and not self._readable(id_, revision):
                return
            item = store.at(key, revision) if revision else store.current.get(key)
            head = wire.U64.pack(store.revision)
            if item is None:
                self.respond(id_, wire.DONE, head + b"\0")
            elif revision and store.is_discarded(item):
                self.respond(id_, wire.COMPACTED, wire.U64.pack(store.discarded[key]))
            elif len(item.value) < LARGE:
                self.respond(id_, wire.DONE, b"".join((head, b"\1", *items.pieces_of(item))))
            else:
                self._respond_pieces(id_, wire.DONE, (head, b"\1", *items.pieces_of(item)))
        except Exception:
            self._failed(id_)

    def _read(self, id_: int, send_response: Callable[[], None], staleness: int = 0) -> None:
        """Call ``send_response`` when the store is fresh enough and the client is reading.

        The response may be large.
        """
        guarded = partial(self._guarded, id_, send_response)
        self._server.service.read(
            lambda fresh: self._hold(guarded) if fresh else self.respond(id_, wire.UNAVAILABLE), staleness
        )

    def _guarded(self, id_: int, send_response: Callable[[], None]) -> None:
        try:
            send_response()
        except Exception:
            self._failed(id_)

    def _readable(self, id_: int, revision: int) -> bool:
        """Return True if the revision is readable. Otherwise respond with the error."""
        store = self._server.service.machine.store
        if revision < store.compacted:
            self.respond(id_, wire.COMPACTED, wire.U64.pack(store.compacted))
        elif revision > store.revision:
            self.respond(id_, wire.REFUSED, f"the store is at revision {store.revision}, before {revision}".encode())
        else:
            return True
        return False

    def _other(self, id_: int, op: int, body: bytes) -> None:
        if op == wire.LIST:
            self._list(id_, body)
        elif op == wire.WATCH:
            self._watch(id_, body)
        elif op == wire.CANCEL:
            if len(body) != 4:
                _raise_too_short(body)
            found = self._watches.pop(wire.U32.unpack(body)[0], None)
            if found is not None:
                self._server.service.watches.remove(found)
            self.respond(id_, wire.DONE)
        elif op == wire.KEEP_ALIVE:
            self._keep_alive(id_, body)
        elif op == wire.TURN:
            self._turn(id_, body)
        elif op == wire.INTENTS:
            self._intents(id_)
        elif op == wire.OUTCOME:
            self._outcome(id_, body)
        elif op == wire.PROVE:
            self._prove(id_, body)
        elif op == wire.STATUS:
            self.respond(id_, wire.DONE, json.dumps(self._server.status()).encode())
        elif op == wire.HELLO:
            self._hello(id_, body)
        else:
            raise RemoteProtocolError(f"a request of unknown kind {op}")

    def _hello(self, id_: int, body: bytes) -> None:
        if len(body) < 4 or body[:3] != wire.MAGIC:
            raise RemoteProtocolError(f"not a client of this store: its HELLO begins with {body[:8]!r}")
        if body[3] != wire.VERSION:
            reason = f"the client uses version {body[3]} of the store's protocol, expected {wire.VERSION}"
            self.respond(id_, wire.REFUSED, reason.encode())
            return
        hello = {**self._server.describe(), "leader": self._server.service.leader}
        if not self._is_coordinator:
            self._challenge = self._challenge or self._server.env.secret(coordinator_auth.CHALLENGE_SIZE)
            hello["challenge"] = self._challenge.hex()
            if self._connection is not None and is_loopback(self._connection.peer[0]):
                hello["key"] = self._server.key_file
        self.respond(id_, wire.DONE, json.dumps(hello).encode())

    def _prove(self, id_: int, body: bytes) -> None:
        if not self._is_coordinator:
            if not self._challenge or not coordinator_auth.is_proof(body, self._server.keys(), self._challenge):
                self.respond(id_, wire.REFUSED, b"the proof does not match this cluster's key")
                return
            self._is_coordinator = True
        self.respond(id_, wire.DONE)

    def _list(self, id_: int, body: bytes, decides: bool = False) -> None:
        if len(body) < wire.LIST_HEAD.size:
            _raise_too_short(body)
        staleness, revision, limit, flags = wire.LIST_HEAD.unpack_from(body)
        start, end = wire.unpack_range(body, wire.LIST_HEAD.size)
        hidden = not decides and validation.overlaps_decisions(start, end)

        def send_response() -> None:
            if not revision or self._readable(id_, revision):
                self._respond_list(id_, revision, limit, flags, start, end, hidden)

        self._read(id_, send_response, staleness)

    def _respond_list(
        self, id_: int, revision: int, limit: int, flags: int, start: bytes, end: bytes, hidden: bool
    ) -> None:
        """Respond to LIST. ``hidden`` means that the range contains decision records, which are skipped."""
        store = self._server.service.machine.store
        stop = end
        behind = commands.RESERVED_END
        if hidden and start >= commands.RESERVED:
            start = min(behind, stop) if stop else behind
        elif hidden and (not stop or stop > commands.RESERVED):
            stop = commands.RESERVED
        found, following = store.range(start, stop, revision or store.revision, min(limit or LIST_ITEMS, LIST_ITEMS))
        if not following and stop != end:
            # The listing continues after the decision records.
            following = behind if not end or behind < end else b""
        pieces: list[bytes] = []
        size = count = 0
        for item in found:
            if size > LIST_BYTES:
                following = item.key
                break
            if flags & wire.KEYS_ONLY:
                item = items.without_value(item)
            elif revision and store.is_discarded(item):
                self.respond(id_, wire.COMPACTED, wire.U64.pack(store.discarded[item.key]))
                return
            size += len(item.key) + len(item.value)
            count += 1
            pieces += items.pieces_of(item)
        head = wire.U64.pack(store.revision) + wire.U32.pack(count)
        self._respond_pieces(id_, wire.DONE, (head, *pieces, wire.U16.pack(len(following)), following))

    def _intents(self, id_: int) -> None:
        def send_response() -> None:
            found = self._server.service.machine.locks.intents.values()
            pieces = [wire.U32.pack(len(found)), *[results.pack_locker(intent) for intent in found]]
            self.respond(id_, wire.DONE, b"".join(pieces))

        self._read(id_, send_response)

    def _outcome(self, id_: int, body: bytes) -> None:
        if not 1 <= len(body) <= commands.ID_MAX:
            _raise_too_short(body)
        service = self._server.service

        def send_response() -> None:
            self.respond(id_, wire.DONE, wire.OUTCOME_RESPONSE.pack(*service.machine.outcome(body)))

        self._read(id_, send_response)

    def _watch(self, id_: int, body: bytes) -> None:
        if len(body) < wire.U64.size:
            _raise_too_short(body)
        (after,) = wire.U64.unpack_from(body)
        start, end = wire.unpack_range(body, wire.U64.size)
        if id_ in self._watches or len(self._watches) >= WATCHES_MAX:
            self.respond(
                id_,
                wire.REFUSED,
                f"a connection has at most {WATCHES_MAX} watches, each with a distinct id".encode(),
            )
            return
        store = self._server.service.machine.store
        if after > store.revision:
            # This member lags behind the one from which the client got that revision.
            self.respond(id_, wire.UNAVAILABLE)
            return

        def deliver(revision: int, changes: Sequence[StoredItem]) -> bool:
            if not self._takes_events():
                return False
            if id_ in self._watches:
                # Rotate the watches, so that another one goes first after a pause.
                self._watches[id_] = self._watches.pop(id_)
            pieces: list[bytes] = [wire.EVENTS_HEAD.pack(revision, len(changes))]
            for item in changes:
                pieces += items.pieces_of(item)
            self._send_pieces(id_, wire.EVENTS, pieces)
            return True

        def ended(compacted: int) -> None:
            self._watches.pop(id_, None)
            self._in_flight += 1
            self.respond(id_, wire.COMPACTED, wire.U64.pack(compacted))

        if after < store.compacted:
            self.respond(id_, wire.COMPACTED, wire.U64.pack(store.compacted))
            return
        watch = Watch(start, end, after, deliver, ended, self._takes_events)
        self._watches[id_] = watch
        self.respond(id_, wire.DONE, wire.U64.pack(store.revision))
        self._server.service.watch(watch)

    def _takes_events(self) -> bool:
        return self._connection is not None and not self._paused

    def _keep_alive(self, id_: int, body: bytes) -> None:
        if len(body) % 8:
            _raise_too_short(body)
        service = self._server.service

        def kept(gone: list[int] | None) -> None:
            if gone is None:
                self.respond(id_, wire.NOT_LEADER, wire.U16.pack(service.leader))
            else:
                self.respond(id_, wire.DONE, commands.numbers_body(gone))

        if service.leading:
            service.keep_alive(commands.numbers_of(body), kept)
        else:
            kept(None)

    def _turn(self, id_: int, body: bytes) -> None:
        keys = validation.check_keys(body)
        if not 1 <= len(keys) <= commands.PARTS_MAX:
            raise RemoteProtocolError(f"a turn for {len(keys)} keys, expected 1 to {commands.PARTS_MAX}")
        service = self._server.service
        if not service.leading:
            self.respond(id_, wire.NOT_LEADER, wire.U16.pack(service.leader))
        elif id_ in self._turns or len(self._turns) >= IN_FLIGHT_MAX:
            self.respond(id_, wire.REFUSED, b"a connection's turns must have distinct ids, and their number is limited")
        else:
            owner = self._turns[id_] = object()
            if service.turns.enqueue(self._server.env.now(), owner, keys, lambda: self.respond(id_, wire.DONE)):
                service.schedule_timer()
            else:
                del self._turns[id_]
                self.respond(id_, wire.BUSY)


def _raise_too_short(body: bytes) -> NoReturn:
    raise RemoteProtocolError(f"a request of {len(body)} bytes is too short for its kind")

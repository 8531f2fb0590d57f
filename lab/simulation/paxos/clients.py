"""The key-value workload. Each client has one outstanding operation, and retries it until it gets a response.

Some clients share a session, which then has several outstanding commands. The history is checked against the chosen
log, and for linearizability per key. Values are unique, so a duplicated or lost write is detected.
"""

from lab.checkers.history import History, Operation
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.engine.trace_format import Exchange
from lab.simulation.paxos.invariants import GroupHistory
from lab.simulation.paxos.world import World
from quorate.servers.kv.protocol import commands
from quorate.servers.kv.protocol.commands import (
    ABSENT,
    DELETE,
    MODIFIED,
    PUT,
    VERSION,
    Condition,
    Write,
    commit_body,
    pack_command,
)
from quorate.servers.kv.protocol.items import StoredItem
from quorate.servers.kv.protocol.results import unpack_result

SESSION_MS = 3_600_000
_ATTEMPTS_MAX = 12
"""The number of attempts after which an operation's outcome is recorded as unknown."""


class KvSession:
    """A client session. ``id`` is 0 until the session is open."""

    def __init__(self) -> None:
        self.id = 0
        self.opening = False
        self.seq = 0
        self.open: dict[int, None] = {}
        """The sequence numbers of the outstanding commands, in order."""


class KvClient:
    """A client that reads and writes random keys."""

    def __init__(
        self, world: World, history: History, seen: GroupHistory, number: int, shared: KvSession | None
    ) -> None:
        self._world = world
        self._history = history
        self._stream = RandomStream(world.seed, f"client {number}")
        self._name = f"c{number}"
        self.session = shared or KvSession()
        self._seen = seen
        self._keys = [b"k%d" % key for key in range(world.options["keys"])]
        self._seq = 0
        """The sequence number of the outstanding write, or 0."""
        self._operation: Operation | None = None
        self._command = b""
        self._attempt = 0
        """The number of the current attempt. Responses to older attempts are ignored."""
        self._exchange: Exchange | None = None
        """The current attempt in the trace, if one is kept."""
        self._tries = 0
        self._last_version = 0
        self._value = 0
        self.active = True
        self.writes = 0
        """The number of acknowledged writes."""

    # ---- operations

    def next(self) -> None:
        """Start the next operation, unless one is outstanding."""
        world = self._world
        if self._operation is not None or world.failure:
            return
        pause = world.options["duration"] * world.options["clients"] // max(world.options["requests"], 1)
        if not self.active:
            return
        stream = self._stream
        session = self.session
        if session.opening:
            world.scheduler.after(world.options["heartbeat"], self.next)
            return
        if not session.id:
            session.opening = True
            body = commands.open_session_body(SESSION_MS)
            self._begin("open", None, None, pack_command(commands.OPEN_SESSION, body))
        else:
            key = stream.choice(self._keys)
            if stream.chance(0.35):
                self._begin("get", key, None, b"")
            else:
                self._write(key)
        self._tries = 0
        self._send(stream.around(pause))

    def _invoke(self, name: str, key: bytes | None, value: object) -> Operation:
        named = None if key is None else key.decode()
        return self._history.invoke(self._name, name, named, value)

    def _write(self, key: bytes) -> None:
        stream = self._stream
        session = self.session
        session.seq += 1
        self._seq = session.seq
        session.open[self._seq] = None
        self._value += 1
        value = f"{self._name}.{self._value}"
        conditions: list[Condition] = []
        write = Write(PUT, key, value.encode())
        name: str = "put"
        argument: object = value
        kind = stream.between(0, 9)
        if kind < 4:
            # The last version seen is a good guess, and often wrong.
            name, argument = "cas", {"version": self._last_version or None, "value": value}
            conditions = [Condition(VERSION, key, self._last_version)]
        elif kind == 4:
            name, argument = "cas", {"version": None, "value": value}
            conditions = [Condition(ABSENT, key)]
        elif kind == 5:
            name, argument, write = "delete", None, Write(DELETE, key)
        elif kind == 6:
            conditions = [Condition(MODIFIED, b"never", 0)]
        body = commit_body(conditions, [write])
        self._begin(
            name, key, argument, pack_command(commands.COMMIT, body, session.id, self._seq, next(iter(session.open)))
        )
        assert self._operation is not None
        self._seen.writes[session.id, self._seq] = self._operation

    def _begin(self, name: str, key: bytes | None, value: object, command: bytes) -> None:
        self._operation = self._invoke(name, key, value)
        self._command = command

    # ---- sending

    def _send(self, delay: int) -> None:
        self._attempt += 1
        self._world.scheduler.after(max(delay, 1), self._attempt_request, self._attempt)

    def _attempt_request(self, attempt: int) -> None:
        world = self._world
        if attempt != self._attempt or self._operation is None or world.failure:
            return
        sid = world.leader() if self._stream.chance(0.7) else 0
        sid = sid or self._stream.choice(sorted(world.started))
        world.scheduler.after(2 * world.options["election_timeout"], self._on_timeout, attempt)
        if world.trace.events is not None:
            operation = self._operation
            words = (operation.name, operation.key, operation.value)
            self._exchange = world.exchange(self._name, sid, " ".join(str(word) for word in words if word))
        world.enter(sid, self._submit, sid, attempt, self._exchange)

    def _submit(self, sid: int, attempt: int, exchange: Exchange | None) -> None:
        """Submit the operation inside the member's process."""
        service = self._world.service(sid)
        if service is None:
            return
        if exchange is not None:
            exchange.request_arrived()
        if not self._command:
            operation = self._operation
            assert operation is not None
            key = str(operation.key).encode()
            # If the process dies first, the callback is never called.
            service.read(
                lambda ready: self._on_read(
                    attempt,
                    service.machine.store.current.get(key) if ready else None,
                    service.replica.applied if ready else -1,
                )
            )
        elif service.leading:
            service.submit(self._command, lambda result: self._on_write(attempt, result))
        else:
            self._rejected(attempt)

    def _on_timeout(self, attempt: int) -> None:
        if attempt == self._attempt and self._operation is not None:
            self._retry(attempt)

    def _retry(self, attempt: int) -> None:
        if attempt != self._attempt or self._operation is None:
            return
        self._tries += 1
        if self._tries >= _ATTEMPTS_MAX and self.active:
            self._end("unknown", None)
            return
        self._send(self._stream.around(self._world.options["heartbeat"]))

    # ---- responses

    def _show_response(self, text: str) -> None:
        if self._exchange is not None:
            self._exchange.respond(text)
            self._exchange.response_arrived()

    def _rejected(self, attempt: int) -> None:
        if attempt == self._attempt:
            self._show_response("UNAVAILABLE")
        self._retry(attempt)

    def _on_read(self, attempt: int, item: StoredItem | None, index: int) -> None:
        """Handle a read that was served at log ``index``; -1 means that it failed."""
        if attempt != self._attempt:
            return
        if index < 0:
            self._rejected(attempt)
            return
        assert self._operation is not None
        self._seen.reads[self._operation] = index
        self._show_response("not found" if item is None else "OK")
        if item is None:
            self._last_version = 0
            self._end("ok", None)
        else:
            self._last_version = item.version
            self._end("ok", {"value": item.value.decode(), "version": item.version})

    def _on_write(self, attempt: int, data: bytes | None) -> None:
        if attempt != self._attempt:
            return
        if data is None:
            self._rejected(attempt)
            return
        operation = self._operation
        assert operation is not None
        result = unpack_result(data)
        self._show_response("CONFLICT" if result.status == commands.CONFLICT else "OK")
        if operation.name == "open":
            self.session.id = result.numbers[0]
            self._end("ok", None)
        elif result.status == commands.CONFLICT:
            self._last_version = result.conflicts[0].version
            self._end("ok", False)
        elif result.status == commands.OK:
            self.writes += 1
            if operation.name == "delete":
                self._last_version = 0
                self._end("ok", bool(result.numbers[0]))
            else:
                self._last_version = result.numbers[0]
                self._end(
                    "ok",
                    {"version": result.numbers[0]}
                    if operation.name == "put"
                    else {"version": result.numbers[0], "swapped": True},
                )
        else:
            self._world.report_violation(
                f"sessions: {self._name} gets {commands.MESSAGES[result.status]!r} for command {self._seq}"
            )

    def _end(self, outcome: str, result: object) -> None:
        operation, self._operation = self._operation, None
        assert operation is not None
        self._attempt += 1
        self.session.open.pop(self._seq, None)
        self._seq = 0
        if operation.name == "open":
            self.session.opening = False
            # The history contains only operations on keys.
            self._history.operations.remove(operation)
        else:
            self._history.end(operation, "ok" if outcome == "ok" else "unknown", result)
        self.next()

    @property
    def idle(self) -> bool:
        return self._operation is None


class KvClients:
    """All clients of a run, with their shared history."""

    def __init__(self, world: World) -> None:
        self.history = History(lambda: world.scheduler.now, model="kv")
        self.seen = GroupHistory()
        self.clients: list[KvClient] = []
        for number in range(world.options["clients"]):
            shared = self.clients[-1].session if number % world.options["sharing"] else None
            self.clients.append(KvClient(world, self.history, self.seen, number + 1, shared))

    def start(self) -> None:
        for client in self.clients:
            client.next()

    def quiesce(self) -> None:
        """Stop starting operations. Outstanding operations still complete."""
        for client in self.clients:
            client.active = False

    def resume(self) -> None:
        for client in self.clients:
            client.active = True
            client.next()

    @property
    def idle(self) -> bool:
        return all(client.idle for client in self.clients)

    @property
    def writes(self) -> int:
        return sum(client.writes for client in self.clients)

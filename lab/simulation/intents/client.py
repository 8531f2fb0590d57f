"""The equivalent of ``clients.kv`` that calls the services of simulated members instead of using TCP.

Requests and responses are delayed or lost, and are retried. A session identifies each command. The production code
decides how long a command waits for a lock.
"""

from collections.abc import Callable, Sequence
from typing import Any

from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.paxos.world import World
from lab.simulation.transactions.executor import PendingResult
from quorate.clients.kv.errors import (
    ConflictError,
    DeadlineExceededError,
    LockedError,
    OutcomeUnknownError,
    RequestRejectedError,
)
from quorate.clients.kv.records import Committed, Item, PreparedIntent, key_bytes, prefix_end
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.kv.protocol import commands, validation
from quorate.servers.kv.protocol.commands import Condition, Write, commit_body
from quorate.servers.kv.protocol.lock_wait import LockWait
from quorate.servers.kv.protocol.results import Result, unpack_result
from quorate.servers.kv.server.service import KvService
from quorate.transactions.protocol.flow import Done, Flow, call, now, sleep

SESSION_MS = 3_600_000
_TIMEOUT_SECONDS = 5.0
ServiceCall = Callable[[KvService, Callable[[Any], None]], None]
"""A function that runs in a member's process. It calls the service, and passes the result to the callback."""


class SimKv:
    """The store client of one process. ``alive()`` returns whether that process is still running."""

    def __init__(self, world: World, stream: RandomStream, by: str, alive: Callable[[], bool]) -> None:
        self.by = by
        self.coordinator = self
        self._world = world
        self._stream = stream
        self._alive = alive
        self._session = 0
        self._next = 1
        self._in_flight: dict[int, None] = {}

    # ---- sending

    def _attempt(self, what: str, service_call: ServiceCall) -> PendingResult:
        """Send one request to some member. It arrives even if the sender has timed out or died."""
        world, stream = self._world, self._stream
        pending = PendingResult()
        responded = False

        def respond(result: Any) -> None:
            nonlocal responded
            if not responded:
                responded = True
                world.scheduler.after(1 + stream.around(world.options["delay"]), pending.resolve, Done(result))

        def arrive() -> None:
            sid = world.leader() if stream.chance(0.8) else 0
            member = sid or stream.choice(sorted(world.started))
            if world.trace.events is not None:  # The member is chosen only now, so the arrow omits the delay.
                pending.exchange = world.exchange(self.by, member, what.upper())
            world.enter(member, invoke, sid)

        def invoke(sid: int) -> None:
            if pending.exchange is not None:
                pending.exchange.request_arrived()
            service = world.service(sid) if sid else None
            if service is None:
                reply(None)
            else:
                service_call(service, reply)

        def reply(result: Any) -> None:
            if pending.exchange is not None and not responded:
                pending.exchange.respond(_describe(result))
            respond(result)

        late = stream.log_uniform(10 * MILLISECOND, 8 * SECOND) if stream.chance(world.options["late_rate"]) else 0
        world.scheduler.after(1 + late + stream.around(world.options["delay"]), arrive)
        world.scheduler.after(2 * world.options["election_timeout"], respond, None)
        return pending

    def _request(self, what: str, service_call: ServiceCall, until: float, *, write: bool = False) -> Flow[Any]:
        pause = self._world.options["heartbeat"] / SECOND
        while True:
            found = yield from call(what, self._attempt, what, service_call)
            if found is not None:
                return found
            if now() + pause > until:
                raise DeadlineExceededError(what, 0.0, write)
            yield from sleep(pause * (0.5 + self._stream.between(0, 100) / 100))

    def _submit(self, what: str, kind: int, body: bytes, until: float) -> Flow[Result]:
        if not self._session:
            opening = commands.pack_command(commands.OPEN_SESSION, commands.open_session_body(SESSION_MS))
            response = yield from self._request("open", _write(opening), until)
            # Another flow of this process may have opened a session meanwhile. Either session will do.
            self._session = unpack_result(response).numbers[0]
        seq, self._next = self._next, self._next + 1
        self._in_flight[seq] = None
        try:
            command = commands.pack_command(kind, body, self._session, seq, next(iter(self._in_flight)))
            validation.check(command)
            response = yield from self._request(what, _write(command), until, write=True)
        finally:
            self._in_flight.pop(seq, None)
        result = unpack_result(response)
        if result.status in (commands.OK, commands.CONFLICT, commands.LOCKED):
            return result
        if result.status in (commands.NO_SESSION, commands.ALREADY_ACKED):
            raise OutcomeUnknownError(what)
        raise RequestRejectedError(commands.MESSAGES[result.status])

    # ---- locks

    def _submit_waiting(self, what: str, kind: int, body: bytes, until: float, mine: bytes = b"") -> Flow[Result]:
        result: Result = yield from self._submit(what, kind, body, until)
        began = now()
        wait = LockWait(until - began, mine)
        while result.status == commands.LOCKED:
            self._world.probe("a writer meets an intent")
            pause = wait.next_pause(now() - began, result.lockers)
            if pause is None:
                self._world.probe("a writer waits in vain")
                raise LockedError(what, 0.0, result.lockers)
            yield from sleep(pause * (0.5 + self._stream.between(0, 50) / 100))
            result = yield from self._submit(what, kind, body, until)
        if result.status == commands.CONFLICT:
            raise ConflictError(result.conflicts)
        return result

    # ---- the client API

    def decisions(self, method: Callable[..., Flow[Any]], *arguments: Any, **named: Any) -> Flow[Any]:
        """Make a coordinator's call. The simulation has no ports that would distinguish it from other calls."""
        return method(*arguments, **named)

    def get(self, key: str, *, timeout: float = _TIMEOUT_SECONDS) -> Flow[Item | None]:
        data = key_bytes(key)
        until = now() + timeout
        query = _read(lambda service: [service.machine.store.current.get(data)])
        (item,) = yield from self._request("get", query, until)
        return None if item is None else Item(item)

    def list(
        self,
        prefix: str = "",
        *,
        start: bytes = b"",
        end: bytes = b"",
        limit: int = 0,
        timeout: float = _TIMEOUT_SECONDS,
    ) -> Flow[Sequence[Item]]:
        start = key_bytes(prefix or start)
        end = prefix_end(start) if prefix else key_bytes(end)
        until = now() + timeout

        def query(service: KvService) -> Any:
            store = service.machine.store
            return store.range(start, end, store.revision, limit)[0]

        return [Item(item) for item in (yield from self._request("list", _read(query), until))]

    def commit(
        self,
        conditions: Sequence[Condition],
        writes: Sequence[Write],
        *,
        timeout: float = _TIMEOUT_SECONDS,
        transaction: str = "",
    ) -> Flow[Committed]:
        until = now() + timeout
        body = commit_body(conditions, writes)
        result = yield from self._submit_waiting("commit", commands.COMMIT, body, until, transaction.encode())
        return Committed(result.revision, result.numbers)

    def prepare(
        self,
        id_: str,
        until: float,
        conditions: Sequence[Condition],
        writes: Sequence[Write],
        *,
        at_once: bool = False,
        timeout: float = _TIMEOUT_SECONDS,
    ) -> Flow[tuple[int, int]]:
        limit = now() + timeout
        commit = commit_body(conditions, writes)
        body = commands.prepare_body(id_.encode(), int(until * 1000), commit, at_once)
        result = yield from self._submit_waiting("prepare", commands.PREPARE, body, limit, id_.encode())
        self._world.probe("committed at once" if at_once else "prepared")
        return result.numbers[0], result.numbers[1]

    def finish(
        self, id_: str, commit: bool, until: float, *, timeout: float = _TIMEOUT_SECONDS
    ) -> Flow[tuple[int, int]]:
        limit = now() + timeout
        body = commands.finish_body(id_.encode(), commit, int(until * 1000))
        result = yield from self._submit("finish", commands.FINISH, body, limit)
        return result.numbers[0], result.numbers[1]

    def held(self, *, timeout: float = _TIMEOUT_SECONDS) -> Flow[Sequence[PreparedIntent]]:
        until = now() + timeout
        query = _read(lambda service: list(service.machine.locks.intents.values()))
        found = yield from self._request("held", query, until)
        return [PreparedIntent(intent) for intent in found]

    def outcome(self, id_: str, *, timeout: float = _TIMEOUT_SECONDS) -> Flow[tuple[int, int]]:
        until = now() + timeout
        query = _read(lambda service: service.machine.outcome(id_.encode()))
        found: tuple[int, int] = yield from self._request("outcome", query, until)
        return found

    def tidy(self, prefix: str, before: float, *, timeout: float = _TIMEOUT_SECONDS) -> Flow[int]:
        until = now() + timeout
        body = commands.tidy_body(prefix.encode(), int(before * 1000))
        result = yield from self._submit("tidy", commands.TIDY, body, until)
        return result.numbers[0]


def _describe(result: object) -> str:
    """Describe a member's response for the trace."""
    if isinstance(result, bytes) and (status := unpack_result(result).status) != commands.OK:
        return {commands.CONFLICT: "CONFLICT", commands.LOCKED: "LOCKED"}.get(status, f"status {status}")
    return "UNAVAILABLE" if result is None else "OK"


def _write(command: bytes) -> ServiceCall:
    def invoke(service: KvService, respond: Callable[[Any], None]) -> None:
        if service.leading:
            service.submit(command, respond)
        else:
            respond(None)

    return invoke


def _read(query: Callable[[KvService], Any]) -> ServiceCall:
    def invoke(service: KvService, respond: Callable[[Any], None]) -> None:
        service.read(lambda fresh: respond(query(service)) if fresh else respond(None))

    return invoke

"""The equivalent of ``kv.client`` that calls the services of simulated members instead of using TCP.

Requests and responses are delayed or lost, and are retried. A session identifies each command. The production code
resolves the intents that a request meets.
"""

from collections.abc import Callable, Sequence
from typing import Any

from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.paxos.world import World
from lab.simulation.transactions.executor import PendingResult
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.kv.client.errors import (
    ConflictError,
    DeadlineExceededError,
    LockedError,
    OutcomeUnknownError,
    RequestRejectedError,
)
from quorate.kv.client.records import Committed, Item, PreparedIntent, key_bytes, prefix_end
from quorate.kv.protocol import commands, intent_resolver, validation
from quorate.kv.protocol.commands import Condition, Write, commit_body
from quorate.kv.protocol.intent_resolver import Get, Pause, Settle, Submit, Work
from quorate.kv.protocol.items import StoredItem
from quorate.kv.protocol.results import Locker, Result, unpack_result
from quorate.kv.server.service import KvService
from quorate.transactions.protocol.flow import Done, Flow, call, now, sleep

SESSION_MS = 3_600_000
_TIMEOUT_SECONDS = 5.0
ServiceCall = Callable[[KvService, Callable[[Any], None]], None]
"""A function that runs in a member's process. It calls the service, and passes the result to the callback."""


class ShardSession:
    """A session in one shard."""

    __slots__ = ("in_flight", "next", "session")

    def __init__(self) -> None:
        self.session = 0
        self.next = 1
        self.in_flight: dict[int, None] = {}


class SimKv:
    """The store client of one process. ``alive()`` returns whether that process is still running."""

    def __init__(self, world: World, stream: RandomStream, by: str, alive: Callable[[], bool]) -> None:
        self.by = by
        self.coordinator = self
        self._world = world
        self._stream = stream
        self._alive = alive
        self._groups = {group: ShardSession() for group in world.groups}

    def group_of(self, key: bytes) -> int:
        """Return the key's shard.

        It is 2 for ``k2/…`` and so on, and 1 for decision records and keys that start with ``r``.
        """
        return int(key[1:].partition(b"/")[0]) if key.startswith(b"k") else 1

    # ---- sending

    def _attempt(self, what: str, group: int, service_call: ServiceCall) -> PendingResult:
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
            sid = world.leader(group) if stream.chance(0.8) else 0
            member = sid or stream.choice(sorted(world.started))
            if world.trace.events is not None:  # The member is chosen only now, so the arrow omits the delay.
                pending.exchange = world.exchange(self.by, member, f"{what.upper()} shard {group}")
            world.enter(member, invoke, sid)

        def invoke(sid: int) -> None:
            if pending.exchange is not None:
                pending.exchange.request_arrived()
            service = world.service(sid, group) if sid else None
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

    def _request(
        self, what: str, group: int, service_call: ServiceCall, until: float, *, write: bool = False
    ) -> Flow[Any]:
        pause = self._world.options["heartbeat"] / SECOND
        while True:
            found = yield from call(f"{what}: {group}", self._attempt, what, group, service_call)
            if found is not None:
                return found
            if (yield from now()) + pause > until:
                raise DeadlineExceededError(what, 0.0, write)
            yield from sleep(pause * (0.5 + self._stream.between(0, 100) / 100))

    def _submit(self, what: str, kind: int, body: bytes, group: int, until: float) -> Flow[Result]:
        state = self._groups[group]
        if not state.session:
            opening = commands.pack_command(commands.OPEN_SESSION, commands.open_session_body(SESSION_MS))
            response = yield from self._request("open", group, _write(opening), until)
            # Another flow of this process may have opened a session meanwhile. Either session will do.
            state.session = unpack_result(response).numbers[0]
        seq, state.next = state.next, state.next + 1
        state.in_flight[seq] = None
        try:
            command = commands.pack_command(kind, body, state.session, seq, next(iter(state.in_flight)))
            validation.check(command)
            response = yield from self._request(what, group, _write(command), until, write=True)
        finally:
            state.in_flight.pop(seq, None)
        result = unpack_result(response)
        if result.status in (commands.OK, commands.CONFLICT, commands.LOCKED):
            return result
        if result.status in (commands.NO_SESSION, commands.ALREADY_ACKED):
            raise OutcomeUnknownError(what)
        raise RequestRejectedError(commands.MESSAGES[result.status])

    # ---- intent resolution

    def _resolve(self, work: Work[Any], until: float, lockers: Sequence[Locker]) -> Flow[Any]:
        value: object = None
        error: Exception | None = None
        while True:
            try:
                step = work.send(value) if error is None else work.throw(error)
            except StopIteration as end:
                return end.value
            value, error = None, None
            try:
                value = yield from self._step(step, until)
            except DeadlineExceededError as raised:
                own = isinstance(step, Submit) and step.own
                error = raised if own else LockedError("resolve", 0.0, lockers)
            except Exception as raised:
                error = raised

    def _step(self, step: intent_resolver.Step, until: float) -> Flow[object]:
        if isinstance(step, Get):
            return (yield from self._read(step.key, until))[0]
        if isinstance(step, Submit):
            group = step.group or self.group_of(step.key)
            return (yield from self._submit("resolve", step.kind, step.body, group, until))
        if isinstance(step, Settle):
            work = intent_resolver.settle(step.locker, step.group, self.by)
            return (yield from self._resolve(work, until, [step.locker]))
        if isinstance(step, Pause):
            yield from sleep(step.seconds * (0.5 + self._stream.between(0, 50) / 100))
            return None
        return (yield from now())

    def _submit_resolving(
        self, what: str, kind: int, body: bytes, group: int, until: float, mine: bytes = b""
    ) -> Flow[Result]:
        result: Result = yield from self._submit(what, kind, body, group, until)
        if result.status == commands.LOCKED:
            self._world.probe("a writer meets an intent")
            left = until - (yield from now())
            work = intent_resolver.execute(kind, body, group, left, mine, result)
            result = yield from self._resolve(work, until, result.lockers)
        if result.status == commands.LOCKED:
            self._world.probe("a writer waits in vain")
            raise LockedError(what, 0.0, result.lockers)
        if result.status == commands.CONFLICT:
            raise ConflictError(result.conflicts)
        return result

    # ---- the client API

    def decisions(self, method: Callable[..., Flow[Any]], *arguments: Any, **named: Any) -> Flow[Any]:
        """Make a coordinator's call. The simulation has no ports that would distinguish it from other calls."""
        return method(*arguments, **named)

    def get(self, key: str, *, timeout: float = _TIMEOUT_SECONDS) -> Flow[Item | None]:
        data = key_bytes(key)
        until = (yield from now()) + timeout
        while True:
            item, lockers = yield from self._read(data, until)
            if not (yield from self._settled(self.group_of(data), lockers, until)):
                return None if item is None else Item(item)

    def _read(self, key: bytes, until: float) -> Flow[tuple[StoredItem | None, list[Locker]]]:
        def query(service: KvService) -> Any:
            return service.machine.store.current.get(key), list(service.machine.locks.changing(key, None))

        found: tuple[StoredItem | None, list[Locker]] = yield from self._request(
            "get", self.group_of(key), _read(query), until
        )
        return found

    def _settled(self, group: int, lockers: Sequence[Locker], until: float) -> Flow[bool]:
        """Try to resolve the intents. Return whether any was resolved, so that the read must be repeated."""
        if not lockers:
            return False
        self._world.probe("a reader meets an intent")
        left = yield from self._resolve(intent_resolver.settle_all(lockers, group), until, lockers)
        if len(left) < len(lockers):
            self._world.probe("a reader finishes an intent")
        return len(left) < len(lockers)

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
        until = (yield from now()) + timeout

        def query(service: KvService) -> Any:
            store = service.machine.store
            return store.range(start, end, store.revision, limit)[0], list(service.machine.locks.changing(start, end))

        while True:
            items, lockers = yield from self._request("list", self.group_of(start), _read(query), until)
            if not (yield from self._settled(self.group_of(start), lockers, until)):
                return [Item(item) for item in items]

    def commit(
        self,
        conditions: Sequence[Condition],
        writes: Sequence[Write],
        *,
        timeout: float = _TIMEOUT_SECONDS,
        transaction: str = "",
    ) -> Flow[Committed]:
        keys = [*[condition.key for condition in conditions], *[write.key for write in writes]]
        (group,) = {self.group_of(key) for key in keys}
        until = (yield from now()) + timeout
        body = commit_body(conditions, writes)
        result = yield from self._submit_resolving("commit", commands.COMMIT, body, group, until, transaction.encode())
        return Committed(result.revision, result.numbers)

    def groups(self, keys: Sequence[str | bytes] = (), *, timeout: float = _TIMEOUT_SECONDS) -> Sequence[int]:
        return [self.group_of(key_bytes(key)) for key in keys] if keys else list(self._world.groups)

    def prepare(
        self,
        group: int,
        id_: str,
        decision: str,
        until: float,
        conditions: Sequence[Condition],
        writes: Sequence[Write],
        *,
        at_once: bool = False,
        timeout: float = _TIMEOUT_SECONDS,
    ) -> Flow[tuple[int, int]]:
        limit = (yield from now()) + timeout
        commit = commit_body(conditions, writes)
        body = commands.prepare_body(id_.encode(), decision.encode(), int(until * 1000), commit, at_once)
        result = yield from self._submit_resolving("prepare", commands.PREPARE, body, group, limit, id_.encode())
        self._world.probe("committed at once" if at_once else "prepared")
        return result.numbers[0], result.numbers[1]

    def finish(
        self, group: int, id_: str, commit: bool, until: float, *, timeout: float = _TIMEOUT_SECONDS
    ) -> Flow[tuple[int, int]]:
        limit = (yield from now()) + timeout
        body = commands.finish_body(id_.encode(), commit, int(until * 1000))
        result = yield from self._submit("finish", commands.FINISH, body, group, limit)
        return result.numbers[0], result.numbers[1]

    def held(self, group: int, *, timeout: float = _TIMEOUT_SECONDS) -> Flow[Sequence[PreparedIntent]]:
        until = (yield from now()) + timeout
        query = _read(lambda service: list(service.machine.locks.intents.values()))
        found = yield from self._request("held", group, query, until)
        return [PreparedIntent(group, intent) for intent in found]

    def outcome(self, group: int, id_: str, *, timeout: float = _TIMEOUT_SECONDS) -> Flow[tuple[int, int]]:
        until = (yield from now()) + timeout
        query = _read(lambda service: service.machine.outcome(id_.encode()))
        found: tuple[int, int] = yield from self._request("outcome", group, query, until)
        return found

    def tidy(self, group: int, prefix: str, before: float, *, timeout: float = _TIMEOUT_SECONDS) -> Flow[int]:
        until = (yield from now()) + timeout
        body = commands.tidy_body(prefix.encode(), int(before * 1000))
        result = yield from self._submit("tidy", commands.TIDY, body, group, until)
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

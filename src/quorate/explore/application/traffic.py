"""Watches the requests that a runner's processes send to their servers.

This module distinguishes work from polling, records the work as steps, and injects the fault of an experiment. A
request counts as polling if the idle application has sent it too, and received a response of the same form.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cached_property, partial
from typing import Final, NamedTuple

from quorate.explore.application.events import Event, Operation
from quorate.explore.application.idle import IdleClock
from quorate.explore.application.request_labels import RequestLabels
from quorate.explore.application.sessions import ClientSessions
from quorate.explore.application.workload import OCCURRENCES, Point, Step
from quorate.explore.common.data import ActionResult
from quorate.explore.common.footprints import Catalog, Footprint, has_written_without_commit, stable_name
from quorate.explore.common.language import tr
from quorate.explore.services import footprint_of
from quorate.explore.services.messages import MessageStore, publication
from quorate.explore.stacks.frames import CallSite
from quorate.explore.stacks.sockets import Ports
from quorate.faults import kinds
from quorate.faults.clients import Sender
from quorate.faults.hold_commit import HoldCommit
from quorate.faults.policy import Exchange, Fault, FaultPolicy
from quorate.faults.protocols.sql_request import SqlRequest
from quorate.faults.request import Request, RequestOutcome

_READS_MAX: Final = OCCURRENCES + 1
"""A read that repeats more often than this with no effect in between counts as a poll, even if it was not learned."""

Locate = Callable[[Operation, Ports | None], CallSite | None]
"""See ``Locator.locate``."""


class Injection(NamedTuple):
    """The fault or pause that a proxy must inject into a request."""

    label: str
    """Its name in reports."""
    failure: Callable[[Exchange], Fault] | None = None
    """Creates the fault that makes the request fail. It is None for a pause, which ``Traffic.release`` ends."""
    hold: type[kinds.Hold] = kinds.Hold
    """The kind of the pause."""


PAUSE: Final = Injection("paused")
PAUSE_COMMIT: Final = Injection("paused before its commit")


class Target(NamedTuple):
    """The step at which to inject a fault."""

    step: Step
    injection: Injection
    at_response: bool
    """Whether the fault is injected after the server has executed the request."""


class Signature(NamedTuple):
    """A request and the form of its response."""

    point: Point
    outcome: RequestOutcome


class Sleep(NamedTuple):
    """A silence between two requests. ``app`` is the app that sent the second request."""

    app: str
    seconds: float
    ends_with_poll: bool


@dataclass(eq=False)
class Call:
    """A request of a process, on its way to a server and back."""

    tap: Tap
    request: Request
    point: Point
    footprint: Footprint
    in_request: bool
    can_fault: bool = True
    is_handlers_read: bool = False
    """Whether this read belongs to the open request, even if the app also polls its table."""
    is_empty_poll: bool = False
    connection: Sender | None = None
    label: str = ""
    """See ``Event.request``."""
    replica: str = ""
    """See ``Step.replica``."""

    @cached_property
    def operation(self) -> Operation:
        return Operation(self.point, self.request)

    @property
    def ports(self) -> Ports | None:
        return Ports(*(port for _, port in self.connection.addresses)) if self.connection else None

    def event(self, *, fault: str = "", error: str = "") -> Event:
        request, service = self.request, self.point.service
        text, capture = request.text, request.capture
        return Event(self.tap.name, service, text, fault, self.label, error, capture, operation=self.operation)


@dataclass
class Trace:
    """The record of a run. Times are those of the idle clock."""

    target: Target | None = None
    """The fault that is still to be injected."""
    events: list[Event] = field(default_factory=list)
    steps: list[Step] = field(default_factory=list)
    """The steps of the present task."""
    occurrences: Counter[Point] = field(default_factory=Counter)
    signatures: Counter[Signature] = field(default_factory=Counter)
    """The signatures of all steps of the run."""
    heartbeats: frozenset[Signature] = frozenset()
    """The requests that do not count as work in this run. See ``Profile.heartbeats``."""
    direct: list[Footprint] = field(default_factory=list)
    """The footprints of the current task's requests that are not steps. See ``Workload.direct``."""
    sleeps: list[tuple[Sleep, Point]] = field(default_factory=list)
    """The silences that were followed by an effect, each paired with that effect."""
    silences: list[Sleep] = field(default_factory=list)
    """The silences since the latest effect."""
    hit: Call | None = None
    """The request into which the fault was injected."""
    after_hit: list[Call] = field(default_factory=list)
    """The requests since the fault. They show whether a competitor really ran during the pause."""
    pauses: list[Callable[[], None]] = field(default_factory=list)
    """For each paused request, the function that releases it."""
    during_pause: Counter[Signature] = field(default_factory=Counter)
    """The requests that the paused process has sent meanwhile."""
    defers_background: bool = False
    """Whether all background work is paused, so that jobs pile up."""
    written: set[Footprint] = field(default_factory=set)
    """The footprints of all writes, including those of the actions' own commands."""
    has_background_work: bool = False
    """Whether any task has had a step outside a request."""
    deaths: Counter[str] = field(default_factory=Counter)
    labels: RequestLabels = field(default_factory=RequestLabels)
    locators: Mapping[Tap, Locate] = field(default_factory=dict)
    """For the copies whose statements get source lines in this run, the function that finds them."""
    on_request: Callable[[Call, Exchange], Fault | None] | None = None
    on_response: Callable[[Call, Exchange], Fault | None] | None = None
    """Choose a fault for the other requests of the apps, if an experiment affects more than its target."""


class Traffic:
    """The requests of all processes of a runner."""

    def __init__(self, clock: IdleClock, messages: MessageStore, has_open_request: Callable[[], bool]) -> None:
        self.clock = clock
        self.messages = messages
        self.has_open_request = has_open_request
        self.on_request: Callable[[str, Request], None] = lambda service, request: None
        """Called with each request of an app, before the server sees it."""
        self.changed = asyncio.Event()
        """Set to end the current wait early, when a fault is injected or a recorded request arrives or ends."""
        self.catalog = Catalog()
        self.run = Trace()
        self.pending: dict[Call, float] = {}
        """The arrival time of each request that awaits its response, except for long polls."""
        self.step_count = 0
        """The total number of steps so far, including the steps between runs."""
        self.write_count = 0
        """The number of those steps that have written."""
        self.active_at = 0.0
        self.has_polled = False
        self.background: dict[Signature, list[float]] = {}
        """The polls and heartbeats of the idle application, with the times at which they were seen."""
        self.heartbeats: set[Point] = set()
        """The writes that the apps have repeated by themselves since the learning has ended."""
        self.is_learning = True
        """Whether every request is currently added to ``background``."""
        self.unprompted: set[str] = set()
        """The apps that have touched data while no request was open and no fault had been injected."""
        self.learned_footprints: set[Footprint] = set()
        """The data that the apps have touched outside requests while ``is_learning`` was set."""
        self.ambient: frozenset[Point] = frozenset()
        """The statements that most requests send. Their first occurrences in a task do not count as effects."""
        self.lock_tables: frozenset[str] = frozenset()
        """See ``learn.lock_tables``."""
        self._reads: Counter[Signature] = Counter()
        self._idle_reads: Counter[Point] = Counter()
        self._watch: Callable[[Call], None] | None = None

    @contextmanager
    def watching(self, time: Callable[[], float]) -> Iterator[list[tuple[Call, float]]]:
        """Yield a list that receives every request with its time until the end of the block, including the polls."""
        calls: list[tuple[Call, float]] = []
        self._watch = lambda call: calls.append((call, time()))
        try:
            yield calls
        finally:
            self._watch = None

    def begin_run(self) -> Trace:
        self.release()
        self.run = Trace()
        return self.run

    def begin_task(self, target: Target | None = None) -> None:
        """Count the steps from here, and inject a fault at one of them."""
        run = self.run
        run.target, run.steps, run.direct, run.occurrences = target, [], [], Counter()
        run.sleeps, run.silences = [], []

    def release(self) -> None:
        """Let all paused requests continue."""
        self.run.defers_background = False
        while self.run.pauses:
            self.run.pauses.pop(0)()
        self.pending = dict.fromkeys(self.pending, self.clock.now)
        self.touch()

    def touch(self) -> None:
        """Restart the measurement of silence, because something has happened to which the application may react."""
        self.active_at = self.clock.now
        self._forget_reads()

    def _forget_reads(self) -> None:
        """Reset the counts of repeated reads. After a fault, reads that already count as polls keep their counts."""
        self._reads = Counter({read: n for read, n in self._reads.items() if self.run.hit and n > _READS_MAX})

    def note(self, sender: str, text: str) -> None:
        """Record what has happened to a process."""
        self.run.events.append(Event(sender, "", text))
        self.touch()

    def action_started(self, name: str, entrance: int) -> str:
        """Record the start of an action, whose requests come through the entrance with this index. Return its label."""
        label = self.run.labels.start(entrance)
        self.run.events.append(Event(name, "", tr("starts"), request=label))
        self.touch()
        return label

    def effects_of(self, label: str) -> set[Point]:
        """Return the effects that the action with this label has had."""
        operations = [event.operation for event in self.run.events if event.request == label]
        return {operation.point for operation in operations if operation and operation.is_effect}

    def action_ended(self, result: ActionResult, entrance: int, *, timed_out: bool = False) -> None:
        """Record the end of an action, with its response."""
        if timed_out:
            text = tr("times out")
        elif result.response:
            text = tr("gets status {status}", status=result.status)
        else:
            text = tr("succeeds") if result.succeeded else tr("fails")
        label = self.run.labels.end(entrance)
        self.run.events.append(Event(result.name, "", text, request=label, response=result.response))
        self.touch()

    def is_polled(self, point: Point) -> bool:
        return any(known.point == point for known in self.background)

    def classify_read(self, call: Call) -> None:
        """Give a read the point of a poll if it may be one.

        A poller may change its query once it has a cursor, so all reads of a polled table count as one point. But a
        query that the idle app has not repeated belongs to the open request, if there is one.
        """
        query, any_read = call.point, call.point._replace(variant="")
        if self.is_learning:
            self._idle_reads[query] += not call.in_request
        elif call.in_request and query.variant:
            call.is_handlers_read = self._idle_reads[query] < 2
        if self.is_learning or self.is_polled(any_read):
            call.point = any_read

    def polls(self, app: str) -> dict[Point, list[float]]:
        """Return the times of the requests with which an idle app looks for work."""
        found: dict[Point, list[float]] = {}
        for (point, outcome), times in self.background.items():
            if point.app == app and not outcome.effect and point.operation not in point.traits.upkeep:
                found.setdefault(point, []).extend(times)
        return found

    # ---- The life of a request

    def before(self, call: Call) -> Injection | None:
        """Record a request before the server sees it. Return the fault to inject, or None."""
        run, point = self.run, call.point
        call.label, call.operation.sent_at = self._label(call), len(run.events)
        if self._watch:
            self._watch(call)
        if not call.tap.app:
            run.written.add(Footprint(writes=call.footprint.writes))
        in_flight = sum(other.point == point for other in self.pending)
        if not call.request.blocking:
            self.pending[call] = self.clock.now
        if run.hit:
            run.after_hit.append(call)
        elif call.footprint and not call.in_request and call.tap.app:
            self.unprompted.add(call.tap.app)
            if self.is_learning:
                self.learned_footprints.add(call.footprint)
        if not call.tap.app:
            run.direct.append(call.footprint)
            return None
        self.on_request(point.service, call.request)
        if call.footprint and call.tap in run.locators:
            call.operation.site = run.locators[call.tap](call.operation, call.ports)
        if run.defers_background and call.footprint and (not call.in_request or self._is_poll(call)):
            return PAUSE
        return self._injection(call, run.occurrences[point] + in_flight + 1, at_response=False)

    def after(self, call: Call, outcome: RequestOutcome) -> Injection | None:
        """Record a response before the client sees it. Return the fault to inject, or None."""
        self.abandon(call)
        request, run, point = call.request, self.run, call.point
        call.operation.outcome = outcome
        if not call.tap.app:
            return None
        if not self._is_work(Signature(point, outcome)):
            self.has_polled = call.is_empty_poll = True
            if call.in_request:  # An HTTP handler may send the same read as a polling thread does.
                run.direct.append(call.footprint)
            is_heartbeat = request.write and outcome.effect and bool(call.footprint) and not self.is_learning
            return self._after_heartbeat(call) if is_heartbeat else None
        run.written.add(Footprint(writes=call.footprint.writes))
        is_effect = request.write and outcome.effect and (bool(call.footprint) or point.commits_offsets)
        is_effect |= has_written_without_commit(request, self.catalog)
        is_effect &= point not in self.ambient or run.occurrences[point] > 0
        call.operation.is_effect, call.operation.is_poll = is_effect, self._is_poll(call)
        run.silences.append(Sleep(point.app, self.clock.now - self.active_at, self._is_poll(call)))
        if not self._repeats_during_pause(call, outcome):
            self.active_at = self.clock.now
        if is_effect:
            self._forget_reads()
        if is_effect and not point.commits_offsets:
            run.sleeps += [(silence, point) for silence in run.silences]
            run.silences.clear()
        if not outcome.error:
            for channel, message in request.publications:
                self.messages.add(publication(channel, message))

        if is_effect or (call.footprint and not point.traits.is_repeated_by_client(outcome)):
            run.occurrences[point] += 1
            run.signatures[Signature(point, outcome)] += 1
            self.step_count += 1
            self.write_count += call.request.write
            run.steps.append(self._step(call, is_effect=is_effect))
            run.has_background_work |= not run.steps[-1].in_request
            if injection := self._injection(call, run.occurrences[point], at_response=True):
                return injection
        if (request.write or call.footprint) and (call is not run.hit or outcome.error):
            run.events.append(call.event(error=outcome.error))
        return None

    def _repeats_during_pause(self, call: Call, outcome: RequestOutcome) -> bool:
        """Return whether the paused process has sent this request before, as it does to renew its job's lease."""
        run = self.run
        if not (run.pauses and run.hit and run.hit.tap is call.tap):
            return False
        run.during_pause[Signature(call.point, outcome)] += 1
        return run.during_pause[Signature(call.point, outcome)] > 1

    def _after_heartbeat(self, call: Call) -> Injection | None:
        self.heartbeats.add(call.point)
        is_targeted = self.run.target is not None and self.run.target.step.is_heartbeat
        return self._injection(call, 1, at_response=True) if is_targeted else None

    def abandon(self, call: Call) -> None:
        """Stop waiting for the response to a request."""
        self.pending.pop(call, None)
        call.operation.has_ended = True

    def executed(self, call: Call, *, has_rows: bool) -> bool:
        """Return whether to hold the commit of a transaction whose statements have just been executed.

        A poll that has found no rows is not held, because the experiment targets the poll that finds work.
        """
        if self.run.target is None or (self.run.target.step.is_poll and not has_rows):
            return False
        self._hit(call, PAUSE_COMMIT.label)
        return True

    def _step(self, call: Call, *, is_effect: bool) -> Step:
        is_poll = self._is_poll(call)
        return Step(
            call.point,
            self.run.occurrences[call.point],
            call.footprint,
            is_effect=is_effect,
            is_poll=is_poll,
            is_transaction=_is_transaction(call.request),
            in_request=call.in_request and not is_poll,
            in_session=bool(call.tap.sessions),
            digest=_digest(call.request),
            may_be_lost=call.point.traits.may_lose(call.request, uses_sentinel=call.tap.uses_sentinel()),
            may_take_key=(is_effect or call.point.traits.is_sql) and call.point.traits.may_take_key(call.request),
            messages=call.point.traits.messages(call.request),
            replica=call.replica,
        )

    def _label(self, call: Call) -> str:
        if not call.in_request or self._is_poll(call):
            return ""
        run, tap = self.run, call.tap
        paused = run.hit.label if run.hit and run.pauses else ""
        return run.labels.sender(tap.app, call.connection, is_second_copy=tap.name != tap.app, paused=paused)

    def _is_poll(self, call: Call) -> bool:
        return call.request.blocking or (self.is_polled(call.point) and not call.is_handlers_read)

    def _is_work(self, signature: Signature) -> bool:
        is_known = signature in self.background or signature in self.run.heartbeats
        if self.is_learning:
            self.background.setdefault(signature, []).append(self.clock.now)
        operation, traits = signature.point.operation, signature.point.traits
        if is_known or operation in traits.upkeep:
            return False
        if operation in traits.refreshes and not (signature.outcome.error or self.run.hit):
            return False
        self._reads[signature] += 1
        return signature.outcome.effect or self._reads[signature] <= _READS_MAX

    def _injection(self, call: Call, occurrence: int, *, at_response: bool) -> Injection | None:
        target = self.run.target
        if target is None or not call.can_fault or target.at_response != at_response:
            return None
        if call.point != target.step.point or occurrence < target.step.occurrence:
            return None
        if target.injection is PAUSE_COMMIT:
            return PAUSE_COMMIT if _is_transaction(call.request) else None
        self._hit(call, "response paused" if at_response and target.injection is PAUSE else target.injection.label)
        return target.injection

    def _hit(self, call: Call, label: str) -> None:
        self.run.hit, self.run.target = call, None
        self.run.events.append(call.event(fault=label))
        self.changed.set()
        self.touch()


def _without_new_locks(point: Point, footprint: Footprint, lock_tables: frozenset[str]) -> tuple[Point, Footprint]:
    """Describe a SQL request as if the rows of the lock tables had existed already."""
    others = [name for name in point.resources.split(",") if stable_name(name).lower() not in lock_tables]
    if point.operation == "COMMIT" and others:
        return point._replace(resources=",".join(others)), footprint
    return point, Footprint() if point.operation == "INSERT" and not others else footprint


def _digest(request: Request) -> int | None:
    if not isinstance(request, SqlRequest):
        return None
    # Ignore the rows that an INSERT returns, because they have a new id in each run.
    return hash(request.outcome) if request.operation == "INSERT" else request.digest


def _is_transaction(request: Request) -> bool:
    return isinstance(request, SqlRequest) and request.is_transaction


class Tap(FaultPolicy):
    """The fault policy of one process's proxy. It reports each request to ``Traffic``, and injects the chosen fault.

    Args:
        traffic: The traffic of the whole runner.
        app: The app of which the process is a copy. It is empty for the actions' commands, which are only watched.
        name: The name of the copy in reports.
        is_web_app: Whether the process handles the actions' requests.
    """

    keeps_values = True

    def __init__(self, traffic: Traffic, app: str = "", name: str = "", *, is_web_app: bool = False) -> None:
        self.traffic = traffic
        self.app = app
        self.name = self.only_client = name
        self.services: set[str] = set()
        """The services that the process has ever used."""
        self.is_consumer = False
        """Whether the process has ever joined a Kafka group."""
        self.is_subscriber = False
        """Whether the process has ever asked a server to wake it when there is work."""
        self.sent: set[Point] = set()
        """The kinds of requests that the process has sent since it started."""
        self.long_polls: set[Point] = set()
        self.committed_at = -1.0
        """The time of its latest OffsetCommit."""
        self.sent_at = 0.0
        """The time of its latest request."""
        self.sessions = ClientSessions()
        self.may_hold_lock = False
        """Whether the process has asked for a named lock of a SQL session since it last released one."""
        self.is_stopped = False
        self.uses_sentinel: Callable[[], bool] = lambda: False
        self.replica_of: Callable[[Sender], str] = lambda _: ""
        """Returns the item of the scenario's ``replicas`` to which a connection leads."""
        self.replica_polls: set[tuple[str, Footprint]] = set()
        """See ``AppTraits.replica_polls``."""
        self._is_web_app = is_web_app
        self._calls: dict[Exchange, Call] = {}
        self._held_commits: dict[Exchange, HoldCommit] = {}

    @property
    def has_joined(self) -> bool:
        """Whether a Kafka consumer has got partitions since ``sent`` was cleared."""
        return any(point.operation in point.traits.offset_fetches for point in self.sent)

    def call(self, service: str, request: Request) -> Call:
        """Describe a request that the process sends now."""
        point, footprint = Point.of(self.app, service, request), footprint_of(service, request, self.traffic.catalog)
        if self.traffic.lock_tables and point.traits.is_sql:
            point, footprint = _without_new_locks(point, footprint, self.traffic.lock_tables)
        in_request = self._is_web_app and self.traffic.has_open_request()
        call = Call(self, request, point, footprint, in_request)
        if not footprint.writes:
            self.traffic.classify_read(call)
        point = call.point
        self.services.add(service)
        self.sent.add(point)
        self.sent_at = self.traffic.clock.now
        if request.blocking:
            self.long_polls.add(point)
        functions = {function.lower() for function in request.names.get("function", ())}
        self.may_hold_lock &= functions.isdisjoint(point.traits.session_unlocks)
        self.may_hold_lock |= not functions.isdisjoint(point.traits.session_locks)
        self.is_consumer |= point.operation in point.traits.group_joins
        self.is_subscriber |= not in_request and (request.blocking or point.operation in point.traits.subscriptions)
        return call

    def arrived(self, exchange: Exchange) -> Fault | None:
        call = self._calls[exchange] = self.call(exchange.service, exchange.request)
        call.can_fault, call.connection = exchange.can_fault, exchange.sender
        call.point.traits.observe(call.request)
        call.replica = self.replica_of(exchange.sender)
        if call.replica and not call.in_request and self.traffic.is_polled(call.point):
            self.replica_polls.add((call.replica, call.footprint))
        fault, choose = self._fault(self.traffic.before(call), exchange), self.traffic.run.on_request
        return fault or (choose(call, exchange) if choose and self.app and call.can_fault else None)

    def responded(self, exchange: Exchange, outcome: RequestOutcome) -> Fault | None:
        self.sessions.note(exchange)
        call = self._calls.pop(exchange)
        if call.point.commits_offsets:
            self.committed_at = self.traffic.clock.now
        call.can_fault = exchange.can_fault
        fault = self._fault(self.traffic.after(call, outcome), exchange)
        if not fault and self.traffic.run.on_response and self.app and call.can_fault:
            fault = self.traffic.run.on_response(call, exchange)
        return self._held_commits.pop(exchange, None) or fault

    def abandoned(self, exchange: Exchange) -> None:
        self._held_commits.pop(exchange, None)
        self.traffic.abandon(self._calls.pop(exchange))

    def was_killed(self, sender: Sender) -> bool:
        return self.is_stopped

    def _fault(self, injection: Injection | None, exchange: Exchange) -> Fault | None:
        if injection is None:
            return None
        if injection.failure:
            return injection.failure(exchange)
        if injection is PAUSE_COMMIT:
            self._held_commits[exchange] = HoldCommit(partial(self._executed, exchange))
            return self._held_commits[exchange]
        hold = injection.hold()
        self.traffic.run.pauses.append(hold.release)
        return hold

    def _executed(self, exchange: Exchange, has_rows: bool) -> None:
        hold = self._held_commits[exchange]
        if self.traffic.executed(self._calls[exchange], has_rows=has_rows):
            self.traffic.run.pauses.append(hold.release)
        else:
            hold.release()

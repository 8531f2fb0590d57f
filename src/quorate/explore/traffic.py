"""Watches the requests of a job's processes: tells work from polling, records it, and injects a run's one fault."""

from collections import Counter
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from quorate.explore.findings import Event
from quorate.explore.groups import Groups
from quorate.explore.plan import Experiment, Kind, Point, Step
from quorate.explore.rest import IdleClock
from quorate.explore.stores.messages import MessageStore
from quorate.faults import kinds
from quorate.faults.clients import Sender
from quorate.faults.policy import Exchange, Fault, FaultPolicy
from quorate.faults.request import RequestOutcome

_READS_MAX: Final = 3
"""A read that is repeated more often with no effect in between is a poll, even if the idle application sent none."""
_JOINS: Final = ("JoinGroup", "SyncGroup")
_PREPARATIONS: Final = ("InitProducerId", "AddPartitionsToTxn", "AddOffsetsToTxn", "CreateTopics")
"""Writes to Kafka that change none of the application's data."""
_UPKEEP: Final = ("Heartbeat", "ConsumerGroupHeartbeat", "ping", "PING")


class Signature(NamedTuple):
    """A request and the form of its response."""

    point: Point
    outcome: RequestOutcome


@dataclass
class Run:
    """The events since the data was restored. Times are those of the idle clock."""

    experiment: Experiment | None = None
    events: list[Event] = field(default_factory=list)
    steps: list[Step] = field(default_factory=list)
    occurrences: Counter[Point] = field(default_factory=Counter)
    pauses: dict[str, float] = field(default_factory=dict)
    """By process, the longest silence that it has ended, and after which the application still had an effect."""
    silences: list[tuple[str, float]] = field(default_factory=list)
    """The silences since the latest effect, each with the process that ended it."""
    fired: Exchange | None = None
    """The request that has got the fault."""
    hold: kinds.Hold | None = None
    """The fault, while it is holding a request or a response."""
    deaths: Counter[str] = field(default_factory=Counter)

    def note_pauses(self) -> None:
        """Note that the latest silences were amid the work, and not after it."""
        for process, silence in self.silences:
            self.pauses[process] = max(self.pauses.get(process, 0.0), silence)
        self.silences.clear()


class Traffic:
    """The requests of all processes of a job."""

    def __init__(self, clock: IdleClock, messages: MessageStore) -> None:
        self.clock = clock
        self.run = Run()
        self.pending: dict[Exchange, float] = {}
        """The arrival of each request that a server should answer at once."""
        self.active_at = 0.0
        self.has_polled = False
        self.background: dict[Signature, list[float]] = {}
        """The polls and heartbeats of the idle application, with the times at which they were seen."""
        self.is_learning = True
        """Whether every request joins the background."""
        self._messages = messages
        self._reads: Counter[Signature] = Counter()

    def begin(self, experiment: Experiment | None) -> Run:
        self.run = Run(experiment)
        self.touch()
        return self.run

    def touch(self) -> None:
        """Note that something has happened to which the application may react."""
        self.active_at = self.clock.now
        self._reads.clear()

    def note(self, sender: str, text: str) -> None:
        """Record what has happened to a process or an action."""
        self.run.events.append(Event(sender, "", text))
        self.run.silences.clear()
        self.touch()

    def polls(self, process: str) -> dict[Point, list[float]]:
        """Return the times of the requests with which an idle process looks for work."""
        found: dict[Point, list[float]] = {}
        for (point, outcome), times in self.background.items():
            if point.process == process and not outcome.effect and point.operation not in _UPKEEP:
                found.setdefault(point, []).extend(times)
        return found

    def before(self, point: Point, exchange: Exchange) -> Fault | None:
        request = exchange.request
        if not request.blocking or request.operation in _JOINS:
            self.pending[exchange] = self.clock.now
        if request.write or request.race_point:
            return self._fault(point, self.run.occurrences[point] + 1, exchange, at_response=False)
        return None

    def after(self, sender: str, point: Point, exchange: Exchange, outcome: RequestOutcome) -> Fault | None:
        self.pending.pop(exchange, None)
        if not self._is_work(Signature(point, outcome)):
            self.has_polled = True
            return None
        request, run = exchange.request, self.run
        is_effect = request.write and outcome.effect and request.operation not in _PREPARATIONS
        run.silences.append((point.process, self.clock.now - self.active_at))
        self.active_at = self.clock.now
        if is_effect:
            self._reads.clear()
            if request.operation != "OffsetCommit":  # Clients commit on a timer, long after the work.
                run.note_pauses()
        if not outcome.error:
            for publication in request.publications:
                self._messages.add_publication(*publication)

        if is_effect or (request.race_point and not outcome.error):
            run.occurrences[point] += 1
            is_poll = request.blocking or any(known.point == point for known in self.background)
            run.steps.append(Step(point, run.occurrences[point], is_effect, is_poll))
            if fault := self._fault(point, run.occurrences[point], exchange, at_response=True):
                return fault
        is_notable = request.write or (point.service != "kafka" and point.resources)
        if is_notable and (exchange is not run.fired or outcome.error):
            text = f"{request.text}: {outcome.error}" if outcome.error else request.text
            run.events.append(Event(sender, point.service, text))
        return None

    def _is_work(self, signature: Signature) -> bool:
        is_known = signature in self.background
        if self.is_learning:
            self.background.setdefault(signature, []).append(self.clock.now)
        if is_known or signature.point.operation in _UPKEEP:
            return False
        if signature.point.operation == "Metadata" and not (signature.outcome.error or self.run.fired):
            return False  # Kafka's clients refresh it on a timer. After an error, it shows that they are retrying.
        self._reads[signature] += 1
        return signature.outcome.effect or self._reads[signature] <= _READS_MAX

    def _fault(self, point: Point, occurrence: int, exchange: Exchange, *, at_response: bool) -> Fault | None:
        run, experiment = self.run, self.run.experiment
        if experiment is None or run.fired or not exchange.can_fault or experiment.at_response != at_response:
            return None
        if point != experiment.step.point or occurrence < experiment.step.occurrence:
            return None
        fault: Fault
        if experiment.kind is Kind.LOST_RESPONSE:
            fault, label = kinds.DropResponse(), "response lost"
        elif experiment.kind is Kind.ERROR:
            fault, label = kinds.failure_for(exchange), "refused"
        else:
            fault = run.hold = kinds.Hold()
            label = "response held" if at_response else "held"
        run.fired = exchange
        run.events.append(Event(point.process, point.service, exchange.request.text, label))
        self.touch()
        return fault


class Tap(FaultPolicy):
    """The policy of one process's proxy. A second copy of a process has its own ``name``, but the same points."""

    def __init__(self, traffic: Traffic, process: str, name: str) -> None:
        self.name = name
        self.services: set[str] = set()
        """The services that the process has ever used."""
        self.is_consumer = False
        """Whether it has ever joined a Kafka group."""
        self.sent: set[Point] = set()
        """The points that it has reached since its start."""
        self.long_polls: set[Point] = set()
        self.committed_at = -1.0
        """The time of its latest OffsetCommit."""
        self.groups = Groups()
        self.is_stopped = True
        self._traffic = traffic
        self._process = process

    def _point(self, exchange: Exchange) -> Point:
        # A client sends a script's text once per connection or server, and then its hash. Both are the same step.
        operation = exchange.request.operation.replace("EVALSHA", "EVAL")
        return Point.of(self._process, exchange.service, operation, exchange.request.names)

    def arrived(self, exchange: Exchange) -> Fault | None:
        point = self._point(exchange)
        self.services.add(point.service)
        self.sent.add(point)
        if exchange.request.blocking:
            self.long_polls.add(point)
        if point.operation in ("JoinGroup", "ConsumerGroupHeartbeat"):
            self.is_consumer = True
        return self._traffic.before(point, exchange)

    def responded(self, exchange: Exchange, outcome: RequestOutcome) -> Fault | None:
        if exchange.service == "kafka":
            self.groups.note(exchange.request)
        if exchange.request.operation == "OffsetCommit":
            self.committed_at = self._traffic.clock.now
        return self._traffic.after(self.name, self._point(exchange), exchange, outcome)

    def was_killed(self, sender: Sender) -> bool:
        return self.is_stopped

    def abandoned(self, exchange: Exchange) -> None:
        self._traffic.pending.pop(exchange, None)

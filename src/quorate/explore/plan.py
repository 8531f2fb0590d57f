"""Chooses the experiments, from the requests that the fault-free runs have sent. This module does no I/O.

A race pauses one request, and lets a competitor run meanwhile. One such preemption exposes most concurrency bugs
(Musuvathi and Qadeer, "Iterative Context Bounding", 2007). A pause is planned only where it can change the result: the
competitor must conflict both with something before the pause and with something after it.
"""

import hashlib
from collections.abc import Iterator, Mapping, Sequence
from enum import Enum
from typing import Final, NamedTuple

from quorate.explore.footprints import Footprint, stable_name, union
from quorate.faults.protocols.sql_request import SqlRequest
from quorate.faults.request import Request

OCCURRENCES: Final = 3
"""If a loop repeats a request, faults are injected into only this many of its first occurrences."""
_LITERAL_SELECTORS: Final = ("table", "script", "command", "topic")
_INCIDENTAL_SELECTORS: Final = ("client", "partition", "host")


class ExperimentKind(Enum):
    """The kinds of experiments, in the order in which they are tried.

    Races come first because they find the most bugs. Kills come last because restarts are slow.
    """

    PAUSE = "pause"
    PAUSE_RESPONSE = "paused response"
    PAUSE_COMMIT = "pause before the commit"
    LOST_RESPONSE = "lost response"
    ERROR = "refusal"
    EXPIRY = "session expiry"
    KILL_BEFORE = "kill before the request"
    KILL_AFTER = "kill after the request"
    SIGTERM = "SIGTERM"

    @property
    def is_race(self) -> bool:
        """Whether the experiment only pauses a request, without making anything fail."""
        return self in (ExperimentKind.PAUSE, ExperimentKind.PAUSE_RESPONSE, ExperimentKind.PAUSE_COMMIT)


class Later(NamedTuple):
    """A restart of the apps, during which time passes."""

    seconds: int = 0
    speed: int = 1
    """The factor by which the clocks of the new processes run faster."""
    wait: float = 0.0
    """The seconds that the new processes may sleep before they begin to work."""
    until: frozenset["Point"] = frozenset()
    """The effects to wait for. Once all of them have occurred, the wait ends early."""

    def __str__(self) -> str:
        return f"{self.seconds / 3600:.3g} hours later" if self.seconds else "a restart"


Task = str | Later
"""The name of an action, or the passing of time."""
Schedule = tuple[Task, ...]
"""Tasks that run one after another, after the seed has been restored."""


class Point(NamedTuple):
    """A kind of request that an app sends, identified in a way that is the same in every run."""

    app: str
    service: str
    operation: str
    resources: str
    variant: str = ""
    """The keywords and identifiers in the SQL statement. They distinguish different queries on the same table."""

    @classmethod
    def of(cls, app: str, service: str, request: Request) -> "Point":
        resources = []
        for selector, values in request.names.items():
            if values and selector not in _INCIDENTAL_SELECTORS:
                names = {name if selector in _LITERAL_SELECTORS else stable_name(name) for name in values}
                resources.append(",".join(sorted(names)))
        statements = request.statements if isinstance(request, SqlRequest) else ()
        variant = {stable_name(name) for statement in statements if statement.tables for name in statement.names}
        # A client sends a script's text once per connection or server, and then its hash. Both are the same step.
        operation = request.operation.replace("EVALSHA", "EVAL")
        return cls(app, service, operation, " ".join(resources), " ".join(sorted(variant)))

    def __str__(self) -> str:
        return f"{self.app}: {self.service} {self.operation} {self.resources}".strip()


class Step(NamedTuple):
    """One occurrence of a point during a task."""

    point: Point
    occurrence: int
    footprint: Footprint
    is_effect: bool = False
    """Whether the request made a change visible to other clients."""
    is_poll: bool = False
    """Whether the request looks for work. Only its response shows whether it has found any."""
    is_transaction: bool = False
    """Whether the request is a whole SQL transaction, such as a write in autocommit mode."""
    in_request: bool = True
    """Whether a web app sent the request while an action was waiting for an HTTP response."""
    in_session: bool = False
    """Whether the sender had a ZooKeeper or Consul session, or was a member of a Kafka group."""
    digest: int | None = None
    """For a SQL request, a checksum of its result."""


class Workload(NamedTuple):
    """The steps of the last task of a schedule."""

    schedule: Schedule
    steps: Sequence[Step]
    direct: Footprint = Footprint()
    """The data that the task touches outside its steps.

    This covers requests from the action's own command, such as psql, and reads that look like polls.
    """
    irregular: frozenset[Point] = frozenset()
    """The effects that occurred in only one of the two recordings. They are left out of ``steps``."""

    @property
    def footprint(self) -> Footprint:
        return union([self.direct, *(step.footprint for step in self.steps)])


class AppTraits(NamedTuple):
    """The properties of an app that decide which experiments make sense for it."""

    is_web_app: bool = True
    has_second_copy: bool = True
    works_in_background: bool = False
    handles_sigterm: bool = False


class Experiment(NamedTuple):
    """A schedule with one fault or one pause in its last task."""

    schedule: Schedule
    kind: ExperimentKind
    step: Step
    competitor: str = ""
    """The action that runs during the pause."""
    second_copies: tuple[str, ...] = ()
    """The apps whose second copies run during the pause."""
    contested: Footprint = Footprint()
    """The footprint of the paused task. The race counts as tested only if the competitor conflicts with it."""

    @property
    def id(self) -> str:
        """The argument of ``--replay``."""
        identity = [*map(str, self.schedule), self.kind.name, *self.step.point, self.step.occurrence, self.competitor]
        return hashlib.sha256(repr(identity).encode()).hexdigest()[:8]

    @property
    def at_response(self) -> bool:
        """Whether the fault is injected after the server has executed the request."""
        if self.kind is ExperimentKind.PAUSE_COMMIT:
            return False
        return self.step.is_poll or self.kind in (
            ExperimentKind.PAUSE_RESPONSE,
            ExperimentKind.LOST_RESPONSE,
            ExperimentKind.KILL_AFTER,
        )

    @property
    def serial_schedules(self) -> list[Schedule]:
        """The schedules of the fault-free runs with which the experiment is compared.

        They cover both orders of the last task and the competitor. Because an action may fail, they also cover the runs
        in which either action, or both, are left out.
        """
        *earlier, task = self.schedule
        endings: list[Schedule] = [(task,)]
        if isinstance(task, str):
            endings.append(())
        if self.competitor:
            endings += [(*ending, self.competitor) for ending in endings] + [(self.competitor, task)]
        return list(dict.fromkeys((*earlier, *ending) for ending in endings))


def experiments(workloads: Sequence[Workload], apps: Mapping[str, AppTraits], *, races: bool) -> list[Experiment]:
    """Return the experiments in the order in which to try them."""
    actions = [workload for workload in workloads if isinstance(workload.schedule[-1], str)]
    planned: list[Experiment] = []
    for workload in workloads:
        planned += _failures(workload, apps, races=races)
        if races:
            planned += _races_with_own_work(workload, apps)
            for competitor in actions:
                planned += _races_with_action(workload, competitor, apps)
    return sorted((experiment for experiment in planned if experiment.step.occurrence <= OCCURRENCES), key=priority)


def races_between(first: Workload, second: Workload, apps: Mapping[str, AppTraits]) -> list[Experiment]:
    """Return the races in which one of two actions is paused, and the other runs meanwhile."""
    races = dict.fromkeys([*_races_with_action(first, second, apps), *_races_with_action(second, first, apps)])
    return [race for race in races if race.step.occurrence <= OCCURRENCES]


def priority(experiment: Experiment) -> tuple[int, bool, int, bool]:
    """Return the key by which experiments are sorted."""
    rank = 0 if experiment.kind.is_race else list(ExperimentKind).index(experiment.kind)
    needs_restarts = isinstance(experiment.schedule[-1], Later)
    # A race between two different actions is easier to understand than a race of an action with itself. It runs first,
    # so that the report shows it.
    return rank, needs_restarts, experiment.step.occurrence, experiment.competitor in experiment.schedule


def _failures(workload: Workload, apps: Mapping[str, AppTraits], *, races: bool) -> Iterator[Experiment]:
    effects = [step for step in workload.steps if step.is_effect]
    last_effects = {step.point.app: step for step in effects}
    for step in effects:
        app = apps[step.point.app]
        kinds = [ExperimentKind.LOST_RESPONSE, ExperimentKind.KILL_AFTER]
        if not step.is_poll:
            kinds += [ExperimentKind.ERROR, ExperimentKind.KILL_BEFORE]
        # On SIGTERM, a web app either finishes its open requests or drops them. One experiment at the last effect is
        # enough to show which.
        if app.handles_sigterm and (not step.in_request or step is last_effects[step.point.app]):
            kinds.append(ExperimentKind.SIGTERM)
        yield from (Experiment(workload.schedule, kind, step) for kind in kinds)
        if step.in_session:
            # Another process takes over the lock or the partition, while the paused one still trusts its session.
            copies = (step.point.app,) if races and app.has_second_copy else ()
            competitor = str(workload.schedule[-1]) if copies and step.in_request else ""
            yield Experiment(workload.schedule, ExperimentKind.EXPIRY, step, competitor, copies, workload.footprint)


def _races_with_action(workload: Workload, competitor: Workload, apps: Mapping[str, AppTraits]) -> Iterator[Experiment]:
    used = list(dict.fromkeys(step.point.app for step in competitor.steps))
    for name, app in apps.items():
        # A worker with only one copy handles the competitor's background jobs after the paused one, so they cannot
        # race.
        is_only_worker = not app.is_web_app and not app.has_second_copy
        concurrent = [step for step in competitor.steps if not (is_only_worker and step.point.app == name)]
        footprint = competitor._replace(steps=concurrent).footprint
        for kind, step in _pauses(workload, name, footprint, shares_process=app.is_web_app and not app.has_second_copy):
            occupied = [other for other in used if other == name or (step.in_request and apps[other].is_web_app)]
            copies = tuple(other for other in occupied if apps[other].has_second_copy)
            yield Experiment(workload.schedule, kind, step, str(competitor.schedule[-1]), copies, workload.footprint)


def _races_with_own_work(workload: Workload, apps: Mapping[str, AppTraits]) -> Iterator[Experiment]:
    """Yield the races that need no second action.

    Either two workers take the same background job, or a background job overtakes the request that created it.
    """
    for name, app in apps.items():
        own = [step for step in workload.steps if step.point.app == name]
        pauses: dict[tuple[ExperimentKind, Step], tuple[str, ...]] = {}
        for index, step in enumerate(own[1:], 1):
            following = workload.steps[workload.steps.index(own[0]) :]
            background = [other for other in following if not other.in_request]
            concurrent = [other for other in background if other.point.app != name or step.in_request]
            may_have_started = any(other.is_effect for other in own[:index]) or not own[-1].in_request
            conflicts = any(step.footprint.conflicts_with(other.footprint) for other in concurrent)
            if may_have_started and conflicts and not step.is_poll:
                pauses[ExperimentKind.PAUSE, step] = ()
        is_timer = isinstance(workload.schedule[-1], Later)
        if (app.works_in_background or is_timer) and app.has_second_copy:
            job_steps = [step for step in own if not step.in_request]
            footprint = union(step.footprint for step in job_steps)
            pauses |= dict.fromkeys(_pauses(workload._replace(steps=job_steps), name, footprint), (name,))
        for (kind, step), copies in pauses.items():
            yield Experiment(workload.schedule, kind, step, second_copies=copies)


def _pauses(
    workload: Workload, app: str, competitor: Footprint, *, shares_process: bool = False
) -> Iterator[tuple[ExperimentKind, Step]]:
    """Yield one pause for each gap between an app's requests in which a competitor can change the result."""
    has_conflicted = workload.direct.conflicts_with(competitor)
    previous: Step | None = None
    for step in workload.steps:
        conflicts = step.footprint.conflicts_with(competitor)
        if step.point.app == app:
            # Also pause after a conflicting write. A competitor that sees the write may run code that no recording
            # covers.
            follows_write = bool(previous and previous.is_effect and previous.footprint.conflicts_with(competitor))
            # Requests of one process may share a connection, on which the competitor would wait behind the paused one.
            may_block = shares_process and step.point.service not in ("postgres", "mysql", "http", "smtp")
            if has_conflicted and (conflicts or follows_write):
                if previous and (step.is_poll or may_block):
                    yield ExperimentKind.PAUSE_RESPONSE, previous
                elif not step.is_poll:
                    yield ExperimentKind.PAUSE, step
            if conflicts and step.is_effect and step.is_transaction:
                yield ExperimentKind.PAUSE_COMMIT, step
            previous = step
        has_conflicted |= conflicts

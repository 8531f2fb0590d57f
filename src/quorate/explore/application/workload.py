"""The requests that an application sends during a task, in the form from which experiments are planned."""

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from quorate.explore.common.footprints import Footprint, stable_name, union
from quorate.explore.common.language import tr
from quorate.explore.services import traits_of
from quorate.explore.services.traits import SentRecord, ServiceTraits
from quorate.faults.protocols.sql_request import SqlRequest
from quorate.faults.request import Request

OCCURRENCES: Final = 3
"""If a loop repeats a request, faults are injected into only this many of its first occurrences."""
_LITERAL_SELECTORS: Final = ("table", "script", "command", "topic")
_INCIDENTAL_SELECTORS: Final = ("client", "partition", "host")
_ROW_CLAUSES: Final = frozenset(["select", "table", "update", "delete", "merge"])


class Later(NamedTuple):
    """The passing of time. The apps are restarted if that can matter, and always if the clock does not move."""

    seconds: int = 0
    speed: int = 1
    """The factor by which the clocks of the new processes run faster."""
    wait: float = 0.0
    """The seconds that the new processes may sleep before they begin to work."""
    until: frozenset[Point] = frozenset()
    """The effects to wait for. Once all of them have occurred, the wait ends early."""
    is_punctual: bool = False
    """Whether the clock runs up to the stored time that is about ``seconds`` away, instead of jumping past it."""

    @property
    def moves_clock(self) -> bool:
        return bool(self.seconds) or self.speed > 1

    def __str__(self) -> str:
        if 0 < self.seconds < 120:
            return tr("{count} seconds later", count=self.seconds)
        if 0 < self.seconds < 3600:
            return tr("{count} minutes later", count=self.seconds // 60)
        return tr("{count:.3g} hours later", count=self.seconds / 3600) if self.seconds else tr("a restart")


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
    def of(cls, app: str, service: str, request: Request) -> Point:
        resources = []
        for selector, values in request.names.items():
            if values and selector not in _INCIDENTAL_SELECTORS:
                names = {name if selector in _LITERAL_SELECTORS else stable_name(name) for name in values}
                resources.append(",".join(sorted(names)))
        statements = request.statements if isinstance(request, SqlRequest) else ()
        variant = {stable_name(name) for statement in statements if statement.tables for name in statement.names}
        operation = traits_of(service).stable_operation(request.operation)
        return cls(app, service, operation, " ".join(resources), " ".join(sorted(variant)))

    def __str__(self) -> str:
        return f"{self.app}: {self.service} {self.operation} {self.resources}".strip()

    @property
    def names(self) -> set[str]:
        """The tables, keys, topics and paths that the request names, in lower case."""
        return {stable_name(name).lower() for name in re.split("[ ,]", self.resources) if name}

    @property
    def traits(self) -> ServiceTraits:
        return traits_of(self.service)

    @property
    def commits_offsets(self) -> bool:
        """Whether this is a Kafka consumer's offset commit, which clients send on a timer, long after the work."""
        return self.operation in self.traits.offset_commits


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
    is_heartbeat: bool = False
    """Whether the idle app repeats this write, so that it is no part of the task."""
    may_be_lost: bool = False
    """Whether a failover can lose the write after its acknowledgement."""
    may_take_key: bool = False
    """See ``ServiceTraits.may_take_key``."""
    messages: tuple[SentRecord, ...] = ()
    """The Kafka records that the request sends."""
    replica: str = ""
    """The item of the scenario's ``replicas`` to which the request went."""

    @property
    def reads_rows(self) -> bool:
        """Whether the SQL statement has a clause that uses existing rows, as all have but a plain INSERT."""
        return not _ROW_CLAUSES.isdisjoint(self.point.variant.split())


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
    heartbeats: Sequence[Step] = ()
    """The periodic writes of apps that work for this task, which shows whether they survive the failure of one."""

    @property
    def is_timer(self) -> bool:
        """Whether the task is the passing of time, and not an action."""
        return isinstance(self.schedule[-1], Later)

    @property
    def is_punctual(self) -> bool:
        task = self.schedule[-1]
        return isinstance(task, Later) and task.is_punctual

    @property
    def effects(self) -> list[Step]:
        return [step for step in self.steps if step.is_effect]

    @property
    def footprint(self) -> Footprint:
        return union([self.direct, *(step.footprint for step in self.steps)])


class AppTraits(NamedTuple):
    """The properties of an app that decide which experiments make sense for it."""

    is_web_app: bool = True
    has_second_copy: bool = True
    works_in_background: bool = False
    handles_sigterm: bool = False
    replica_polls: frozenset[tuple[str, Footprint]] = frozenset()
    """The replicas that it reads outside requests, each with the data."""


def effects_of(steps: Iterable[Step]) -> Counter[Point]:
    """Count the effects among some steps, except for offset commits."""
    return Counter(step.point for step in steps if step.is_effect and not step.point.commits_offsets)

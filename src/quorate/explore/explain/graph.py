"""The graph of a run: its reads and writes in the order of their execution, and the dependencies between them.

Prior art: Kingsbury and Alvaro, "Elle" (2020), and Warszawski and Bailis, "ACIDRain" (2017). Unlike Elle, the search
does not choose the values that are written. So two statements count as conflicting if they name the same table or key,
unless their conditions or their results show that they use different rows.
"""

import math
import re
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from enum import Flag, auto
from functools import cached_property
from itertools import product
from typing import Final, NamedTuple

from quorate.explore.application.events import Event, Operation
from quorate.explore.application.workload import Point, Step
from quorate.explore.common.data import ChangeKind, EntryKind
from quorate.explore.explain.findings import ExperimentOutcome
from quorate.explore.judge.noise import is_named
from quorate.explore.services.sql_text import result_rows, split_values
from quorate.faults.adapter import MALFORMED
from quorate.faults.protocols.sql import Statement
from quorate.faults.protocols.sql_request import SqlRequest

_NOT_EXECUTED: Final = ("paused", "refused")
_DATA_SELECTORS: Final = ("key", "path", "topic")
_WHERE: Final = re.compile(r"\bWHERE\b", re.IGNORECASE)
_SUBQUERY: Final = re.compile(r"(?:NOT )?(?:EXISTS ?)?\( ?SELECT\b(?:[^()]|\([^()]*\))*\)", re.IGNORECASE)
_EQUALITY: Final = re.compile(r"(\w+) ?(?:=|IN ?\() ?\$(\d+)(?![\d,])", re.IGNORECASE)
_GUARDED: Final = re.compile(r"\b(\w+) ?= ?\(?(?:\w+\.)?\1 ?[-+].*\bWHERE\b.*\b\1\b", re.IGNORECASE)


class Access:
    """One operation of a history.

    Attributes:
        at: The index of its event.
        actor: The letter of its action, or else the name of its process.
        visible_at: The index of the event from which others can see its change. It is infinite if they never can.
        ended_at: The index of the event at which its change is committed or refused.
        error: The server's error for it, or for its commit.
        reads: The keys that it reads. For SQL, these are all names in its query, which include the tables.
        writes: The tables or keys that it tries to change.
        result: A checksum of the rows that a query has returned.
    """

    def __init__(self, at: int, event: Event, operation: Operation, *, is_executed: bool) -> None:
        self.at, self.operation = at, operation
        self.actor, self.is_background = event.request or event.sender, not event.request
        self.point, self.service, request = operation.point, operation.point.service, operation.request
        self.is_effect = is_executed and operation.is_effect
        self.error = operation.outcome.error if is_executed and operation.outcome else ""
        self.visible_at, self.ended_at = at if self.is_effect else math.inf, at
        self.is_sql = isinstance(request, SqlRequest)
        self._executions = request.capture.executions if request.capture and self.is_sql else ()
        if isinstance(request, SqlRequest):
            changes = [statement for statement in request.statements if statement.writes]
            queries = [one for one in request.statements if one.tables and (not one.writes or _has_query(one))]
            self.command = changes[0].command if changes else request.operation
            self.result = request.digest
            self.reads = {name.lower() for statement in queries for name in statement.names}
            self.writes = {table.lower() for statement in changes for table in statement.tables}
            has_rows = not all(execution.tag.rpartition(b" ")[2] == b"0" for execution in self._executions[-1:])
            self.has_changed = is_executed and not self.error and (has_rows or self.is_effect or not self._executions)
        else:
            names = {name for selector in _DATA_SELECTORS for name in request.names.get(selector, ())}
            self.command, self.result = request.operation, None
            self.reads, self.writes = (set(), names) if request.write else (names, set())
            self.has_changed = self.is_effect
        self.is_bare_commit = self.is_sql and request.write and not self.writes

    @cached_property
    def is_guarded(self) -> bool:
        """Whether this write has passed its own check, as in ``SET n = n - 1 WHERE n >= 1``, and so needs no read."""
        return self.has_changed and any(_GUARDED.search(text) for text, _ in self._parsed)

    def can_see(self, write: Access) -> bool:
        """Return whether a write may change the result of this read."""
        # The condition of a write does not limit the rows that its subquery reads.
        may_read_rows = self.service == write.service if self.writes else self._may_share_rows(write)
        return not self.reads.isdisjoint(write.writes) and may_read_rows

    def names_row_of(self, write: Access) -> bool:
        """Return whether this query names or has returned the row of a write, as opposed to only its table."""
        for table in self.reads & write.writes:
            for row in (self._conditions, *self._rows):
                found = {name.removeprefix(f"{table}_"): value for name, value in row.items()}  # SQLAlchemy's labels
                if write._conditions and write._conditions.items() <= found.items():
                    return True
        return False

    def has_missed_row_of(self, deletion: Access) -> bool:
        """Return whether this statement has asked for the values that identify a deleted row, and has found nothing."""
        has_asked = {*deletion._conditions.values()} <= {value for _, values in self._parsed for value in values}
        return self.is_sql and not self.has_changed and self.conflicts_with(deletion) and has_asked

    def writes_same_data(self, other: Access) -> bool:
        return not self.writes.isdisjoint(other.writes) and self._may_share_rows(other)

    def conflicts_with(self, other: Access) -> bool:
        return self.can_see(other) or other.can_see(self) or self.writes_same_data(other)

    def _may_share_rows(self, other: Access) -> bool:
        has_other_rows = any(other._conditions.get(name, value) != value for name, value in self._conditions.items())
        return self.service == other.service and not (has_other_rows and self.point.resources == other.point.resources)

    @cached_property
    def _parsed(self) -> list[tuple[str, list[str | bytes]]]:
        """The text of each statement with placeholders, and their values."""
        with suppress(*MALFORMED):
            return [split_values(self.service, execution) for execution in self._executions]
        return []

    @cached_property
    def _rows(self) -> list[dict[str, str | bytes]]:
        with suppress(*MALFORMED):
            return [dict(row[::-1]) for one in self._executions for row in result_rows(self.service, one)]
        return []

    @cached_property
    def _conditions(self) -> dict[str, str | bytes]:
        """The values that the statement's rows must have, in the columns that it does not change itself."""
        for whole, values in self._parsed:
            text = _SUBQUERY.sub("()", whole) if self.writes else whole
            parts = _WHERE.split(text)
            if len(parts) == 2 and not re.search(r"\b(?:OR|JOIN|NOT)\b", text, re.IGNORECASE):
                assigned = re.findall(r"(\w+) ?=", parts[0])
                equalities = [(column, int(at)) for column, at in _EQUALITY.findall(parts[1]) if column not in assigned]
                return {column: values[at] for column, at in equalities if at < len(values)}
        return {}


def _has_query(write: Statement) -> bool:
    """Return whether a write reads other rows than those that it changes, through a subquery or a join."""
    joins = {"UPDATE": {"from", "join"}, "DELETE": {"using", "join"}}.get(write.command, set())
    return not write.names.isdisjoint({"select", *joins})


def history_of(events: Sequence[Event]) -> list[Access]:
    """Return the operations that a server has executed."""
    accesses: dict[Operation, Access] = {}
    for at, event in enumerate(events):
        operation = event.operation
        if operation is None or operation.outcome is None or event.fault in _NOT_EXECUTED:
            continue
        if operation not in accesses:
            accesses[operation] = Access(at, event, operation, is_executed=True)
        elif event.fault == "resumed" and events[accesses[operation].at].fault == "paused before its commit":
            accesses[operation].visible_at, accesses[operation].ended_at = at if operation.is_effect else math.inf, at
    history = list(accesses.values())
    for commit in history:
        if commit.is_sql and (commit.is_effect or (commit.is_bare_commit and commit.error)):
            for write in transaction_of(commit, history):
                write.visible_at, write.ended_at = commit.visible_at, commit.ended_at
                write.error = write.error or commit.error
    return history


def transaction_of(commit: Access, history: Sequence[Access]) -> list[Access]:
    """Return the earlier writes that a SQL request commits, or tries to commit."""
    tables = {table.lower() for table in commit.operation.request.names.get("table", ())}
    own = [access for access in history if (access.actor, access.service) == (commit.actor, commit.service)]
    return [access for access in own if access.at < commit.at <= access.visible_at and access.writes & tables]


class FaultFree(NamedTuple):
    """The facts about an experiment's fault-free runs that help to explain it."""

    steps: Sequence[Step] = ()
    """The steps of its schedule."""
    second_runs: Mapping[str, Sequence[Step]] = {}
    """The steps of each action of a race when it follows the other action."""
    has_body: bool = False
    """Whether the response to the schedule's last action has a body."""
    changed: Collection[str] = ()
    """The resources in which the schedule leaves a change. A lock that it takes and releases is not among them."""


class Edge(Flag):
    """The reason why a serial run would have to put one access before that of another actor."""

    RW = auto()
    """The first has read data, and has missed the other's change to it."""
    WR = auto()
    WW = auto()
    ANY = RW | WR | WW


class Graph:
    """The accesses of a wrong outcome, the edges between them, and the damage that they have done."""

    def __init__(self, outcome: ExperimentOutcome, fault_free: FaultFree) -> None:
        self.outcome, self.fault_free = outcome, fault_free
        self.history = history_of(outcome.events)
        hits = [(at, each, each.operation) for at, each in enumerate(outcome.events) if each.fault and each.operation]
        self.fault_at = hits[0][0] if hits else math.inf
        executed = (access for access in self.history if access.operation is hits[0][2])
        self.fault = next(executed, Access(*hits[0], is_executed=False)) if hits else None
        """The operation at which the search has intervened, even if no server has executed it."""
        self.has_server_error = any(action.status >= 500 for action in outcome.actions)
        self.changes = outcome.difference.changes if outcome.difference else ()
        self.has_stale_cache = bool(outcome.difference and outcome.difference.has_stale_cache)
        self.has_failed = not all(action.succeeded for action in outcome.actions)
        self.damage = {change.entry.resource for change in self.changes if change.entry.kind is not EntryKind.RESPONSE}

    def is_damaged(self, point: Point) -> bool:
        return names_any(point, self.damage)

    def of(self, access: Access) -> list[Access]:
        """Return all accesses of the same actor."""
        return [own for own in self.history if own.actor == access.actor]

    def action_of(self, access: Access) -> str:
        names = (event.sender for event in self.outcome.events if event.request == access.actor and not event.receiver)
        return next(names, access.actor)

    def repetition_of(self, access: Access) -> int:
        """Return how often the sender of a statement has sent it before."""
        return sum(own.point == access.point and own.at < access.at for own in self.of(access))

    @cached_property
    def repeaters(self) -> list[set[str]]:
        """For each write that was made too often, the workers that have made it. A competitor may double the work."""
        usual = Counter(step.point for step in [*self.fault_free.steps] * (1 + self.outcome.has_competitor))
        writes = [one for one in self.history if one.is_background and one.has_changed and one.visible_at < math.inf]
        repeated = (Counter(write.point for write in writes) - usual).keys() & usual.keys()
        return [{write.actor for write in writes if write.point == point} for point in repeated]

    def edges_of(self, kinds: Edge) -> list[tuple[Access, Access]]:
        """Return the ends of the edges of these kinds, beginning with those that best explain the damage."""
        return [(first, other) for first, other, kind in self._edges if kind & kinds]

    @cached_property
    def _edges(self) -> list[tuple[Access, Access, Edge]]:
        edges: dict[object, tuple[Access, Access, Edge]] = {}
        for first, other in product(self.history, repeat=2):
            if first.actor != other.actor and first.conflicts_with(other) and (kind := self._edge(first, other)):
                # One round of the other's loop stands for all similar rounds.
                key = first, other.actor, other.point, other.at > self.fault_at, kind, first.names_row_of(other)
                edges.setdefault(key, (first, other, kind))
        return sorted(edges.values(), key=lambda edge: self._evidence(edge[0], edge[1]), reverse=True)

    def _edge(self, first: Access, other: Access) -> Edge:
        results = self._serial_results(first)
        is_affected = bool(first.writes) or first.result is None or first.result not in results
        # In MySQL, a query may get the data from the time of its transaction's first read.
        read_at = self.of(first)[0].at if first.service == "mysql" and results and is_affected else first.at
        # The condition of an UPDATE or a DELETE misses new rows, just as that of a query does.
        misses_row = first.command in ("UPDATE", "DELETE") and other.command == "INSERT"
        would_see = (first.can_see(other) and is_affected) or (misses_row and first.writes_same_data(other))
        kind = Edge.RW if would_see and other.has_changed and read_at < other.visible_at < math.inf else Edge(0)
        if first.writes and first.at < other.at and (first.has_changed or other.has_changed):
            kind |= Edge.WW if first.writes_same_data(other) else Edge.WR
        return kind

    def _serial_results(self, read: Access) -> Collection[int | None]:
        """Return the result that a query has, in the same round of a loop, if the other action runs first."""
        steps = self.fault_free.second_runs.get(self.action_of(read), ())
        results = [step.digest for step in steps if step.point == read.point]
        return results and (results[self.repetition_of(read) :][:1] or results)

    def _evidence(self, first: Access, other: Access) -> tuple[int, ...]:
        """Return a sort key that prefers the edge for which there is the most evidence, and then the latest one."""
        overwrites = [own for own in self.of(first) if own.ended_at > other.visible_at and own.writes_same_data(other)]
        reverted = [change.entry.resource for change in self.changes if change.kind is ChangeKind.STALE]
        has_error, is_guarded = any(own.error for own in overwrites), any(own.is_guarded for own in overwrites)
        is_reverted = bool(overwrites) and names_any(other.point, reverted)
        is_reached = bool(self._serial_results(first))  # If a serial run ends before it, an earlier read has decided.
        strong = has_error, bool(first.reads), not is_guarded, is_reverted, is_reached, self.is_damaged(other.point)
        return *strong, bool(overwrites), first.names_row_of(other), first.at, -other.at


def names_any(point: Point, resources: Collection[str]) -> bool:
    """Return whether a statement names one of these tables, keys, topics or paths. These may have a prefix."""
    return any(is_named(resource, point.names) for resource in resources)

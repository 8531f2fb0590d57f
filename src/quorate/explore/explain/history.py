"""The reads and writes of a run, in the order in which the servers have executed them.

Prior art: Kingsbury and Alvaro, "Elle" (2020), and Warszawski and Bailis, "ACIDRain" (2017). Unlike Elle, the search
does not choose the values that are written. So two statements count as conflicting if they name the same table or key,
unless their conditions or their results show that they use different rows.
"""

import math
import re
from collections.abc import Sequence
from contextlib import suppress
from functools import cached_property
from typing import Final

from quorate.explore.application.events import Event, Operation
from quorate.explore.services.sql_text import result_rows, split_values
from quorate.faults.adapter import MALFORMED
from quorate.faults.capture import Execution
from quorate.faults.protocols.sql import Statement
from quorate.faults.protocols.sql_request import SqlRequest

_NOT_EXECUTED: Final = ("paused", "refused")
_DATA_SELECTORS: Final = ("key", "path", "topic")
_WHERE: Final = re.compile(r"\bWHERE\b", re.IGNORECASE)
_EQUALITY: Final = re.compile(r"(\w+) ?(?:=|IN ?\() ?\$(\d+)(?![\d,])", re.IGNORECASE)


class Access:
    """One operation of a history.

    Attributes:
        at: The index of its event.
        actor: The letter of its action, or else the name of its process.
        visible_at: The index of the event from which others can see its change. It is infinite if they never can.
        reads: The keys that it reads. For SQL, these are all names in its query, which include the tables.
        writes: The tables or keys that it tries to change.
    """

    def __init__(self, at: int, event: Event, operation: Operation, *, is_executed: bool) -> None:
        self.at, self.operation = at, operation
        self.actor, self.is_background = event.request or event.sender, not event.request
        self.point, request = operation.point, operation.request
        self.is_effect = is_executed and operation.is_effect
        self.error = operation.outcome.error if is_executed and operation.outcome else ""
        self.visible_at = at if self.is_effect else math.inf
        self.is_sql = isinstance(request, SqlRequest)
        if isinstance(request, SqlRequest):
            changes = [statement for statement in request.statements if statement.writes]
            queries = [one for one in request.statements if one.tables and (not one.writes or _has_query(one))]
            self.command = changes[0].command if changes else request.operation
            self.reads = {name.lower() for statement in queries for name in statement.names}
            self.writes = {table.lower() for statement in changes for table in statement.tables}
            has_rows = not all(execution.tag.rpartition(b" ")[2] == b"0" for execution in self._executions[-1:])
            self.has_changed = is_executed and not self.error and (has_rows or self.is_effect or not self._executions)
        else:
            names = {name for selector in _DATA_SELECTORS for name in request.names.get(selector, ())}
            self.command = request.operation
            self.reads, self.writes = (set(), names) if request.write else (names, set())
            self.has_changed = self.is_effect

    @property
    def is_bare_commit(self) -> bool:
        return self.is_sql and self.operation.request.write and not self.writes

    @property
    def takes_locks(self) -> bool:
        return self.is_sql and bool(self.writes or self.reads & {"update", "share"})

    @property
    def result(self) -> int | None:
        """A checksum of the rows that a query has returned."""
        request = self.operation.request
        return request.digest if isinstance(request, SqlRequest) else None

    def can_see(self, write: "Access") -> bool:
        """Return whether a write may change the result of this read."""
        is_same_service = self.point.service == write.point.service
        return is_same_service and not self.reads.isdisjoint(write.writes) and not self._uses_other_rows(write)

    def names_row_of(self, write: "Access") -> bool:
        """Return whether this query names or has returned the row of a write, as opposed to only its table."""
        for table in self.reads & write.writes:
            for row in (self._conditions, *self._rows):
                found = {name.removeprefix(f"{table}_"): value for name, value in row.items()}  # SQLAlchemy's labels
                if write._conditions and write._conditions.items() <= found.items():
                    return True
        return False

    def has_missed_row_of(self, deletion: "Access") -> bool:
        """Return whether this statement has asked for the values that identify a deleted row, and has found nothing."""
        is_empty = self.is_sql and not self.has_changed
        return is_empty and self.conflicts_with(deletion) and set(deletion._conditions.values()) <= self._values

    def writes_same_data(self, other: "Access") -> bool:
        is_same_service = self.point.service == other.point.service
        return is_same_service and not self.writes.isdisjoint(other.writes) and not self._uses_other_rows(other)

    def conflicts_with(self, other: "Access") -> bool:
        return self.can_see(other) or other.can_see(self) or self.writes_same_data(other)

    def _uses_other_rows(self, other: "Access") -> bool:
        if self.point.resources != other.point.resources:
            return False
        return any(other._conditions.get(column, value) != value for column, value in self._conditions.items())

    @property
    def _executions(self) -> Sequence[Execution]:
        capture = self.operation.request.capture
        return capture.executions if capture else ()

    @cached_property
    def _values(self) -> set[str | bytes]:
        with suppress(*MALFORMED):
            return {value for one in self._executions for value in split_values(self.point.service, one)[1]}
        return set()

    @cached_property
    def _rows(self) -> list[dict[str, str | bytes]]:
        with suppress(*MALFORMED):
            return [dict(row[::-1]) for one in self._executions for row in result_rows(self.point.service, one)]
        return []

    @cached_property
    def _conditions(self) -> dict[str, str | bytes]:
        """The values that the statement's rows must have, in the columns that it does not change itself."""
        with suppress(*MALFORMED):
            for execution in self._executions:
                text, values = split_values(self.point.service, execution)
                parts = _WHERE.split(text)
                if len(parts) == 2 and not re.search(r"\b(?:OR|JOIN|NOT)\b", text, re.IGNORECASE):
                    assigned = re.findall(r"(\w+) ?=", parts[0])
                    equalities = _EQUALITY.findall(parts[1])
                    return {column: values[int(index)] for column, index in equalities if column not in assigned}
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
            accesses[operation].visible_at = at if operation.is_effect else math.inf
    history = list(accesses.values())
    for commit in history:
        if commit.is_sql and commit.is_effect:
            for write in transaction_of(commit, history):
                write.visible_at = commit.visible_at
    return history


def transaction_of(commit: Access, history: Sequence[Access]) -> list[Access]:
    """Return the earlier writes that a SQL request commits, or tries to commit."""
    tables = {table.lower() for table in commit.operation.request.names.get("table", ())}
    own = [access for access in history if (access.actor, access.point.service) == (commit.actor, commit.point.service)]
    return [access for access in own if access.at < commit.at <= access.visible_at and access.writes & tables]


def fault_of(events: Sequence[Event], history: Sequence[Access]) -> Access | None:
    """Return the operation at which the search has intervened, even if no server has executed it."""
    for at, event in enumerate(events):
        if event.fault and event.operation:
            executed = [access for access in history if access.operation is event.operation]
            return executed[0] if executed else Access(at, event, event.operation, is_executed=False)
    return None

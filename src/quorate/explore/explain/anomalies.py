"""Names the bug behind a wrong outcome, and marks the statements that cause it.

A race is a cycle in the graph of its reads and writes, which ``shapes`` names. A failure leaves no cycle, so its writes
are compared with those of the fault-free run, which shows the one that is missing or repeated. The same statement is
blamed wherever the search has paused or interrupted the code, so it also identifies the finding.
"""

import hashlib
from collections import Counter
from dataclasses import replace
from typing import Final

from quorate.explore.application.events import Role
from quorate.explore.application.workload import effects_of
from quorate.explore.common.data import NEW_ID, TIME, ChangeKind
from quorate.explore.explain.causes import Anomaly, Cause
from quorate.explore.explain.findings import ExperimentOutcome, route_of
from quorate.explore.explain.graph import Access, FaultFree, Graph, names_any, transaction_of
from quorate.explore.explain.shapes import Explanation, explain_race
from quorate.explore.services import SQL_SERVICES
from quorate.explore.stacks.frames import Framework

_LITERALS: Final = ("true", "false", "null")
_FAILOVERS: Final = (Anomaly.LOST_REDIS_WRITE, Anomaly.LOST_RECORD)


def explain(outcome: ExperimentOutcome, fault_free: FaultFree) -> ExperimentOutcome:
    """Return a wrong outcome with its cause, and with the roles of its events."""
    graph = Graph(outcome, fault_free) if outcome.race else _Failure(outcome, fault_free)
    anomaly, explanation = graph.explain() if isinstance(graph, _Failure) else explain_race(graph)
    if outcome.assumption and outcome.assumption.anomaly in _FAILOVERS and (write := graph.fault):
        anomaly, explanation = outcome.assumption.anomaly, Explanation([(write, Role.LOST)], write.point, "failover")
    events = list(outcome.events)
    marks = [(access, role) for access, role in explanation.marks if access]
    is_marked = any(event.role for event in events)  # Some experiments know their cause.
    for index, (access, role) in reversed([] if is_marked else list(enumerate(marks))):
        events[access.at] = replace(events[access.at], role=role, is_blamed=index == 0)
    point = explanation.blamed
    place = f"{point.operation} {point.resources}".strip() if point else explanation.scope
    # The app is left out, because a web app and a worker may share the faulty code.
    words = [word for word in point.variant.split() if word not in _LITERALS] if point else []
    statement = f"{(outcome.race, explanation.scope, point.service if point else '', place)} {words}"
    origin = explanation.origin or (marks[0][0] if marks else None)
    route, repetition = "".join(outcome.routes[:1]), 0
    if outcome.race and origin:
        route = origin.point.app if origin.is_background else route_of(graph.action_of(origin))
        # One request may send the same statement from two places. If it is a loop, the source lines join the findings.
        repetition = graph.repetition_of(origin) if origin.point == point else 0
    digest = hashlib.sha256(f"{statement} {route}{repetition or ''}".encode(errors="replace")).hexdigest()
    return replace(outcome, cause=Cause(anomaly, place, digest[:6], statement), events=events)


class _Failure(Graph):
    """Compares the effects of a run with those of the fault-free run."""

    def __init__(self, outcome: ExperimentOutcome, fault_free: FaultFree) -> None:
        super().__init__(outcome, fault_free)
        self._effects = [access for access in self.history if access.is_effect and not access.point.commits_offsets]
        self._usual, self._done = effects_of(fault_free.steps), Counter(access.point for access in self._effects)
        self._missing = [step for step in fault_free.steps if step.is_effect and (self._usual - self._done)[step.point]]

    def explain(self) -> tuple[Anomaly, Explanation]:
        kinds, failure = {change.kind for change in self.changes}, (self.fault, Role.FAILURE)
        at_fault = self.fault.point if self.fault else None
        repeated = [point for point in self._done - self._usual if point in self._usual]
        harmful = [point for point in repeated if self.is_damaged(point) or not self.changes]
        is_incomplete = bool(kinds & {ChangeKind.MISSING, ChangeKind.STALE}) or self.has_stale_cache
        # Different rows look equal after masking if they contain only ids and times, so such copies are weak evidence.
        copies = [{*change.entry.fields.values()} for change in self.changes if change.kind is ChangeKind.DOUBLED]
        has_copies = any(values - {NEW_ID, TIME} or ChangeKind.EXTRA not in kinds for values in copies)
        if has_copies or (harmful and not self._missing and not is_incomplete):
            point = next(iter(harmful or repeated), None)
            attempts = [self._statement_of(effect) for effect in reversed(self._effects) if effect.point == point]
            marks = [*zip(attempts, (Role.REPETITION, Role.FIRST_ATTEMPT), strict=False), failure]
            return Anomaly.DUPLICATE_WRITE, Explanation(marks, point or at_fault, "duplicate")
        unusual = [one for one in self._effects if one.point not in self._usual and one.at > self.fault_at]
        reaction = next((access for access in unusual if self.is_damaged(access.point)), None)
        # An error handler that only adds a log entry must not be blamed for the work that is missing.
        replaces_work = reaction and any(step.point.names & reaction.point.names for step in self._missing)
        if (is_incomplete and not replaces_work) or (self._missing and not reaction):
            return self._lost_write(is_incomplete=is_incomplete)
        if reaction:
            marks = [(self._statement_of(reaction), Role.REACTION), failure]
            return Anomaly.WRONG_RECOVERY, Explanation(marks, reaction.point, "reaction")
        if self.outcome.difference is None:
            return Anomaly.FAILED_CHECK, Explanation([failure], None, "check")
        return Anomaly.WRONG_RECOVERY, Explanation([failure], at_fault, "failure")

    def _has_empty_success(self, fault: Access) -> bool:
        """Return whether the response is a success that the application's error handling has left empty.

        If the usual response is empty too, that is known only for the case in which Spring MVC does so.
        """
        responses = [action.response for action in self.outcome.actions[-1:] if action.succeeded and action.response]
        sites = [access.operation.site for access in (fault, *self.of(fault)) if access.operation.site]
        is_known_case = fault.service == "mysql" and any(Framework.SPRING in site.frameworks for site in sites)
        is_empty = any(response.fields.keys() == {"status"} for response in responses)
        return is_empty and (self.fault_free.has_body or is_known_case)

    def _statement_of(self, effect: Access) -> Access:
        """Return the write that a COMMIT stands for, or else the effect itself."""
        writes = transaction_of(effect, self.history) if effect.is_bare_commit else []
        return max(writes, key=lambda write: (self.is_damaged(write.point), write.at), default=effect)

    def _lost_write(self, *, is_incomplete: bool) -> tuple[Anomaly, Explanation]:
        """Blame the last write that is missing, because it is missing wherever the work was interrupted."""
        fault, difference = self.fault, self.outcome.difference
        if fault and not fault.is_background and self._has_empty_success(fault):
            return Anomaly.EMPTY_SUCCESS, Explanation([(fault, Role.FAILURE)], None, "an empty response")
        lost = max(reversed(self._missing), key=lambda step: self.is_damaged(step.point), default=None)
        done = [one for one in self.history if one.is_effect and (one.point.commits_offsets or one.at <= self.fault_at)]
        remains = max(reversed(done), key=lambda access: self.is_damaged(access.point), default=None)
        elsewhere = [one for one in self._effects if lost and one.service != lost.point.service]
        lasting = [one for one in elsewhere if not one.point.names or names_any(one.point, self.fault_free.changed)]
        in_request = [access for access in lasting if not access.is_background]
        is_refused = fault and lost and lost.point == fault.point and not (fault.is_background or fault.is_effect)
        # Rows that a request has failed to delete are extra ones, so they do not make the data look incomplete.
        has_left_rows = any(step.point.service in SQL_SERVICES and step.in_request for step in self._missing)
        is_half_done = has_left_rows or (difference and len(difference.serial) < len(self.outcome.actions))
        anomaly = Anomaly.LOST_WORK
        if lost and lost.in_request and in_request:
            anomaly, remains = Anomaly.DUAL_WRITE, in_request[-1]
        elif self.has_failed and (is_incomplete or is_half_done):
            anomaly = Anomaly.PARTIAL_WRITE
        elif lost and lost.in_request and is_refused:
            anomaly, remains = Anomaly.IGNORED_ERROR, None
        role = Role.ACKNOWLEDGEMENT if remains and remains.point.commits_offsets else Role.EFFECT
        marks = [(fault, Role.FAULT), (remains and self._statement_of(remains), role)]
        marks.append((fault and self._statement_of(fault), Role.WRITE))
        if anomaly is Anomaly.DUAL_WRITE and remains and not remains.is_sql:
            marks.insert(0, marks.pop(1))  # This change cannot be rolled back, so its line is the one to change.
        blamed = lost or fault
        return anomaly, Explanation(marks, blamed.point if blamed else None, "lost")

"""Names the bug behind a wrong outcome, and marks the statements that cause it.

Most races have three statements: one request reads, the other changes that data, and the first then writes. The kinds
of these statements give the anomaly its name. After a failure, the run's effects are compared with those of the
fault-free run, which shows the write that is missing or repeated.

The same statement is blamed wherever the search has paused or interrupted the code, so it also identifies the finding.
"""

import hashlib
import math
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import product
from typing import Final, NamedTuple

from quorate.explore.application.events import Role
from quorate.explore.application.workload import Point, Step, effects_of
from quorate.explore.common.data import NEW_ID, TIME, ChangeKind, EntryKind
from quorate.explore.explain.causes import Anomaly, Cause
from quorate.explore.explain.findings import ExperimentOutcome, route_of
from quorate.explore.explain.history import Access, fault_of, history_of, transaction_of
from quorate.explore.judge.noise import is_named
from quorate.explore.services import SQL_SERVICES
from quorate.explore.stacks.frames import Framework

_LITERALS: Final = ("true", "false", "null")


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


class _Explanation(NamedTuple):
    anomaly: Anomaly
    marks: Sequence[tuple[Access | None, Role]]
    """The statements to mark, beginning with the one whose line should be changed."""
    blamed: Point | None
    scope: str = ""
    """The text that, besides the blamed statement, tells this bug from others."""
    origin: Access | None = None
    """A statement of the faulty request, if that is not the one with the first mark."""


class _StaleRead(NamedTuple):
    """A read, another actor's change that it has missed, and the reader's writes after that change."""

    read: Access
    change: Access
    writes: Sequence[Access]

    @property
    def overwrite(self) -> Access | None:
        return next((write for write in self.writes if write.writes_same_data(self.change)), None)


def explain(outcome: ExperimentOutcome, fault_free: FaultFree) -> ExperimentOutcome:
    """Return a wrong outcome with its cause, and with the roles of its events."""
    evidence = (_Race if outcome.race else _Failure)(outcome, fault_free)
    explanation = evidence.explain()
    events = list(outcome.events)
    marks = [(access, role) for access, role in explanation.marks if access]
    for index, (access, role) in reversed(list(enumerate(marks))):
        events[access.at] = replace(events[access.at], role=role, is_blamed=index == 0)
    point = explanation.blamed
    place = f"{point.operation} {point.resources}".strip() if point else explanation.scope
    # The app is left out, because a web app and a worker may share the faulty code.
    words = [word for word in point.variant.split() if word not in _LITERALS] if point else []
    statement = f"{(outcome.race, explanation.scope, point.service if point else '', place)} {words}"
    origin = explanation.origin or (marks[0][0] if marks else None)
    route = evidence.route_of(origin) if outcome.race and origin else "".join(outcome.routes[:1])
    # One request may send the same statement from two places. If it is a loop, the source lines join the findings.
    repetition = evidence.repetition_of(origin) if outcome.race and origin and origin.point == point else 0
    digest = hashlib.sha256(f"{statement} {route}{repetition or ''}".encode(errors="replace")).hexdigest()
    return replace(outcome, cause=Cause(explanation.anomaly, place, digest[:6], statement), events=events)


def _names_any(point: Point, resources: Collection[str]) -> bool:
    """Return whether a statement names one of these tables, keys, topics or paths. These may have a prefix."""
    return any(is_named(resource, point.names) for resource in resources)


class _Evidence:
    def __init__(self, outcome: ExperimentOutcome, fault_free: FaultFree) -> None:
        self.outcome, self.fault_free = outcome, fault_free
        self.history = history_of(outcome.events)
        self.fault = fault_of(outcome.events, self.history)
        self.changes = outcome.difference.changes if outcome.difference else ()
        self.has_stale_cache = bool(outcome.difference and outcome.difference.has_stale_cache)
        self.has_failed = not all(action.succeeded for action in outcome.actions)
        self._damage = {change.entry.resource for change in self.changes if change.entry.kind is not EntryKind.RESPONSE}

    def is_damaged(self, point: Point) -> bool:
        return _names_any(point, self._damage)

    def action_of(self, actor: str) -> str:
        names = (event.sender for event in self.outcome.events if event.request == actor and not event.receiver)
        return next(names, actor)

    def route_of(self, access: Access) -> str:
        """Return the route of the request that has sent a statement, or the app if it is background work."""
        return access.point.app if access.is_background else route_of(self.action_of(access.actor))

    def repetition_of(self, access: Access) -> int:
        """Return how often the sender of a statement has sent it before."""
        return sum(other.point == access.point and other.at < access.at for other in self.of(access.actor))

    def of(self, actor: str) -> list[Access]:
        return [access for access in self.history if access.actor == actor]


class _Race(_Evidence):
    def explain(self) -> _Explanation:
        found = self._deadlock() or self._refused_lock() or self._stale_cache() or self._early_job()
        found = found or self._error_after_deletion() or self._stale_write() or self._cycle()
        if found is None:  # Many pauses show the same unknown bug, so the pause must not identify it.
            scope = " and ".join(self.outcome.routes) or (self.fault.point.app if self.fault else "")
            return _Explanation(Anomaly.RACE, [(self.fault, Role.PAUSED)], None, scope)
        has_lost_nothing = bool(self.changes) and not self._damage and not self.has_failed and not self.has_stale_cache
        if found.anomaly is Anomaly.LOST_UPDATE and has_lost_nothing:  # Only a response is wrong.
            found = self._cycle() or found
        return found._replace(anomaly=Anomaly.EXPIRED_LOCK) if self.outcome.expires_session else found

    def _deadlock(self) -> _Explanation | None:
        victim = next((access for access in self.history if "deadlock" in access.error), None)
        if victim is None:
            return None
        # The survivor cannot send anything between the start of its wait and the victim's error.
        events = enumerate(self.outcome.events)
        failed_at = max(at for at, event in events if event.operation is victim.operation)
        others = [access for access in self.history if access.is_sql and access.actor != victim.actor]
        blocked = next((access for access in reversed(others) if access.operation.sent_at <= failed_at), None)
        locks = [access for access in self.of(victim.actor) if access.at < victim.at and access.takes_locks]
        held = max(locks, key=lambda lock: (bool(blocked and lock.conflicts_with(blocked)), lock.at), default=None)
        blamed = min(access.point for access in (victim, blocked) if access)
        marks = [(victim, Role.BLOCKED), (held, Role.LOCK), (blocked, Role.BLOCKED)]
        return _Explanation(Anomaly.DEADLOCK, marks, blamed, "deadlock")

    def _refused_lock(self) -> _Explanation | None:
        """Look for a query, such as SELECT ... FOR UPDATE, that fails because its row is newer than its snapshot."""
        for query in self.history:
            is_refused = query.error == "serialization_failure" and bool(query.reads) and not query.writes
            has_given_up = not any(later.is_effect and later.at > query.at for later in self.of(query.actor))
            if is_refused and has_given_up and self.has_failed:
                changes = (other for other in self.history if other.actor != query.actor and query.can_see(other))
                marks = [(query, Role.FAILED_LOCK), (next(changes, None), Role.CHANGE)]
                return _Explanation(Anomaly.WRITE_CONFLICT, marks, query.point, "refused")
        return None

    def _error_after_deletion(self) -> _Explanation | None:
        """If the only damage is a server error, look for a row that was deleted after the request had read it."""
        if self._damage:
            return None
        events = self.outcome.events
        failed = {end.request for end in events if end.response and int(end.response.fields["status"]) >= 500}
        deletions = [access for access in self.history if access.command == "DELETE" and access.has_changed]
        for read, deletion in product(self.history, deletions):
            is_overtaken = read.actor != deletion.actor and read.at < deletion.visible_at
            if read.actor in failed and is_overtaken and read.names_row_of(deletion):
                later = [access for access in self.of(read.actor) if access.at > max(read.at, deletion.at)]
                errors = [one for one in later if one.writes and self._error_of(one)]
                # The request has given up after its last miss. An error page may query the table too, but not the row.
                misses = [one for one in later if one.has_missed_row_of(deletion)]
                if use := next(iter(errors or misses[-1:]), None):
                    role = Role.FAILED_WRITE if use.writes else Role.MISS
                    return self._deleted_row(read, deletion, [(use, role), (read, Role.READ), (deletion, Role.DELETE)])
        return None

    # ---- A read that is out of date

    def _results_after_competitor(self, read: Access) -> Collection[int | None]:
        """Return the result that a query has, in the same round of a loop, if the other action runs first."""
        steps = self.fault_free.second_runs.get(self.action_of(read.actor), ())
        results = [step.digest for step in steps if step.point == read.point]
        return results[self.repetition_of(read) :][:1] or results

    def _is_unaffected(self, read: Access) -> bool:
        """Return whether a query has the same result if the other action runs first."""
        return not read.writes and read.result is not None and read.result in self._results_after_competitor(read)

    def _missed_changes(self) -> Iterator[tuple[Access, Access]]:
        """Yield each read with each change of another actor that it would have seen, had it come later."""
        changes = [access for access in self.history if access.writes and access.has_changed]
        for read in self.history:
            for change in changes:
                if change.actor == read.actor or not self._snapshot_time(read) < change.visible_at < math.inf:
                    continue
                # The condition of an UPDATE or a DELETE misses new rows, just as that of a query does.
                misses_row = read.command in ("UPDATE", "DELETE") and change.command == "INSERT"
                if (misses_row and read.writes_same_data(change)) or (
                    read.can_see(change) and not self._is_unaffected(read)
                ):
                    yield read, change

    def _snapshot_time(self, read: Access) -> int:
        """Return the time whose data a query has read. In MySQL, that can be its transaction's first read."""
        results = self._results_after_competitor(read)
        is_old = read.point.service == "mysql" and results and read.result not in results
        return self.of(read.actor)[0].at if is_old else read.at

    def _stale_write(self) -> _Explanation | None:
        candidates = []
        for read, change in self._missed_changes():
            writes = [
                write
                for write in self.of(read.actor)
                if write.writes
                and write.at >= read.at
                and self._end_of(write) > change.visible_at
                # Most requests use a cache or a session, so a write elsewhere needs evidence of its own.
                and (write.point.service == read.point.service or self.is_damaged(write.point))
            ]
            if change.command == "INSERT":  # A write that has found no rows has not harmed the new one.
                writes = [write for write in writes if write.has_changed or write.error] or writes
            candidates += [_StaleRead(read, change, writes)] if writes else []
        if not candidates:
            return None
        stale = max(candidates, key=self._plausibility)
        read, change = stale.read, stale.change
        same_table = [write for write in stale.writes if write.writes & change.writes]
        write = stale.overwrite or max(same_table or stale.writes, key=self._harm)
        has_failed = bool(self._error_of(write)) or (not write.has_changed and self._has_server_error)
        anomaly = self._name(stale, write, has_failed=has_failed)
        if early_unlock := self._early_unlock(read, change):
            return early_unlock
        role = {"INSERT": Role.INSERT, "DELETE": Role.DELETE}.get(change.command, Role.CHANGE)
        marks = [(write, Role.FAILED_WRITE if has_failed else Role.STALE_WRITE), (read, Role.READ), (change, role)]
        if anomaly is Anomaly.DELETED_ROW:
            return self._deleted_row(read, change, marks)
        return _Explanation(anomaly, marks, write.point)

    def _plausibility(self, stale: _StaleRead) -> tuple[int, ...]:
        """Return a sort key that prefers the read for which there is the most evidence, and then the latest one."""
        read, change, overwrite = stale.read, stale.change, stale.overwrite
        has_error = bool(overwrite and self._error_of(overwrite))
        is_query = bool(read.reads)
        has_other_result = bool(self._results_after_competitor(read))
        is_damaged = self.is_damaged(change.point)
        reverted = [each.entry.resource for each in self.changes if each.kind is ChangeKind.STALE]
        is_reverted = bool(overwrite) and _names_any(change.point, reverted)
        is_same_row = read.names_row_of(change)
        evidence = (has_error, is_query, is_reverted, is_damaged, bool(overwrite), has_other_result, is_same_row)
        return *evidence, read.at, -change.at

    def _harm(self, write: Access) -> tuple[bool, bool, int]:
        return bool(self._error_of(write)), self.is_damaged(write.point), -write.at

    def _failed_commit(self, write: Access) -> Access | None:
        """Return the commit of a write if that has failed, for example because of a deferred constraint."""
        commits = (access for access in self.of(write.actor) if access.at > write.at and access.is_bare_commit)
        commit = None if write.operation.request.write or write.error else next(commits, None)
        return commit if commit and commit.error else None

    def _error_of(self, write: Access) -> str:
        return (self._failed_commit(write) or write).error

    def _end_of(self, write: Access) -> float:
        return (self._failed_commit(write) or write).at if math.isinf(write.visible_at) else write.visible_at

    @property
    def _has_server_error(self) -> bool:
        return any(action.status >= 500 for action in self.outcome.actions)

    def _name(self, stale: _StaleRead, write: Access, *, has_failed: bool) -> Anomaly:
        read, change = stale.read, stale.change
        has_same_read = any(other.point == read.point for other in self.of(change.actor))
        # With two actions, two workers may rightly run the same code for different jobs.
        deletes_same_row = write.command == change.command == "DELETE" and write.writes_same_data(change)
        are_workers = read.is_background and change.is_background
        has_one_job = are_workers and (deletes_same_row or not self.outcome.has_competitor)
        if has_same_read and (has_one_job or (read.operation.is_poll and write.point == change.point)):
            return Anomaly.DUPLICATE_JOB
        if change.is_sql and change.command == "DELETE":
            return Anomaly.DELETED_ROW
        if change.is_sql and change.command == "INSERT":
            return Anomaly.PHANTOM_ERROR if has_failed else Anomaly.PHANTOM
        if has_failed:
            return Anomaly.WRITE_CONFLICT
        if not write.writes_same_data(change):
            return Anomaly.WRITE_SKEW
        has_both_passed = self.outcome.difference and self.outcome.difference.impossible
        return Anomaly.CHECK_THEN_ACT if has_both_passed else Anomaly.LOST_UPDATE

    def _deleted_row(self, read: Access, deletion: Access, marks: Sequence[tuple[Access, Role]]) -> _Explanation:
        """Blame the request's first check, because any of its later statements can miss the row."""
        check = next((access for access in self.of(read.actor) if access.can_see(deletion)), read)
        return _Explanation(Anomaly.DELETED_ROW, marks, check.point, "deleted")

    def _early_unlock(self, read: Access, change: Access) -> _Explanation | None:
        """Look for a key that the writer has taken and released, and that the reader has then taken."""
        own = [access for access in self.of(change.actor) if access.is_effect and not access.is_sql]
        others = [access for access in self.of(read.actor) if access.is_effect and access.at < read.at]
        for release in (access for access in own if change.at < access.at < read.at < change.visible_at):
            was_taken = any(access.at < change.at and access.writes_same_data(release) for access in own)
            if was_taken and any(access.at > release.at and access.writes_same_data(release) for access in others):
                commit = next((access for access in self.history if access.at == change.visible_at), None)
                marks = [(release, Role.UNLOCK), (read, Role.READ), (commit, Role.LATE_COMMIT)]
                return _Explanation(Anomaly.EARLY_UNLOCK, marks, change.point, "unlock")
        return None

    def _stale_cache(self) -> _Explanation | None:
        missed = [(read, change) for read, change in self._missed_changes() if read.is_sql and not read.writes]
        for read, change in reversed(missed):
            stores = [access for access in self.of(read.actor) if access.at > read.at and _is_cache_write(access)]
            clearings = [
                access for access in self.of(change.actor) if access.point.service == "redis" and access.writes
            ]
            if not self.has_stale_cache:
                stores = [store for store in stores if self.is_damaged(store.point)]
                clearings = [one for one in clearings if any(map(one.writes_same_data, stores))]
            only_reads = not any(access.is_sql and self.is_damaged(access.point) for access in self.history)
            if not stores or not only_reads or not (clearings or self.has_stale_cache):
                continue
            store = max(stores, key=lambda store: any(map(store.writes_same_data, clearings)))
            clearing = max(clearings, key=lambda one: (one.writes_same_data(store), one.at), default=None)
            if clearing and clearing.at < store.at < change.visible_at:
                marks = [(clearing, Role.INVALIDATION), (read, Role.READ), (change, Role.CHANGE), (store, Role.STORE)]
                # If the writer holds the row's lock by then, the fix for a slow reader is a fix for this race too.
                blamed = read if change.at < clearing.at else clearing
                return _Explanation(Anomaly.EARLY_INVALIDATION, marks, blamed.point, origin=blamed)
            between = (clearing, Role.INVALIDATION) if clearing else (change, Role.CHANGE)
            return _Explanation(Anomaly.SLOW_READER, [(read, Role.READ), between, (store, Role.STORE)], read.point)
        return None

    # ---- Other races

    def _early_job(self) -> _Explanation | None:
        cycle = self._cycle() if self.outcome.with_own_job else None
        return cycle._replace(anomaly=Anomaly.EARLY_JOB) if cycle else None

    def _cycle(self) -> _Explanation | None:
        """Look for statements before and after the pause that both conflict with the competitor."""
        if self.fault is None:
            return None
        events, actor = self.outcome.events, self.fault.actor
        paused_at = next(at for at, event in enumerate(events) if event.fault)
        between = [access for access in self.history if access.actor != actor and access.at > paused_at]
        conflicts = [
            (own, other)
            for own in self.of(actor)
            for other in between
            if own.conflicts_with(other) and (own.has_changed or other.has_changed)
        ]
        before = [pair for pair in conflicts if pair[0].at <= paused_at and not self._is_unaffected(pair[0])]
        after = [pair for pair in conflicts if pair[0].at > paused_at]
        if not before or not after:
            return None
        first, other = max(
            before, key=lambda pair: (self.is_damaged(pair[0].point), pair[0].names_row_of(pair[1]), pair[0].at)
        )
        second, _ = max(after, key=lambda pair: (self._harm(pair[0])[:2], pair[1] is other, -pair[0].at))
        marks = [(second, Role.SECOND_ACCESS), (first, Role.FIRST_ACCESS), (other, Role.ACCESS_BETWEEN)]
        if other.is_sql and other.command == "DELETE" and not first.writes:
            return self._deleted_row(first, other, [marks[0], (first, Role.READ), (other, Role.DELETE)])
        if not (first.writes and second.writes and other.writes):
            anomaly = Anomaly.READ_SKEW
        else:
            anomaly = Anomaly.WRITE_CYCLE if first.point.service == second.point.service else Anomaly.DUAL_WRITE
        # If a reader sees a writer's work half done, it does not matter at which of the tables that happens.
        is_half_done = bool(first.writes) and not other.writes
        alike = (own for own, _ in before if (own.writes if is_half_done else own.point.names == first.point.names))
        earliest = next(alike)
        return _Explanation(anomaly, marks, earliest.point, "cycle")


def _is_cache_write(access: Access) -> bool:
    return access.point.service == "redis" and access.is_effect


class _Failure(_Evidence):
    def __init__(self, outcome: ExperimentOutcome, fault_free: FaultFree) -> None:
        super().__init__(outcome, fault_free)
        self._effects = [access for access in self.history if access.is_effect and not access.point.commits_offsets]
        self._usual = effects_of(fault_free.steps)
        done = Counter(access.point for access in self._effects)
        self._missing = [step for step in fault_free.steps if step.is_effect and (self._usual - done)[step.point]]
        self._repeated = [point for point in done - self._usual if point in self._usual]

    def explain(self) -> _Explanation:
        kinds = {change.kind for change in self.changes}
        repeated = [point for point in self._repeated if self.is_damaged(point) or not self.changes]
        is_incomplete = bool(kinds & {ChangeKind.MISSING, ChangeKind.STALE}) or self.has_stale_cache
        if self._has_copies() or (repeated and not self._missing and not is_incomplete):
            return self._duplicate(next(iter(repeated or self._repeated), None))
        difference = self.outcome.difference
        # Rows that a request has failed to delete are extra ones, so they do not make the data look incomplete.
        has_left_rows = any(step.point.service in SQL_SERVICES and step.in_request for step in self._missing)
        is_half_done = has_left_rows or (difference and len(difference.serial) < len(self.outcome.actions))
        unusual = [one for one in self._effects if one.point not in self._usual and self._is_later(one)]
        reaction = next((access for access in unusual if self.is_damaged(access.point)), None)
        # An error handler that only adds a log entry must not be blamed for the work that is missing.
        replaces_work = reaction and any(step.point.names & reaction.point.names for step in self._missing)
        if (is_incomplete and not replaces_work) or (self._missing and not reaction):
            return self._lost_write(is_partial=self.has_failed and (is_incomplete or bool(is_half_done)))
        if reaction:
            written = (self._statement_of(reaction), Role.REACTION)
            return _Explanation(
                Anomaly.WRONG_RECOVERY, [written, (self.fault, Role.FAILURE)], reaction.point, "reaction"
            )
        marks = [(self.fault, Role.FAILURE)]
        if difference is None:
            return _Explanation(Anomaly.FAILED_CHECK, marks, None, "check")
        return _Explanation(Anomaly.WRONG_RECOVERY, marks, self.fault.point if self.fault else None, "failure")

    def _is_later(self, access: Access) -> bool:
        return self.fault is not None and access.at > self.fault.at

    def _has_empty_success(self, fault: Access) -> bool:
        """Return whether the response is a success that the application's error handling has left empty.

        If the usual response is empty too, that is known only for the case in which Spring MVC does so.
        """
        responses = [action.response for action in self.outcome.actions[-1:] if action.succeeded and action.response]
        sites = [access.operation.site for access in (fault, *self.of(fault.actor)) if access.operation.site]
        is_known_case = fault.point.service == "mysql" and any(Framework.SPRING in site.frameworks for site in sites)
        is_empty = any(response.fields.keys() == {"status"} for response in responses)
        return is_empty and (self.fault_free.has_body or is_known_case)

    def _has_copies(self) -> bool:
        """Return whether an entry is doubled.

        Different rows look equal after masking if they contain only ids and times. So such a row counts only if the run
        has left no other extra data.
        """
        copies = [change.entry for change in self.changes if change.kind is ChangeKind.DOUBLED]
        has_content = any(set(entry.fields.values()) - {NEW_ID, TIME} for entry in copies)
        has_extra = any(change.kind is ChangeKind.EXTRA for change in self.changes)
        return has_content or (bool(copies) and not has_extra)

    def _statement_of(self, effect: Access) -> Access:
        """Return the write that a COMMIT stands for, or else the effect itself."""
        writes = transaction_of(effect, self.history) if effect.is_bare_commit else []
        return max(writes, key=lambda write: (self.is_damaged(write.point), write.at), default=effect)

    def _duplicate(self, point: Point | None) -> _Explanation:
        attempts = [self._statement_of(effect) for effect in self._effects if effect.point == point]
        marks = [*zip(attempts[-1:-3:-1], (Role.REPETITION, Role.FIRST_ATTEMPT), strict=False)]
        blamed = point or (self.fault.point if self.fault else None)
        return _Explanation(Anomaly.DUPLICATE_WRITE, [*marks, (self.fault, Role.FAILURE)], blamed, "duplicate")

    def _lost_write(self, *, is_partial: bool) -> _Explanation:
        """Blame the last write that is missing, because it is missing wherever the work was interrupted."""
        fault = self.fault
        lost = max(reversed(self._missing), key=lambda step: self.is_damaged(step.point), default=None)
        effects = [access for access in self.history if access.is_effect]
        done = [access for access in effects if access.point.commits_offsets or not self._is_later(access)]
        remains = max(reversed(done), key=lambda access: self.is_damaged(access.point), default=None)
        elsewhere = [one for one in self._effects if lost and one.point.service != lost.point.service]
        lasting = [one for one in elsewhere if not one.point.names or _names_any(one.point, self.fault_free.changed)]
        in_request = [access for access in lasting if not access.is_background]
        is_in_request = bool(fault and not fault.is_background)
        if fault and is_in_request and self._has_empty_success(fault):
            return _Explanation(Anomaly.EMPTY_SUCCESS, [(fault, Role.FAILURE)], None, "an empty response")
        if lost and lost.in_request and in_request:
            anomaly, remains = Anomaly.DUAL_WRITE, in_request[-1]
        elif is_partial:
            anomaly = Anomaly.PARTIAL_WRITE
        elif lost and fault and lost.in_request and is_in_request and not fault.is_effect and lost.point == fault.point:
            anomaly, remains = Anomaly.IGNORED_ERROR, None
        else:
            anomaly = Anomaly.LOST_WORK
        role = Role.ACKNOWLEDGEMENT if remains and remains.point.commits_offsets else Role.EFFECT
        marks = [(fault, Role.FAULT), (remains and self._statement_of(remains), role)]
        marks.append((fault and self._statement_of(fault), Role.WRITE))
        if anomaly is Anomaly.DUAL_WRITE and remains and not remains.is_sql:
            marks.insert(0, marks.pop(1))  # This change cannot be rolled back, so its line is the one to change.
        blamed = lost or fault
        return _Explanation(anomaly, marks, blamed.point if blamed else None, "lost")

"""Decides whether a run is correct: its data and its responses must equal those of some fault-free serial run.

That serial run must include every action that reported success. After a failure, a caller that received an error cannot
know what happened, so its action may have taken effect completely or not at all. In a race, nothing was refused or
lost, so the responses must match too, except that an action may be rejected and change nothing.

The comparison is exact, apart from the masks of ``noise``. Each difference must then be excused by an entry of
``tolerances``, or the run is wrong.
"""

import re
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from itertools import combinations, permutations
from typing import Final, NamedTuple

from quorate.explore.common import waits
from quorate.explore.common.data import (
    EXPIRES,
    SIGNAL,
    TIME,
    ActionResult,
    Change,
    ChangeKind,
    DataEntry,
    Difference,
    EntryKind,
    Observation,
    differing_fields,
)
from quorate.explore.judge.hidden_values import wrong_references, wrong_times
from quorate.explore.judge.list_order import is_rearranged, wrong_orders
from quorate.explore.judge.noise import (
    Groups,
    Noise,
    by_resource,
    key_family,
    stored_times,
    without_ids_and_times,
    without_times,
)
from quorate.explore.judge.tolerances import Excuse, Tolerance

_CORRELATION: Final = re.compile(r"headers\..*correlation[-_]?id", re.IGNORECASE)
"""Matches correlation id headers, which may differ between copies of a message because they identify a conversation.

Ids in other headers must be equal, because receivers may use them to drop duplicates.
"""
_RETRY_RECORD: Final = re.compile(r"attempt|retry|retries|(^|_)tries|(^|_)try$|last_?error|^errors\b", re.IGNORECASE)
STATUS_FIELDS: Final = ("body.ok", "body.success", "body.code", "body.errcode")
_IDEMPOTENT_METHODS: Final = ("PUT ", "DELETE ")
"""The methods that are safe to repeat (RFC 9110, section 9.2.2)."""
_TRY_AGAIN: Final = (409, 412, 423, 429)
_GONE: Final = (404, 410)
_TOKEN: Final = re.compile(r"[A-Za-z0-9+/=_.-]{20,}")
_UUID: Final = re.compile(r"\w{8}(-\w{4}){3}-\w{12}")


_Pair = tuple[ActionResult, ActionResult | None]
"""An action, and its twin in a serial run if that run includes it."""


class Comparison(NamedTuple):
    """The verdict on a run. It is wrong if it has a ``difference``, and otherwise a doubt if an excuse is a guess."""

    actions: Sequence[ActionResult]
    """The run's actions, in which ``succeeded`` also takes the responses into account."""
    difference: Difference | None
    excuses: Sequence[Excuse] = ()

    @property
    def guesses(self) -> list[Excuse]:
        return [excuse for excuse in self.excuses if not excuse.tolerance.is_proven]


@dataclass(frozen=True)
class Checker:
    """Compares the runs of one experiment with its serial runs."""

    noise: Noise
    seed: Sequence[DataEntry]
    serial_runs: Sequence[Observation]
    """The allowed results. There must be a run for each subset of the actions, because any action may fail."""
    is_race: bool = False
    has_workers: bool = False
    clock_shift: int = 0
    """The seconds by which the clocks have advanced during the run."""
    true_dates: Mapping[str, str] = field(default_factory=dict)
    """Maps each date that the advanced clock may have shown to the date that the fault-free runs saw."""
    before_recovery: Sequence[DataEntry] = ()
    """The run's data before the clock advanced, which therefore explains none of its dates."""
    also_allowed: Sequence[Observation] = ()
    """Further correct results. They are unusual, so a wrong run is not explained by its difference from them."""
    deletions: Collection[str] = ()
    """The DELETE requests whose paths name the row to delete. They are idempotent, so both of two may succeed."""
    unix_time: float = 0.0
    """The time on the apps' clocks."""
    queues: Collection[str] = ()
    """The resources that seem to belong to a job queue: see ``Tolerance.QUEUE``."""
    library_data: Collection[str] = ()
    """The resources that only a library seems to write: see ``Tolerance.LIBRARY``."""

    def compare(self, observation: Observation) -> Comparison:
        """Compare a run with the serial run that needs the fewest guesses, or else with the nearest one."""
        actions = [action._replace(succeeded=not self.has_failed(action)) for action in observation.actions]
        doubtful, wrong = [], []
        for serial in (*self.serial_runs, *self.also_allowed):
            for comparison in self._compare_with(serial, observation, actions):
                if comparison.difference is None and not comparison.guesses:
                    return comparison
                if comparison.difference is None:
                    doubtful.append(comparison)
                elif serial in self.serial_runs:
                    wrong.append(comparison)
        return min(doubtful, key=lambda doubt: len(doubt.guesses)) if doubtful else min(wrong, key=_distance)

    def _compare_with(
        self, serial: Observation, observation: Observation, actions: Sequence[ActionResult]
    ) -> Iterator[Comparison]:
        """Yield a comparison for each way to pair the run's actions with those of one serial run."""
        pairings = list(_pairings(actions, serial.actions))
        if not pairings:
            return
        has_failure = not self.is_race and not all(action.succeeded for action in actions)
        changes, data_excuses = self._compare_data(observation, serial, has_failure=has_failure)
        data_excuses += [Excuse(Tolerance.MERGED_JOBS, change) for change in self._changes_by_backlog(serial)]
        is_distinct = self._has_distinct_responses(observation, serial)
        stale = self._stale_reads(observation, serial)
        for pairing in pairings:
            pairs, excuses = [], list(data_excuses)
            for reported, (action, twin) in zip(observation.actions, pairing, strict=True):
                tolerance = self._tolerance_for_success(action, twin, serial, is_distinct)
                if tolerance is None:
                    pairs.append((action, twin))
                    tolerance = self._tolerance_for_failure(reported, action, twin)
                if tolerance:
                    excuses.append(Excuse(tolerance, self._whole_response(action, twin)))
            is_possible = all(not self.has_failed(twin) for action, twin in pairs if twin and action.succeeded)
            impossible = () if is_possible else tuple(action.name for action in actions if action.succeeded)
            hidden, guesses = self._behind_masks(observation, serial, pairs)
            excuses += guesses
            responses = self._wrong_responses(pairs) if self.is_race else []
            wrong = changes + hidden or responses
            is_stale = bool(stale) and not wrong and not impossible
            if is_stale and self._may_stay_stale(observation):
                yield Comparison(actions, None, excuses + [Excuse(Tolerance.STALE_CACHE, change) for change in stale])
                continue
            names = tuple(twin.name for twin in serial.actions)
            shown = tuple(stale if is_stale else wrong)
            difference = Difference(shown, names, impossible, is_stale, (*responses, *stale))
            yield Comparison(actions, difference if shown or impossible else None, excuses)

    def _behind_masks(
        self, observation: Observation, serial: Observation, pairs: Sequence[_Pair]
    ) -> tuple[list[Change], list[Excuse]]:
        """Return the wrong references, times and orders, and the excuses of those that may be right."""
        found, expected = list(observation.data), list(serial.data)
        for action, twin in pairs:
            is_compared = self.is_race and action.is_response_ordered and self._response(action) == self._response(twin)
            if is_compared and action.response and twin and twin.response:
                found.append(action.response)
                expected.append(twin.response)
        compared = [[entry for entry in data if not self._is_cached(entry)] for data in (found, expected)]
        hidden = [[value for entry in data for value in self.noise.hidden_values(entry)] for data in compared]
        (began, ended), (serial_began, serial_ended) = observation.period, serial.period
        earliest, latest = began - serial_ended, ended - serial_began + self.clock_shift
        distant, nearby = wrong_times(hidden[0], hidden[1], earliest, latest)
        orders = wrong_orders(compared[0], compared[1], self.noise)
        moves = [change for change in orders if is_rearranged(change.entry.resource, self.serial_runs, self.noise)]
        guesses = [Excuse(Tolerance.NEARBY_TIME, change) for change in nearby]
        guesses += [Excuse(Tolerance.PUSH_ORDER, change) for change in orders if change not in moves]
        return wrong_references(*hidden) + distant + moves, guesses

    # ---- Responses

    def has_failed(self, action: ActionResult) -> bool:
        """Return whether an action has reported an error or a conflict, in whatever way its API does that.

        Many APIs report errors with status 200 and a code in the body, and a form shows its errors on another page.
        So a response is a failure if its status fields differ from those of all successes. If the action has not done
        its writes, so is a value that no successful write has in its response. Both are guesses.
        """
        results = [other for run in self.serial_runs for other in run.actions if other.name == action.name]
        successes = [other for other in results if other.succeeded and other.response]
        if not action.succeeded or action.status >= 500:
            return True
        if not successes or action.response is None:
            return False
        if action.status >= 400:
            return True
        # A rejected request may write a log entry too, but its status fields differ from those of the action alone.
        alone = [self._status_of(first) for first in self._firsts(action)]
        accepted = [other for other in successes if not alone or self._status_of(other) in alone]
        writing = [other for other in accepted if other.has_written and not self._is_reader(action)]
        shape = self._shape(action)
        if not shape and action.status < 300 and action.status in [other.status for other in successes]:
            # Spring MVC sends an empty response if it mistakes a lost database connection for a lost client. Clients
            # take that for success, even where the usual response has a body.
            return False
        if not writing:
            # The values in a read-only action's response depend on the data, so they cannot indicate an error.
            return self._has_new_field(shape, successes)
        shared = set.intersection(*(set(self._shape(other).items()) for other in writing))
        status = {item for item in shared if item[0] in (*STATUS_FIELDS, "body.status")}
        if not status <= set(shape.items()):
            return True
        if action.has_written and action.status < 300 and action.status in [other.status for other in writing]:
            return not status and self._has_new_field(shape, successes)
        written = [other for run in self.serial_runs for other in run.actions if other.succeeded and other.has_written]
        is_unusual = self._has_new_value(action, written) or action.status not in [other.status for other in writing]
        # When the application swallows an injected error, its status fields report success, but other values differ.
        return (self.is_race or not status) and is_unusual and not shared <= set(shape.items())

    def _has_new_value(self, action: ActionResult, others: Sequence[ActionResult]) -> bool:
        usual = {item for other in others for item in self._shape(other).items()}
        return any(value != "[]" for _, value in self._shape(action).items() - usual)  # A deletion may empty a list.

    def _status_of(self, action: ActionResult) -> dict[str, str]:
        return {name: value for name, value in self._shape(action).items() if name in STATUS_FIELDS}

    def _firsts(self, action: ActionResult) -> list[ActionResult]:
        """Return the results of an action in the serial runs that begin with it."""
        return [first for run in self.serial_runs for first in run.actions[:1] if first.name == action.name]

    def _has_new_field(self, shape: Mapping[str, str], successes: Sequence[ActionResult]) -> bool:
        """Return whether a body has a field, such as ``error``, that no successful response has."""
        usual = {_top_level(name) for other in successes for name in self._shape(other)}
        return any(name.startswith("body.") and _top_level(name) not in usual for name in shape)

    def _tolerance_for_success(
        self, action: ActionResult, twin: ActionResult | None, serial: Observation, is_distinct: bool
    ) -> Tolerance | None:
        """Return why a successful action need not respond as it does in a serial run, if there is such a reason."""
        if not action.succeeded or twin is None:
            return None
        if self.has_failed(twin):
            if action.name in self.deletions and {other.deletion for other in serial.actions} == {twin.deletion}:
                return Tolerance.REPEATED_DELETION
            # A deletion that is refused for another reason, such as a paid order, must not report success.
            return Tolerance.LATE_DELETION if action.name in self.deletions and twin.status in _GONE else None
        is_compared = self.is_race and action.is_response_ordered and not action.retried_error
        return Tolerance.MIXED_RESPONSE if is_compared and is_distinct and self._mixes_orders(action, twin) else None

    def _tolerance_for_failure(
        self, reported: ActionResult, action: ActionResult, twin: ActionResult | None
    ) -> Tolerance | None:
        """Return the guess that is needed to count an action as failed. ``reported`` is its result before any guess."""
        if action.succeeded:
            return None
        if twin is not None:
            has_all_effects = not self.is_race and not self.has_failed(twin)
            if has_all_effects or (reported.succeeded, self._response(action)) == (
                twin.succeeded,
                self._response(twin),
            ):
                return None
        if reported.succeeded and reported.status < 400:
            return Tolerance.UNUSUAL_RESPONSE
        return Tolerance.FAILED_COMMAND if self.is_race and action.response is None else None

    def _whole_response(self, action: ActionResult, twin: ActionResult | None) -> Change:
        """Describe an excused response. The body is included, because the user needs it to settle a doubt."""
        response, expected = self._response(action), self._response(twin)
        if response is None:
            return Change(ChangeKind.MISSING, DataEntry(EntryKind.RESPONSE, f"response to {action.name}", {}))
        return Change(ChangeKind.CHANGED if expected else ChangeKind.EXTRA, response, expected)

    def _mixes_orders(self, action: ActionResult, twin: ActionResult) -> bool:
        """Return whether a write's response is unusual only in that it has values from another serial order.

        Most handlers respond with the object that they have saved, and some read it again for that. Whether another
        request's change already shows there does not matter, because that change may also come a moment later.
        """
        fields, expected = self._shape(action), self._shape(twin)
        is_alike = action.status == twin.status and set(map(_top_level, fields)) == set(map(_top_level, expected))
        if fields == expected or not is_alike or not action.has_written or self._is_reader(action):
            return False
        results = [other for run in self.serial_runs for other in run.actions if other.name == action.name]
        return not self._has_new_value(action, results)

    def _has_distinct_responses(self, observation: Observation, serial: Observation) -> bool:
        """Return False if two callers get the same value, such as an invoice number, that differs in every order."""
        orders = [serial, *self._alike(serial)]
        personal = set.intersection(*(self._shared_fields(run, are_equal=False) for run in orders))
        return personal.isdisjoint(self._shared_fields(observation, are_equal=True))

    def _shared_fields(self, run: Observation, *, are_equal: bool) -> set[str]:
        """Return the fields that two responses of a run both have, with either equal or different values."""
        pairs = combinations(map(self._shape, run.actions), 2)
        fields = [(name, one[name] == other[name]) for one, other in pairs for name in one.keys() & other.keys()]
        return {name for name, is_equal in fields if is_equal == are_equal}

    def _is_reader(self, action: ActionResult) -> bool:
        """Return whether an action writes nothing but a cache when it runs first.

        Later positions in a run are ignored, because even a read-only action may fill a cache after another action.
        """
        if any(read.name == action.name for run in self.serial_runs for read in run.later_reads):
            return True
        return any(not first.has_written for first in self._firsts(action))

    def _response(self, action: ActionResult | None) -> DataEntry | None:
        return self.noise.mask(action.response) if action and action.response else None

    def _shape(self, action: ActionResult) -> dict[str, str]:
        response = self._response(action)
        fields = response.fields if response else {}
        return {name: without_ids_and_times(value) for name, value in fields.items() if name != "status"}

    def _wrong_responses(self, pairs: Sequence[_Pair]) -> list[Change]:
        changes = []
        for last_attempt, twin in pairs:
            action = last_attempt._replace(response=last_attempt.retried_error or last_attempt.response)
            response, expected = self._response(action), self._response(twin)
            fails_in_any_case = twin is not None and twin.status == action.status >= 500
            if response is None or response == expected or fails_in_any_case:
                continue
            is_free = not action.is_response_ordered or self._reports_conflict(action, twin)
            if action.status >= 500 or not is_free:
                changes.append(_response_change(response, expected))
        return changes

    def _reports_conflict(self, action: ActionResult, twin: ActionResult | None) -> bool:
        """Return whether an action was legitimately rejected because of the concurrent action.

        ``twin`` is the same action in the serial run, if that run includes it.
        """
        if action.succeeded or (twin and twin.has_written and not self.has_failed(twin)):
            return False
        results = [other for run in self.serial_runs for other in run.actions if other.name == action.name]
        if action.status in (401, 404) and all(other.status != action.status for other in results):
            return False  # It has missed a row or a login that exists in every order.
        if not self._is_reader(action):
            return True
        # If a read-only action briefly finds no data, it has seen a half-done write. That is a bug, not a conflict.
        is_list = any(name.startswith("body.*") for name in self._shape(action))
        return action.status in _TRY_AGAIN or (action.status < 400 and not is_list)

    # ---- Caches

    def _is_cached(self, entry: DataEntry) -> bool:
        if entry.kind is not EntryKind.KEY or not self.noise.caches:
            return False
        resource = (self.noise.normalize(entry) or entry).resource
        # Some libraries put a random version into their keys, so no other run has the same name.
        is_versioned = resource.startswith(tuple(self.noise.cache_prefixes)) and resource not in self._serial_resources
        return is_versioned or key_family(resource) in self.noise.caches

    def _alike(self, serial: Observation) -> list[Observation]:
        """Return the serial runs with the same actions, in any order."""
        names = sorted(action.name for action in serial.actions)
        return [run for run in self.serial_runs if sorted(action.name for action in run.actions) == names]

    def _with_same_data(self, serial: Observation) -> list[Observation]:
        """Return the serial runs with the same actions that differ from this one only in their caches."""
        return [run for run in self._alike(serial) if run is serial or self._uncached(run) == self._uncached(serial)]

    def _uncached(self, run: Observation) -> Counter[DataEntry]:
        return self.noise.apply(entry for entry in run.data if not self._is_cached(entry))

    @cached_property
    def _judged_keys(self) -> set[str]:
        """The keys that the later reads fill. There are none if these reads never show the effect of an action."""
        responses = {tuple(map(self._response, run.later_reads)) for run in self.serial_runs if run.later_reads}
        readers = {read.name for run in self.serial_runs for read in run.later_reads}
        runs = [run for run in self.serial_runs if {action.name for action in run.actions} <= readers]
        filled = [entry for run in runs for entry in self.noise.apply(run.data) - self.noise.apply(self.seed)]
        return {entry.resource for entry in filled} if len(responses) > 1 else set()

    def _tolerance_for_cache(self, change: Change, observation: Observation, serial: Observation) -> Tolerance | None:
        """Return why a cache may differ. If no read can judge a key, a value that does not fit the data is wrong."""
        entry = change.entry
        if not self._is_cached(entry):
            return None
        is_guessed = key_family(entry.resource) in self.noise.guessed_caches
        # Two readers may both fill a cache. But what a POST stores twice may be its result.
        is_added = change.kind is ChangeKind.EXTRA or (change.kind is ChangeKind.DOUBLED and not is_guessed)
        if is_added and any(entry in self.noise.apply(run.data) for run in self._with_same_data(serial)):
            return Tolerance.CACHE
        is_judged = bool(observation.later_reads) and entry.resource in self._judged_keys
        if is_judged or change.kind is ChangeKind.MISSING:
            # Only a later read can show that a key was not the only copy of a request's write.
            is_proven = is_judged or all(action.is_safe for action in serial.actions)
            return Tolerance.CACHE if is_proven and not is_guessed else Tolerance.POSSIBLE_CACHE
        resources = {other.resource for run in self._alike(serial) for other in self.noise.apply(run.data)}
        return Tolerance.UNREAD_CACHE if entry.resource not in resources or change.columns == [EXPIRES] else None

    def _may_stay_stale(self, observation: Observation) -> bool:
        """Return whether expiry is the remedy, because no application can invalidate a cache that it cannot reach."""
        lifetimes = [entry.ttl for entry in observation.data if self._is_cached(entry)]
        is_reader_broken = any(read.status >= 500 for read in observation.later_reads)  # Its pool may have the fault.
        expires = all(ttl is not None and ttl <= waits.LEASE for ttl in lifetimes)
        return not self.is_race and (expires or is_reader_broken)

    def _stale_reads(self, observation: Observation, serial: Observation) -> list[Change]:
        """Return the later reads whose responses follow no serial order of the actions."""
        runs = [run for run in self._with_same_data(serial) if run.later_reads] if observation.later_reads else []
        changes = []
        for index, read in enumerate(observation.later_reads):
            response = self._response(read)
            allowed = [self._response(run.later_reads[index]) for run in runs]
            if response and allowed and response not in allowed:
                change = _response_change(response, allowed[0])
                changes.append(replace(change, entry=replace(change.entry, resource=f"later {response.resource}")))
        return changes

    # ---- Data

    def _compare_data(
        self, observation: Observation, serial: Observation, *, has_failure: bool
    ) -> tuple[list[Change], list[Excuse]]:
        """Return the changes that nothing excuses, and the excuses of the others."""
        (found, copies), (expected, expected_copies) = self._data(observation.data), self._data(serial.data)
        redelivered = (found - expected) & self._redeliveries(observation.data)
        excuses = [Excuse(Tolerance.CORRELATION_ID, Change(ChangeKind.DOUBLED, entry)) for entry in redelivered]
        for entry in copies - expected_copies:
            is_allowed = entry.kind is EntryKind.RECORD or _is_idempotent(entry)
            tolerance = Tolerance.REPEATED_MESSAGE if is_allowed else Tolerance.REPEATED_CALL
            excuses.append(Excuse(tolerance, Change(ChangeKind.DOUBLED, entry)))
        # If the fault-free run sends two equal messages, both are meant to arrive.
        unsent = [entry for entry in (expected_copies - copies).elements() if not _is_idempotent(entry)]
        changes = self._changes(expected, found - redelivered) + [Change(ChangeKind.MISSING, entry) for entry in unsent]
        sessions = self._new_tokens(observation) if has_failure and changes else set()
        wrong = []
        for change in changes:
            whole = self._tolerance_for_cache(change, observation, serial)
            whole = whole or self._tolerance_for_entry(change, sessions, has_failure=has_failure)
            by_field = [self._tolerance_for_field(change, name, has_failure=has_failure) for name in change.columns]
            tolerances = [whole] if whole else by_field
            if tolerances and all(tolerances):
                excuses += [Excuse(tolerance, change) for tolerance in dict.fromkeys(tolerances) if tolerance]
            elif change.entry.resource in self.queues and not change.was_in_seed:
                excuses.append(Excuse(Tolerance.QUEUE, change))
            elif change.entry.resource in self.library_data:
                excuses.append(Excuse(Tolerance.LIBRARY, change))
            else:
                wrong.append(change)
        return wrong, excuses

    def _changes_by_backlog(self, serial: Observation) -> list[Change]:
        """Return how a run with late workers differs from the nearest one in which they have kept up."""
        usual = [run for run in self._alike(serial) if not run.is_backlog] if serial.is_backlog else []
        return min((self._compare_data(serial, run, has_failure=False)[0] for run in usual), key=len, default=[])

    def _data(self, data: Sequence[DataEntry]) -> tuple[Counter[DataEntry], Counter[DataEntry]]:
        """Mask the data, and split it into the entries to compare and the permitted duplicates of messages."""
        entries: Counter[DataEntry] = Counter()
        copies: Counter[DataEntry] = Counter()
        sent: set[tuple[DataEntry, tuple[str, ...]]] = set()
        for entry in data:
            masked = self.noise.mask(entry)
            if masked is None:
                continue
            if self._may_be_repeated(entry):
                message = (masked, self._ids_of_message(entry))
                if message in sent:
                    copies[masked] += 1
                    continue
                sent.add(message)
            entries[masked] += 1
        return entries, copies

    def _may_be_repeated(self, entry: DataEntry) -> bool:
        if self.is_race and entry.kind in (EntryKind.CALL, EntryKind.MAIL):
            return _is_idempotent(entry)
        return entry.kind.is_message

    def _ids_of_message(self, entry: DataEntry) -> tuple[str, ...]:
        """Return the values by which a receiver can recognise a duplicate.

        A retry with a new idempotency key therefore counts as a different message.
        """
        if entry.identity:
            return (entry.resource, *(entry.fields[name] for name in entry.identity))
        normal = self.noise.normalize(entry) or entry
        return tuple(sorted(map(without_times, normal.fields.values())))

    def _redeliveries(self, data: Sequence[DataEntry]) -> Counter[DataEntry]:
        """Return the masked records that repeat another one in everything but its correlation id."""
        records = [entry for entry in data if entry.kind is EntryKind.RECORD]
        uncorrelated = []
        for record in records:
            masked = self.noise.mask(record) or record
            headers = {name: value for name, value in masked.fields.items() if _CORRELATION.fullmatch(name)}
            uncorrelated.append(replace(record, fields={**record.fields, **headers}))
        return self._data(records)[0] - self._data(uncorrelated)[0]

    def _changes(self, expected: Counter[DataEntry], found: Counter[DataEntry]) -> list[Change]:
        missing = by_resource((expected - found).elements())
        changes = []
        for entry in (found - expected).elements():
            versions = [other for other in missing[entry.resource] if _same_identity(entry, other)]
            if versions:
                version = min(versions, key=lambda other: len(differing_fields(entry, other)))
                missing[entry.resource].remove(version)
                kind = ChangeKind.STALE if self._is_stale(entry, version) else ChangeKind.CHANGED
                changes.append(Change(kind, entry, version))
            else:
                changes.append(Change(ChangeKind.DOUBLED if entry in expected else ChangeKind.EXTRA, entry))
        for entries in missing.values():
            changes += [Change(ChangeKind.MISSING, entry) for entry in entries]
        changes = [replace(change, was_in_seed=bool(self._originals(change.entry))) for change in changes]
        return sorted(changes, key=lambda change: (change.entry.resource, change.kind.value))

    def _originals(self, entry: DataEntry) -> list[DataEntry]:
        return [original for original in self._seed_groups[entry.resource] if _same_identity(entry, original)]

    @cached_property
    def _seed_groups(self) -> Groups:
        return by_resource(self.noise.apply(self.seed))

    @cached_property
    def _serial_resources(self) -> set[str]:
        return {entry.resource for run in self.serial_runs for entry in self.noise.apply(run.data)}

    def _is_stale(self, entry: DataEntry, expected: DataEntry) -> bool:
        wrong_fields = set(differing_fields(entry, expected))
        return any(wrong_fields.isdisjoint(differing_fields(entry, original)) for original in self._originals(entry))

    # ---- Differences that a correct application can have

    def _new_tokens(self, observation: Observation) -> set[str]:
        """Return the tables that have new sessions or similar rows, which expire and have a random token as their key.

        Only the caller could use such a row, and a caller that has got an error has not learned the token. There
        are no such tables if the action changes anything else but times, because the row may be what it has paid for.
        """
        tables, old = set(), set(self.seed)
        for entry in (entry for run in (observation, *self.serial_runs) for entry in run.data if entry not in old):
            if entry.kind is EntryKind.ROW and len(entry.identity) == 1:
                key = entry.fields.get(entry.identity[0], "")
                is_random = key != (self.noise.mask(entry) or entry).fields.get(entry.identity[0])
                expires = any(time > self.unix_time + waits.EXPIRY_MIN for time in stored_times([entry]))
                if is_random and expires and _TOKEN.fullmatch(key) and not _UUID.fullmatch(key):
                    tables.add(entry.resource)
        for run in self.serial_runs if tables else ():
            for change in self._changes(self.noise.apply(self.seed), self.noise.apply(run.data)):
                only_times = {change.entry.fields.get(name) for name in change.columns} == {TIME}
                if change.entry.resource not in tables and not only_times and not self._is_cached(change.entry):
                    return set()
        return tables

    def _tolerance_for_entry(self, change: Change, sessions: Collection[str], *, has_failure: bool) -> Tolerance | None:
        entry = change.entry
        if self.noise.is_bookkeeping(entry.resource):
            return Tolerance.BOOKKEEPING
        if SIGNAL in entry.fields:
            return Tolerance.SIGNAL
        if entry.resource in sessions and not change.was_in_seed:
            return Tolerance.SESSION
        if entry.ttl is None:
            return None
        is_brief = entry.ttl < waits.CALLER_TIMEOUT
        may_have_expired = change.kind is ChangeKind.MISSING and is_brief
        is_added = change.kind in (ChangeKind.EXTRA, ChangeKind.DOUBLED)
        is_note = is_added and self.has_workers and (is_brief or entry.resource not in self._serial_resources)
        is_repeated_write = change.kind in (ChangeKind.CHANGED, ChangeKind.DOUBLED) and not has_failure
        is_left_to_expire = not self.is_race and entry.ttl <= waits.LEASE and not is_repeated_write
        return Tolerance.EXPIRING_KEY if may_have_expired or is_note or is_left_to_expire else None

    def _tolerance_for_field(self, change: Change, name: str, *, has_failure: bool) -> Tolerance | None:
        assert change.expected is not None
        value, expected = change.entry.fields.get(name, ""), change.expected.fields.get(name, "")
        is_later = any(value.replace(shown, true) == expected for shown, true in self.true_dates.items())
        if value and is_later and change.entry not in self.noise.apply(self.before_recovery):
            return Tolerance.LATER_DATE
        if self.noise.is_bookkeeping(change.entry.resource, name):
            return Tolerance.BOOKKEEPING
        if has_failure and TIME in (value, expected) and without_times(value) == without_times(expected):
            return Tolerance.ACCESS_TIME
        is_new_job = self.has_workers and not change.entry.kind.is_message and not change.was_in_seed
        return Tolerance.ATTEMPTS if not self.is_race and is_new_job and _RETRY_RECORD.search(name) else None


def changes_between(noise: Noise, before: Sequence[DataEntry], after: Sequence[DataEntry]) -> list[Change]:
    """Return all changes of the masked data, except for bookkeeping."""
    changes = Checker(noise, before, ())._changes(noise.apply(before), noise.apply(after))
    return [
        change
        for change in changes
        if not all(noise.is_bookkeeping(change.entry.resource, name) for name in change.columns or [""])
    ]


def _is_idempotent(message: DataEntry) -> bool:
    is_call = message.kind is EntryKind.CALL
    return is_call and (bool(message.identity) or message.resource.startswith(_IDEMPOTENT_METHODS))


def _top_level(name: str) -> str:
    return ".".join(name.split(".")[:2])


def _pairings(actions: Sequence[ActionResult], serial: Sequence[ActionResult]) -> Iterator[list[_Pair]]:
    """Yield each way to pair a run's actions with those of a serial run, which may lack the failed ones."""
    if len(serial) > len(actions):
        return
    for twins in permutations([*serial, *[None] * (len(actions) - len(serial))]):
        pairs = list(zip(actions, twins, strict=True))
        if all(twin.name == action.name if twin else not action.succeeded for action, twin in pairs):
            yield pairs


def _response_change(response: DataEntry, expected: DataEntry | None) -> Change:
    """Describe a wrong response. If the status is wrong, the body is omitted, because it is usually an error page."""
    if expected and expected.fields.get("status") == response.fields.get("status"):
        return Change(ChangeKind.CHANGED, response, expected)
    status = replace(response, fields={"status": response.fields.get("status", "")})
    if expected is None:
        return Change(ChangeKind.EXTRA, status)
    return Change(ChangeKind.CHANGED, status, replace(expected, fields={"status": expected.fields.get("status", "")}))


def _same_identity(entry: DataEntry, other: DataEntry) -> bool:
    same_resource = (entry.kind, entry.resource) == (other.kind, other.resource)
    return same_resource and all(entry.fields.get(name) == other.fields.get(name) for name in entry.identity)


def _distance(comparison: Comparison) -> tuple[bool, bool, bool, int, int, int]:
    """Return the sort key that puts the smallest difference first.

    In a tie, the serial run with more actions wins, because "the event is missing" is more helpful than "a row is new".
    """
    difference = comparison.difference
    assert difference is not None
    columns = sum(len(change.columns) for change in difference.changes)
    size = len(difference.changes)
    is_run_wrong = not difference.has_stale_cache
    return bool(difference.impossible), difference.has_wrong_data, is_run_wrong, size, -len(difference.serial), columns

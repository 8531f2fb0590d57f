"""The one verdict of a search: the final data must equal that of some serial run without faults.

That run must have every action that reported success, and the action must succeed there too. An action that failed may
be present or absent, because its caller cannot know which. This module does no I/O.
"""

import json
from collections import Counter
from collections.abc import Iterator, Sequence
from fnmatch import fnmatchcase
from typing import NamedTuple

from quorate.errors import QuorateError
from quorate.explore.data import Change, ChangeKind, DataEntry, Difference, differing_fields
from quorate.explore.findings import ActionResult
from quorate.explore.masks import Masks, by_resource


class UnstableDataError(QuorateError):
    """Two runs of the same actions without faults have left data that no mask makes equal."""


class Observation(NamedTuple):
    """The actions of a run, and the data after it."""

    actions: Sequence[ActionResult]
    data: Sequence[DataEntry]
    seed: Sequence[DataEntry] | None = None
    """The data before the run, if another run of the set-up has made it."""


class CheckResult(NamedTuple):
    """The verdict on a run. ``difference`` is None if its data is allowed."""

    difference: Difference | None
    accepted: bool = False
    """Whether the scenario accepts the difference."""
    repeated: Sequence[str] = ()
    """The destinations that got a message again with the same ids."""


class _SerialRun(NamedTuple):
    actions: Sequence[ActionResult]
    data: Counter[DataEntry]


class DataChecker:
    """Compares runs with the recordings.

    Args:
        seed: The data before every run.
        serial_runs: All recordings. Repetitions show which values are random.
        ignore: Shell patterns for the resources and fields that are not compared.
        accept: Shell patterns for the signatures of harmless differences.
        restart: The data before and after a restart of the idle apps.

    Raises:
        UnstableDataError: Repetitions have left different numbers of entries.
    """

    def __init__(
        self,
        seed: Sequence[DataEntry],
        serial_runs: Sequence[Observation],
        ignore: Sequence[str] = (),
        accept: Sequence[str] = (),
        restart: tuple[Sequence[DataEntry], Sequence[DataEntry]] = ((), ()),
    ) -> None:
        self._accept = accept
        self._masks = Masks(seed, ignore)
        for run in serial_runs:
            self._masks.learn_seed(run.seed or seed)
        repetitions = list(_repetitions(serial_runs))
        for first, again in repetitions:
            self._masks.learn_names(first.data, again.data)
        for first, again in repetitions:
            if uneven := self._masks.learn_fields(first.data, again.data):
                raise UnstableDataError(_instability(first.actions, uneven, ignore))
        recordings = [run.data for run in serial_runs]
        self._masks.learn_registries(*restart, recordings)
        self._masks.learn_traces(*restart, recordings)

        self._seed, _ = self._masks.apply(seed)
        self._serial_runs = [_SerialRun(run.actions, self._masks.apply(run.data)[0]) for run in serial_runs]
        if all(run.actions for run in serial_runs):
            self._serial_runs.append(_SerialRun((), self._seed))

    @property
    def notes(self) -> list[str]:
        """Sentences about what the verdict does not compare."""
        notes = []
        if locations := ", ".join(f"{resource}.{name}" for resource, name in sorted(self._masks.unstable)):
            notes.append(f"These fields differ between runs without faults, and were not compared: {locations}")
        if resources := ", ".join(sorted({trace.resource for trace in self._masks.traces})):
            notes.append(f"The entries that a mere restart adds or removes were not compared: {resources}")
        return notes

    def is_registration(self, entry: DataEntry) -> bool:
        return self._masks.is_registration(entry)

    def check(self, observation: Observation) -> CheckResult:
        """Return how a run's data differs from the nearest data that is allowed for its actions."""
        if observation.seed:
            self._masks.learn_seed(observation.seed)
        data, repeated = self._masks.apply(observation.data)
        comparable, allowed = self._runs_for(observation.actions)
        redeliveries = self._masks.redeliveries(observation.data)
        for run in allowed:
            surplus = data - run.data
            if run.data <= data and surplus <= redeliveries:
                return CheckResult(None, repeated=sorted({*repeated, *(entry.resource for entry in surplus)}))

        impossible = () if allowed else tuple(_succeeded(observation.actions).elements())
        differences = [
            Difference(self._changes(run.data, data), tuple(action.name for action in run.actions), impossible)
            for run in allowed or comparable
        ]
        nearest = min(differences, key=_distance)
        signature = nearest.signature
        accepted = any(signature == pattern or fnmatchcase(signature, pattern) for pattern in self._accept)
        return CheckResult(nearest, accepted, repeated)

    def _runs_for(self, actions: Sequence[ActionResult]) -> tuple[list[_SerialRun], list[_SerialRun]]:
        """Return the runs that have no other actions, and those among them that also have all the successes."""
        attempted, succeeded = _attempted(actions), _succeeded(actions)
        comparable = [run for run in self._serial_runs if _attempted(run.actions) <= attempted]
        return comparable, [run for run in comparable if succeeded <= _succeeded(run.actions)]

    def _changes(self, expected: Counter[DataEntry], found: Counter[DataEntry]) -> tuple[Change, ...]:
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
        return tuple(sorted(changes, key=lambda change: (change.entry.resource, change.kind.value)))

    def _is_stale(self, entry: DataEntry, expected: DataEntry) -> bool:
        wrong_fields = set(differing_fields(entry, expected))
        originals = [original for original in self._seed if _same_identity(entry, original)]
        return any(wrong_fields.isdisjoint(differing_fields(entry, original)) for original in originals)


def _sizes(data: Counter[DataEntry]) -> Counter[str]:
    return Counter(entry.resource for entry in data.elements())


def _attempted(actions: Sequence[ActionResult]) -> Counter[str]:
    return Counter(action.name for action in actions)


def _succeeded(actions: Sequence[ActionResult]) -> Counter[str]:
    return Counter(action.name for action in actions if action.succeeded)


def _same_identity(one: DataEntry, other: DataEntry) -> bool:
    same_resource = (one.kind, one.resource) == (other.kind, other.resource)
    return same_resource and all(one.fields.get(name) == other.fields.get(name) for name in one.identity)


def _distance(difference: Difference) -> tuple[int, int, int]:
    """Order differences by size. A tie goes to the longer run: "the event is missing" says more than "a row is new"."""
    columns = sum(len(change.columns) for change in difference.changes)
    return len(difference.changes), -len(difference.serial), columns


def _repetitions(runs: Sequence[Observation]) -> Iterator[tuple[Observation, Observation]]:
    """Yield each run that repeats an earlier one, after that one."""
    first_runs: dict[tuple[ActionResult, ...], Observation] = {}
    for run in runs:
        first = first_runs.setdefault(tuple(run.actions), run)
        if first is not run:
            yield first, run


def _instability(actions: Sequence[ActionResult], uneven: dict[str, tuple[int, int]], ignore: Sequence[str]) -> str:
    workload = " then ".join(action.name for action in actions) or "the idle application"
    lines = [f"the data differs between two runs of {workload} without faults; expected the same number of entries:"]
    lines += [f"  {resource}: {first}, and then {second}" for resource, (first, second) in uneven.items()]
    lines.append("If the application was still working, raise `quiet`. If this data is only bookkeeping, set:")
    lines.append(f"  ignore = {json.dumps([*ignore, *uneven], ensure_ascii=False)}")
    return "\n".join(lines)

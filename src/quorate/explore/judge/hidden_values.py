"""Checks the generated ids and times that masking removes from the main comparison.

These values differ in every run, but the relations between them must stay the same. Without this check, the search
would miss an order line that points to the wrong new order, or a subscription that ends in 30 days instead of 60.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import Final

from quorate.explore.common.data import TIME, Change, ChangeKind, DataEntry, EntryKind
from quorate.explore.judge.noise import HiddenValue, unix_seconds

_UNIQUE_LENGTH: Final = 6
"""The minimum length of a value that counts as an id. A shorter random value may occur twice by chance."""
_ROUNDING: Final = 2
"""The seconds by which a time may differ because it is rounded to whole seconds."""
_NEARBY: Final = 1800
"""The seconds of ``Tolerance.NEARBY_TIME``."""

_Field = tuple[EntryKind, str, str]
"""The kind and the resource of an entry, and the name of a field."""


def wrong_references(found: Sequence[HiddenValue], expected: Sequence[HiddenValue]) -> list[Change]:
    """Return a change if the new ids connect the rows and responses differently than in the fault-free run.

    A field with more or fewer ids is left out, because the main comparison judges its missing or extra entries.
    """
    counts, expected_counts = (Counter(map(_field, values)) for values in (found, expected))
    even = {field for field, count in counts.items() if count == expected_counts[field]}
    uses, expected_uses = _uses(found, even), _uses(expected, even)
    unexpected, missing = sorted(uses - expected_uses, key=len), sorted(expected_uses - uses, key=len)
    if not unexpected or not missing:
        return []
    fields, expected_fields = Counter(unexpected[-1]), Counter(missing[-1])
    field = next(iter((fields - expected_fields) + (expected_fields - fields)))
    return [_change(field, f"the same new id in {fields[field]} entries", f"{expected_fields[field]} entries")]


def _field(value: HiddenValue) -> _Field:
    return value.entry.kind, value.entry.resource, value.field


def _uses(values: Sequence[HiddenValue], compared: Collection[_Field]) -> Counter[tuple[_Field, ...]]:
    """For each generated id, list the compared fields that contain it, and count how often each list occurs.

    A value counts as an id only if it identifies an entry or appears in a response.
    """
    fields = defaultdict(list)
    ids = set()
    for entry, name, text, placeholder in values:
        is_lasting = entry.ttl is None and not entry.kind.is_message
        if is_lasting and placeholder != TIME and len(text) >= _UNIQUE_LENGTH:
            fields[text].append((entry.kind, entry.resource, name))
            if entry.kind is EntryKind.RESPONSE or name in entry.identity:
                ids.add(text)
    lists = ([field for field in fields[text] if field in compared] for text in sorted(ids))
    return Counter(tuple(sorted(some, key=str)) for some in lists if some)


def wrong_times(
    found: Sequence[HiddenValue], expected: Sequence[HiddenValue], earliest: float, latest: float
) -> tuple[list[Change], list[Change]]:
    """Return the times that the passing of time does not explain: first the distant ones, and then the nearby ones.

    A moment of this run is from ``earliest`` to ``latest`` seconds later than a moment of the expected one.
    """
    times, expected_times = _times(found), _times(expected)
    distant: list[Change] = []
    nearby: list[Change] = []
    for field, moments in times.items():
        if len(moments) != len(expected_times[field]):
            continue
        for (seconds, text), (usual, usual_text) in zip(sorted(moments), sorted(expected_times[field]), strict=True):
            excess = max(earliest - (seconds - usual), (seconds - usual) - latest)
            is_in_minutes = seconds % 60 == usual % 60 == 0
            if seconds != usual and excess > (60 if is_in_minutes else _ROUNDING):
                change = _change(field, text, f"about {usual_text}")
                (distant if excess > _NEARBY else nearby).append(change)
    return distant, nearby


def _times(values: Sequence[HiddenValue]) -> defaultdict[_Field, list[tuple[float, str]]]:
    """Return the times in each field, as Unix time and as text."""
    times = defaultdict(list)
    for entry, name, text, placeholder in values:
        if placeholder == TIME:
            with suppress(ValueError):
                times[entry.kind, entry.resource, name].append((unix_seconds(text), text))
    return times


def _change(field: _Field, value: str, expected: str) -> Change:
    kind, resource, name = field
    entry, expected_entry = (DataEntry(kind, resource, {name: text}) for text in (value, expected))
    return Change(ChangeKind.CHANGED, entry, expected_entry)

"""Removes from the data what legitimately differs between runs: times, generated ids and random values."""

import re
import socket
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from fnmatch import fnmatchcase
from functools import lru_cache
from typing import Final

from quorate.explore.data import DataEntry, EntryKind
from quorate.explore.payloads import TIME

NEW_ID: Final = "<id>"

_ID: Final = r"""
    [0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}           # a UUID
    | (?<![0-9A-Za-z]) (?:
        [0-9a-f]{24,}                                              # a UUID without hyphens, an ObjectId or a token
        | 0[0-9A-HJKMNP-TV-Z]{25}                                  # a ULID
    ) (?![0-9A-Za-z])
    | (?<!\d) (?:900\d{6} | 899999\d{3}) (?!\d)                    # near FIRST_NEW_ID; Hibernate counts back from it
"""
_TIME: Final = r"""
    \d{4}-\d\d-\d\d[T\ ]\d\d:\d\d (?::\d\d(?:[.,]\d+)?)? (?:Z|[+-]\d\d(?::?\d\d)?)?     # ISO 8601
    | [A-Z][a-z]{2},\ \d\d?\ [A-Z][a-z]{2}\ \d{4}\ \d\d:\d\d:\d\d                       # HTTP and email
    | (?<!\d) (?:1[6-9]|2[01])\d{8} (?:\d{3}){0,3} (?:\.\d+)? (?!\d)    # Unix time from 2020 to 2039, in s to ns
"""
_ID_OR_TIME: Final = re.compile(f"(?P<id>{_ID})|{_TIME}", re.VERBOSE)
"""One pattern, so that digits inside an id are never taken for a time. Times cannot be learned like random values,
because two recordings may run in the same second."""
_HOST: Final = re.escape(socket.gethostname())
_PROCESS: Final = re.compile(rf"\b(?:{_HOST}:\d+(?::[0-9a-f]{{6,}})?|\d+@{_HOST})\b")
"""The usual names of a process, as the holder of a lease: this host and a PID, perhaps with a random suffix."""
_CORRELATION: Final = re.compile(r"headers\..*correlation[-_]?id", re.IGNORECASE)
"""It names a conversation, not a message. An id in any other header may be the one by which receivers drop copies."""
_TOKEN_LENGTH_MIN: Final = 12
"""A random value of this length is unique, so it can be replaced wherever it occurs. A number such as 7 is not."""
_NUMBER: Final = re.compile(r"\d+")
_SEPARATOR: Final = re.compile(r"([:/. ])")


@lru_cache(maxsize=1 << 16)
def _ids(text: str) -> tuple[str, ...]:
    return tuple(match["id"] for match in _ID_OR_TIME.finditer(text) if match["id"])


def _ids_of(entry: DataEntry) -> list[str]:
    texts = [entry.resource, *entry.fields, *entry.fields.values()]
    return [id for text in texts for id in _ids(text)]


def _masked(entry: DataEntry, name_of_id: Callable[[str], str]) -> DataEntry:
    def mask(text: str) -> str:
        return _ID_OR_TIME.sub(lambda match: name_of_id(match["id"]) if match["id"] else TIME, text)

    # The fields of a hash may be named by ids. They then share one name, and must still be counted.
    values = defaultdict(list)
    for name, value in entry.fields.items():
        values[mask(name)].append(mask(value))
    fields = {name: ", ".join(sorted(texts)) for name, texts in values.items()}
    return replace(entry, resource=mask(entry.resource), fields=fields)


def _trace(entry: DataEntry) -> DataEntry:
    """Return an entry without what differs between starts: ids, and the numbers in an announcement, such as a PID."""
    masked = _masked(entry, lambda _: NEW_ID)
    if not entry.kind.is_message:
        return masked
    return replace(masked, fields={name: _NUMBER.sub("0", value) for name, value in masked.fields.items()})


def by_resource(entries: Iterable[DataEntry]) -> defaultdict[str, list[DataEntry]]:
    groups = defaultdict(list)
    for entry in entries:
        groups[entry.resource].append(entry)
    return groups


class Masks:
    """Turns the data of a run into a multiset that equals that of any equivalent run.

    Args:
        seed: The data before the runs. Its ids stay visible, so a write to the wrong row is a difference.
        ignore: Shell patterns for resources, and for fields as ``resource.field``.
    """

    def __init__(self, seed: Sequence[DataEntry], ignore: Sequence[str]) -> None:
        self.unstable: set[tuple[str, str]] = set()
        """The resource and the name of each field that differs between runs without faults."""
        self.traces: set[DataEntry] = set()
        """The entries that a mere restart adds or removes, such as a worker's registration, without their ids."""
        self._registries: set[str] = set()
        """The tables in which the processes register themselves, and that hold nothing else."""
        self._ignore = ignore
        self._random_names: list[re.Pattern[str]] = []
        self._seed = seed
        self._seed_ids = {id: id for entry in seed for id in _ids_of(entry)}
        self._seed_values: dict[str, str] = {}
        self._known_seeds = [seed]
        self._cache: dict[DataEntry, DataEntry] = {}
        """Most entries are those of the seed, in every run."""

    def apply(self, data: Sequence[DataEntry]) -> tuple[Counter[DataEntry], list[str]]:
        """Return the masked data, and the destinations of the messages that were repeated with the same ids."""
        masked: Counter[DataEntry] = Counter()
        sent: set[tuple[DataEntry, tuple[str, ...]]] = set()
        repeated = set()
        for entry in data:
            if entry not in self._cache:
                self._cache[entry] = self._mask(entry)
            result = self._cache[entry]
            if self._is_ignored(result.resource) or self._is_ignored(entry.resource):
                continue
            if self.traces and _trace(result) in self.traces:
                continue
            if entry.kind.is_message:
                message = (result, self._ids_of_message(entry, result.resource))
                if message in sent:
                    repeated.add(result.resource)
                    continue
                sent.add(message)
            masked[result] += 1
        return masked, sorted(repeated)

    def redeliveries(self, data: Sequence[DataEntry]) -> Counter[DataEntry]:
        """Return the masked records that repeat another one in everything but its correlation id."""
        records = [entry for entry in data if entry.kind is EntryKind.RECORD]
        uncorrelated = []
        for record in records:
            masked = _masked(record, lambda id: id if id in self._seed_ids else NEW_ID)
            headers = {name: value for name, value in masked.fields.items() if _CORRELATION.fullmatch(name)}
            uncorrelated.append(replace(record, fields={**record.fields, **headers}))
        return self.apply(records)[0] - self.apply(uncorrelated)[0]

    def is_registration(self, entry: DataEntry) -> bool:
        """Return whether a row is one that a process writes about itself when it starts."""
        return entry.resource in self._registries and _trace(self._mask(entry)) in self.traces

    def _ids_of_message(self, entry: DataEntry, resource: str) -> tuple[str, ...]:
        """Return the values by which a receiver can recognise a copy. A retry with a new key is a second message."""
        if entry.identity:
            return (entry.resource, *(entry.fields[name] for name in entry.identity))
        timeless = _masked(entry, str)
        values = [value for name, value in timeless.fields.items() if not self._ignores_field(resource, name)]
        return (timeless.resource, *sorted(values))

    def _mask(self, entry: DataEntry) -> DataEntry:
        translated = {name: self._seed_values.get(value, value) for name, value in entry.fields.items()}
        masked = _masked(replace(entry, fields=translated), lambda id: self._seed_ids.get(id, NEW_ID))
        resource = masked.resource
        for pattern in self._random_names:
            if match := pattern.fullmatch(resource):
                resource = NEW_ID.join(match.groups())
        fields = {
            name: _PROCESS.sub("<process>", value)
            for name, value in masked.fields.items()
            if (resource, name) not in self.unstable and not self._ignores_field(resource, name)
        }
        return replace(masked, resource=resource, fields=fields)

    def _is_ignored(self, location: str) -> bool:
        return any(location == pattern or fnmatchcase(location, pattern) for pattern in self._ignore)

    def _ignores_field(self, resource: str, name: str) -> bool:
        """Return whether a pattern names the field, or a payload that contains it."""
        while name:
            if self._is_ignored(f"{resource}.{name}"):
                return True
            name = name.rpartition(".")[0]
        return False

    def learn_seed(self, seed: Sequence[DataEntry]) -> None:
        """Equate the random values that another run of the set-up has made with those of the first seed."""
        if seed in self._known_seeds:
            return
        self._known_seeds.append(seed)
        self._cache.clear()
        unpaired = [(_masked(entry, lambda _: NEW_ID), entry) for entry in self._seed]
        for entry in seed:
            shape = _masked(entry, lambda _: NEW_ID)
            # An entry with a salt has no equal. The set-up inserts in a fixed order, so its twin is the next one.
            equal = (pair for pair in unpaired if pair[0] == shape)
            similar = (pair for pair in unpaired if pair[0].resource == shape.resource)
            if (pair := next(equal, None) or next(similar, None)) is None:
                continue
            unpaired.remove(pair)
            twin_shape, twin = pair
            for own_id, twin_id in zip(_ids_of(entry), _ids_of(twin), strict=False):
                self._seed_ids.setdefault(own_id, twin_id)
            for name in entry.fields.keys() & twin.fields.keys():
                if shape.fields.get(name) == twin_shape.fields.get(name):
                    continue
                if len(entry.fields[name]) >= _TOKEN_LENGTH_MIN:
                    self._seed_values[entry.fields[name]] = twin.fields[name]
                else:
                    self.unstable.add((self._mask(twin).resource, name))

    def learn_registries(
        self, before: Sequence[DataEntry], after: Sequence[DataEntry], recordings: Sequence[Sequence[DataEntry]]
    ) -> None:
        """Learn the tables that no action changes, and all of whose rows a restart of the idle apps writes anew.

        The columns in which the new rows differ only say which process this is. If the primary key is among them, each
        process has its own row, and a foreign key to it says no more. Otherwise the row is shared, as a lease is.
        """
        old, new = self.apply(before)[0], self.apply(after)[0]
        recorded = [self.apply(data)[0] for data in recordings]
        changed_by_actions = {entry.resource for data in recorded for entry in (data - old) + (old - data)}
        foreign_keys = _foreign_keys_always_set(entry for data in recorded for entry in data)
        old_rows = by_resource(old.elements())
        for table, rows in by_resource((new - old).elements()).items():
            if rows[0].kind is not EntryKind.ROW or table in changed_by_actions or len(rows) != len(old_rows[table]):
                continue
            columns = _differing_columns(rows, old_rows[table])
            self.unstable |= {(table, name) for name in columns}
            if not columns.isdisjoint(rows[0].identity):
                self._registries.add(table)
                self.unstable |= {(source, name) for source, name, target in foreign_keys if target == table}
        self._cache.clear()
        self.traces |= {_trace(self._mask(entry)) for entry in after if entry.resource in self._registries}

    def learn_traces(
        self, before: Sequence[DataEntry], after: Sequence[DataEntry], recordings: Sequence[Sequence[DataEntry]]
    ) -> None:
        """Learn what a restart of the idle apps changes. Other entries of the same resources are still compared.

        So is whatever an action adds. A start that repeats the work of the set-up must not hide all work of that kind.
        """
        old, new = self.apply(before)[0], self.apply(after)[0]
        traces = {_trace(entry) for entry in (old - new) + (new - old)}
        idle = Counter(map(_trace, old.elements()))
        for data in recordings:
            recorded = Counter(map(_trace, self.apply(data)[0].elements()))
            traces -= set(recorded - idle)
        self.traces |= traces

    def learn_names(self, one: Sequence[DataEntry], other: Sequence[DataEntry]) -> None:
        """Learn the random part of names, such as ``session:V1StGXR8``, from two runs of the same actions."""
        names, other_names = ({entry.resource for entry in self.apply(data)[0]} for data in (one, other))
        for name in sorted(names - other_names):
            for other_name in sorted(other_names - names):
                pattern = _common_pattern(name, other_name)
                if pattern and pattern not in self._random_names:
                    self._random_names.append(pattern)
        self._cache.clear()

    def learn_fields(self, one: Sequence[DataEntry], other: Sequence[DataEntry]) -> dict[str, tuple[int, int]]:
        """Learn the random fields from two runs of the same actions.

        Returns:
            Each resource whose number of entries differs, with both numbers. No mask can make these equal.
        """
        groups, other_groups = (by_resource(self.apply(data)[0].elements()) for data in (one, other))
        uneven = {}
        for resource in sorted({*groups, *other_groups}):
            entries, other_entries = groups[resource], other_groups[resource]
            if len(entries) != len(other_entries):
                uneven[resource] = (len(entries), len(other_entries))
                continue
            self.unstable |= {(resource, name) for name in _differing_columns(entries, other_entries)}
        self._cache.clear()
        return uneven


def _foreign_keys_always_set(entries: Iterable[DataEntry]) -> set[tuple[str, str, str]]:
    """Return the table, column and target of each. A key that can be null says more: whether the row is claimed."""
    values = defaultdict(set)
    for entry in entries:
        for column, target in entry.references:
            values[entry.resource, column, target].add(entry.fields.get(column))
    return {key for key, seen in values.items() if "null" not in seen}


def _differing_columns(entries: list[DataEntry], others: list[DataEntry]) -> set[str]:
    names = {name for entry in entries + others for name in entry.fields}
    return {name for name in names if _column(entries, name) != _column(others, name)}


def _column(entries: Sequence[DataEntry], name: str) -> Counter[str | None]:
    return Counter(entry.fields.get(name) for entry in entries)


def _common_pattern(name: str, other: str) -> re.Pattern[str] | None:
    """Return a pattern for two names that differ in one segment. Its groups are the text before and after that."""
    segments, other_segments = _SEPARATOR.split(name), _SEPARATOR.split(other)
    if len(segments) != len(other_segments) or len(segments) == 1:
        return None
    differing = [index for index, segment in enumerate(segments) if segment != other_segments[index]]
    if len(differing) != 1:
        return None
    (index,) = differing
    before, after = "".join(segments[:index]), "".join(segments[index + 1 :])
    # The pattern is narrow, so that `queue:17` does not swallow `queue:waiting`.
    shortest, longest = sorted([len(segments[index]), len(other_segments[index])])
    is_number = (segments[index] + other_segments[index]).isdigit()
    random = r"\d+" if is_number else f"[^:/. ]{{{shortest},{longest}}}"
    return re.compile(f"({re.escape(before)}){random}({re.escape(after)})")

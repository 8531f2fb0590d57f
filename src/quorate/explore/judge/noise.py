"""Learns which parts of the data differ between fault-free runs, and masks them.

A field is compared exactly until it differs between two runs with the same schedule and seed. It then gets the
narrowest mask that makes all such runs equal. The masks, from narrow to wide, hide ids and times, single words, the
whole value, or the field itself.

A value is never masked only because it looks like an id or a time. So a balance that resembles a Unix time, or a date
that the user has chosen, is still compared.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from fnmatch import fnmatchcase
from functools import lru_cache
from typing import Final, NamedTuple

from quorate.explore.common.data import NEW_ID, RANDOM, SIGNAL, TIME, DataEntry, EntryKind
from quorate.explore.common.footprints import stable_name
from quorate.explore.common.language import tr

NAME: Final = "(name)"
"""The field that keeps an entry's original name after its resource is normalized, for example to ``session:<id>``."""

_ID: Final = r"""
    [0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}           # a UUID
    | (?<![0-9A-Za-z]) (?:
        [0-9a-f]{24,}                                              # a UUID without hyphens, an ObjectId or a token
        | 0[0-9A-HJKMNP-TV-Z]{25}                                  # a ULID
    ) (?![0-9A-Za-z])
    | (?<!\d) (?:9\d{8} | 899999\d{3}) (?!\d)                      # near FIRST_NEW_ID; Hibernate counts back from it
"""
_TIME: Final = r"""
    \d{4}-\d\d-\d\d[T\ ]\d\d:\d\d (?::\d\d(?:[.,]\d+)?)? (?:Z|[+-]\d\d(?::?\d\d)?)?     # ISO 8601
    | [A-Z][a-z]{2},\ \d\d?\ [A-Z][a-z]{2}\ \d{4}\ \d\d:\d\d:\d\d                       # HTTP and email
    | (?<!\d) (?:1[6-9]|2[01])\d{8} (?:\d{3}){0,3} (?:\.\d+)? (?!\d)    # Unix time from 2020 to 2039, in s to ns
    | (?<!\d) (?:1\.[6-9]|2\.[01])\d* [eE]\+? (?:0?9|12|15|18) (?!\w)   # the same with an exponent, as in a Redis score
"""
_ID_OR_TIME: Final = re.compile(f"(?P<id>{_ID})|(?P<time>{_TIME})", re.VERBOSE)
"""Matches an id or a time. A single pattern ensures that digits inside an id are never taken for a time."""
_ZONE: Final = re.compile(r"(Z|[+-]\d\d(:?\d\d)?)$")
_WORD: Final = re.compile(_ID_OR_TIME.pattern + r"""|[^\s"'<>,;&?]+""", re.VERBOSE)
_VALUE: Final = re.compile(r".+", re.DOTALL)
_PLACEHOLDERS: Final = {"id": NEW_ID, "time": TIME, None: RANDOM}
_NUMBER: Final = re.compile(r"\d+")
_INDEX: Final = re.compile(r"\.\d+(?=\.|$)")
_SEPARATOR: Final = re.compile(r"([:/. ])")

Groups = dict[str, list[DataEntry]]
"""Entries by their resource."""


class HiddenValue(NamedTuple):
    """A generated id, a time or a random value in a field of an entry."""

    entry: DataEntry
    field: str
    text: str
    placeholder: str


class _Mask(NamedTuple):
    """Replaces the matches of a pattern, except for constants. Without a pattern, it removes the whole field."""

    pattern: re.Pattern[str] | None
    constants: frozenset[str] = frozenset()

    def apply(self, value: str | None) -> str | None:
        if self.pattern is None or value is None:
            return None
        return value if value == "null" else self.pattern.sub(self._replacement, value)

    def _replacement(self, match: re.Match[str]) -> str:
        return match[0] if match[0] in self.constants else _PLACEHOLDERS[match.lastgroup]


@lru_cache(maxsize=1 << 16)
def without_ids_and_times(text: str) -> str:
    return _ID_OR_TIME.sub(lambda match: _PLACEHOLDERS[match.lastgroup], text)


def without_times(text: str) -> str:
    return _ID_OR_TIME.sub(lambda match: match["id"] or TIME, text)


def unix_seconds(text: str) -> float:
    """Parse an ISO 8601 time, or a Unix time in any unit from seconds to nanoseconds. Raises ValueError."""
    if ":" in text:
        return datetime.fromisoformat(text).timestamp()
    number = float(text)
    return number / 1000.0 ** ((len(str(int(number))) - 10) // 3)


def times_in(text: str, default_zone: str = "") -> list[float]:
    """Return the parts of a text that look like times, as Unix times. Without a zone, a time is local by default."""
    times = []
    for found in (match["time"] for match in _ID_OR_TIME.finditer(text) if match["time"]):
        lacks_zone = ":" in found and not _ZONE.search(found)
        with suppress(ValueError):
            times.append(unix_seconds(found + default_zone if lacks_zone else found))
    return times


def stored_times(data: Iterable[DataEntry]) -> set[float]:
    """Return the Unix times in some entries. A time without a zone gives two, because it may be local or in UTC."""
    texts = [text for entry in data for text in entry.fields.values()]
    return {time for text in texts for zone in ("", "Z") for time in times_in(text, zone)}


@lru_cache(maxsize=8)
def _normal_forms(ignore: Hashable, random_names: Hashable) -> dict[DataEntry, DataEntry | None]:
    """Return the cache of normalized entries for these rules. Cases share it, because most of their rows are equal."""
    return {}


@lru_cache(maxsize=1 << 16)
def _ids_and_times(entry: DataEntry) -> tuple[str, ...]:
    return tuple(match[0] for text in (entry.resource, *entry.fields.values()) for match in _ID_OR_TIME.finditer(text))


def key_family(resource: str) -> str:
    """Return a normalized resource without its ids and numbers, such as ``product:*``."""
    return stable_name(resource).replace(NEW_ID, "*")


def is_named(resource: str, names: Iterable[str]) -> bool:
    """Return whether a request with these ``Point.names`` names a resource, which may have a prefix."""
    return any(re.search(rf"(?:^|[./ ]){re.escape(name)}$", key_family(resource).lower()) for name in names)


def by_resource(entries: Iterable[DataEntry]) -> Groups:
    groups = defaultdict(list)
    for entry in entries:
        groups[entry.resource].append(entry)
    return groups


class Noise:
    """Turns the data of a run into a form that equals that of any equivalent run.

    Args:
        ignore: Shell patterns for resources, and for fields as ``resource.field``.
        bookkeeping: The resources and fields that seem to be logs or sessions: see ``Tolerance.BOOKKEEPING``.
    """

    def __init__(self, ignore: Sequence[str] = (), bookkeeping: Sequence[str] = ()) -> None:
        self._bookkeeping = bookkeeping
        self.process_resources: set[str] = set()
        """The resources that only describe the running processes, such as a table of workers."""
        self.housekeeping: set[str] = set()
        """The resources that only the application's periodic maintenance writes, at unpredictable times."""
        self.caches: set[str] = set()
        """The ``key_family`` of each key that a request fills so that the next one need not ask the database."""
        self.guessed_caches: set[str] = set()
        """Those of ``caches`` that a request with an unsafe method fills: see ``Tolerance.POSSIBLE_CACHE``."""
        self.cache_prefixes: set[str] = set()
        """The start of the keys of each cache whose keys have random names."""
        self._ignore = ignore
        self._repetitions: dict[Hashable, list[Sequence[DataEntry]]] = defaultdict(list)
        self._grouped: dict[Hashable, list[Groups]] = defaultdict(list)
        self._seed_tokens: set[str] = set()
        self._random_names: list[re.Pattern[str]] = []
        self._varying: set[str] = set()
        """The resources that differ between repetitions of the same fault-free run."""
        self._chosen_masks: dict[str, dict[str, _Mask]] | None = {}
        """The cached masks by resource and field, or None if they must be computed again."""
        self._masked_forms: dict[DataEntry, DataEntry] = {}
        self._traces: set[DataEntry] = set()
        """The entries that a restart alone adds or removes, in resources whose other entries are still compared."""
        self._normal_forms = _normal_forms(tuple(ignore), ())

    def blank(self) -> Noise:
        """Return an instance with the same settings that has learned nothing."""
        return Noise(self._ignore, self._bookkeeping)

    # ---- Masking

    def mask(self, entry: DataEntry) -> DataEntry | None:
        """Return an entry without its noise, or None if it is not compared at all."""
        normal = self.normalize(entry)
        if normal is None or normal.resource in self.process_resources or normal.resource in self.housekeeping:
            return None
        masked = self._masked(normal)
        is_trace = any(trace.resource == masked.resource for trace in self._traces) and self._is_trace(masked)
        return None if is_trace else masked

    def apply(self, data: Iterable[DataEntry]) -> Counter[DataEntry]:
        return Counter(filter(None, map(self.mask, data)))

    def hidden_values(self, entry: DataEntry) -> Iterator[HiddenValue]:
        """Yield the parts of an entry that ``mask`` replaces."""
        normal = self.normalize(entry)
        if normal is None or self.mask(entry) is None:
            return
        for name, mask in self._masks.get(normal.resource, {}).items():
            if mask.pattern is None or self.is_bookkeeping(normal.resource, name):
                continue
            for match in mask.pattern.finditer(normal.fields.get(name, "")):
                # If the mask hides the seed's times, the fault-free runs have shown that these may stay or go.
                is_from_seed = match.lastgroup == "time" and match[0] in self._seed_tokens
                if match[0] not in mask.constants and not is_from_seed:
                    yield HiddenValue(normal, name, match[0], _PLACEHOLDERS[match.lastgroup])

    def normalize(self, entry: DataEntry) -> DataEntry | None:
        """Return an entry with names that are the same in every run, and without what the scenario ignores."""
        if entry not in self._normal_forms:
            self._normal_forms[entry] = self._normal_form(entry)
        normal = self._normal_forms[entry]
        return replace(normal, ttl=entry.ttl) if normal and normal.ttl != entry.ttl else normal

    def _normal_form(self, entry: DataEntry) -> DataEntry | None:
        resource = entry.resource if entry.kind is EntryKind.ROW else without_ids_and_times(entry.resource)
        for pattern in self._random_names:
            match = pattern.fullmatch(resource)
            if match:
                resource = NEW_ID.join(match.groups())
        if self._is_ignored(resource) or self._is_ignored(entry.resource):
            return None
        # Several fields can get the same normalized name. This happens if their names contain ids, and for the items of
        # a list in a response, whose order is arbitrary without ORDER BY. Their values are sorted and joined.
        values = defaultdict(list)
        for name, value in entry.fields.items():
            shared = without_ids_and_times(_INDEX.sub(".*", name) if entry.kind is EntryKind.RESPONSE else name)
            if not self._ignores_field(resource, shared):
                values[shared].append(value)
        fields = {name: "\n".join(sorted(texts, key=_stable_order)) for name, texts in values.items()}
        if resource == entry.resource:
            return replace(entry, fields=fields)
        identity = entry.identity if entry.kind.is_message else (NAME, *entry.identity)
        return replace(entry, resource=resource, fields={NAME: entry.resource, **fields}, identity=identity)

    def _masked(self, normal: DataEntry) -> DataEntry:
        masks = self._masks.get(normal.resource)
        if not masks:
            return normal
        if normal not in self._masked_forms or normal.ttl is not None:
            values = {name: masks[name].apply(text) if name in masks else text for name, text in normal.fields.items()}
            fields = {name: value for name, value in values.items() if value is not None}
            # Before masking, a generated id and a constant one had an arbitrary order among the items of a list.
            fields |= {name: "\n".join(sorted(text.split("\n"))) for name, text in fields.items() if ".*" in name}
            self._masked_forms[normal] = replace(normal, fields=fields)
        return self._masked_forms[normal]

    def _is_trace(self, masked: DataEntry) -> bool:
        return any(_shape(masked) == _shape(self._masked(trace)) for trace in self._traces)

    def is_bookkeeping(self, resource: str, field: str = "") -> bool:
        locations = [name for base in (resource, key_family(resource)) for name in (base, f"{base}.{field}")]
        return any(fnmatchcase(location, pattern) for pattern in self._bookkeeping for location in locations)

    def _is_ignored(self, location: str) -> bool:
        return any(location == pattern or fnmatchcase(location, pattern) for pattern in self._ignore)

    def _ignores_field(self, resource: str, name: str) -> bool:
        """Return whether a pattern names the field, or a payload that contains it."""
        while name and self._ignore:
            if self._is_ignored(f"{resource}.{name}"):
                return True
            name = name.rpartition(".")[0]
        return False

    def _groups(self, data: Iterable[DataEntry]) -> Groups:
        return by_resource(filter(None, map(self.normalize, data)))

    # ---- Learning

    def learn_seed(self, seed: Sequence[DataEntry]) -> None:
        """Treat the ids and times in the seed as constants, so that masking does not hide a write to the wrong row."""
        tokens = {token for entry in seed for token in _ids_and_times(entry)}
        if not tokens <= self._seed_tokens:
            self._seed_tokens |= tokens
            self._chosen_masks = None

    def learn(self, key: Hashable, data: Sequence[DataEntry]) -> None:
        """Learn from a fault-free run. Runs with the same ``key`` had the same seed and the same schedule."""
        data = [entry for entry in data if not entry.is_context]  # An earlier repetition may lack these.
        self._repetitions[key].append(data)
        self._grouped[key].append(self._groups(data))
        if len(self._repetitions[key]) == 1:
            return
        if self._learn_names(self._grouped[key][0], self._grouped[key][-1]):
            self._regroup()
        self._varying |= _differing_resources(self._grouped[key][0], self._grouped[key][-1])
        self._chosen_masks = None

    def adopt(self, other: Noise) -> None:
        """Add everything that another instance has learned, possibly from a different seed."""
        self.process_resources |= other.process_resources
        self.housekeeping |= other.housekeeping
        self.adopt_caches(other)
        self._seed_tokens |= other._seed_tokens
        self._traces |= other._traces
        self._varying |= other._varying
        for key, runs in other._repetitions.items():
            if len(runs) > 1:
                self._repetitions[other, key], self._grouped[other, key] = list(runs), list(other._grouped[key])
        if self._random_names != other._random_names:
            self._random_names = list(dict.fromkeys([*self._random_names, *other._random_names]))
            self._regroup()
        self._chosen_masks = None

    def adopt_caches(self, other: Noise) -> None:
        self.caches |= other.caches
        self.guessed_caches |= other.guessed_caches
        self.cache_prefixes |= other.cache_prefixes

    def _regroup(self) -> None:
        self._normal_forms = _normal_forms(tuple(self._ignore), tuple(self._random_names))
        for key, runs in self._repetitions.items():
            self._grouped[key] = [self._groups(run) for run in runs]

    def _learn_names(self, first: Groups, again: Groups) -> bool:
        """Learn the random part of names, such as ``session:V1StGXR8``. Return whether there is a new one."""
        names, other_names = (
            {name for name, entries in groups.items() if entries and entries[0].kind is not EntryKind.ROW}
            for groups in (first, again)
        )
        count = len(self._random_names)
        for name in sorted(names - other_names):
            for other_name in sorted(other_names - names):
                pattern = _common_pattern(name, other_name)
                if pattern and pattern not in self._random_names:
                    self._random_names.append(pattern)
        return len(self._random_names) > count

    @property
    def _masks(self) -> dict[str, dict[str, _Mask]]:
        if self._chosen_masks is None:
            self._chosen_masks, self._masked_forms = self._choose_masks(), {}
        return self._chosen_masks

    def _choose_masks(self) -> dict[str, dict[str, _Mask]]:
        masks = {}
        for resource in self._varying - self.process_resources:
            # Runs with different numbers of entries have different results, and say nothing about noise.
            comparable: dict[Hashable, list[list[DataEntry]]] = defaultdict(list)
            for key, runs in self._grouped.items():
                for groups in runs:
                    comparable[key, len(groups[resource])].append(groups[resource])
            repeated = [runs for runs in comparable.values() if len(runs) > 1]
            names = {name for first, *others in repeated for run in others for name in _differing_fields(first, run)}
            masks[resource] = {
                name: self._narrowest_mask([[_column(run, name) for run in runs] for runs in repeated])
                for name in names
            }
        return masks

    def _narrowest_mask(self, repeated: Sequence[Sequence[Counter[str | None]]]) -> _Mask:
        """Return the first mask under which a field agrees in all repetitions of each schedule."""
        for pattern in (_ID_OR_TIME, _WORD, _VALUE):
            constants = set(self._seed_tokens)
            for columns in repeated:
                runs_by_part = Counter(part for column in columns for part in _parts(pattern, column))
                constants.update(part for part, runs in runs_by_part.items() if runs > 1)
            # First try to keep the repeated values visible. Mask them too if that fails, because a PID or a time in
            # whole seconds can repeat without being constant. Only then mask those of the seed, which a heartbeat may
            # or may not have replaced.
            for kept in constants, self._seed_tokens, set():
                mask = _Mask(pattern, frozenset(kept))
                if all(_agree(mask, columns) for columns in repeated):
                    return mask
        return _Mask(None)

    def learn_restart(self, before: Sequence[DataEntry], after: Sequence[DataEntry], writes: Sequence[Writes]) -> None:
        """Learn to ignore the data that a restart of the idle apps changes.

        ``writes`` holds the changes that the actions make. That data is still compared.
        """
        self.learn(key := object(), before)
        self.learn(key, after)
        old, new = self._groups(before), self._groups(after)
        resized = {name for write in writes for name in self.uneven(write.before, write.after)}
        for resource in _differing_resources(old, new):
            if any(entry.kind.is_message for entry in new[resource]):
                continue
            added = Counter(new[resource]) - Counter(old[resource])
            identities = {_identity(entry) for entry in old[resource]}
            is_per_process = len(new[resource]) != len(old[resource]) or identities.isdisjoint(map(_identity, added))
            if is_per_process and added.total() >= len(old[resource]) and resource not in resized:
                self.process_resources.add(resource)

        idle, restarted = self.apply(before), self.apply(after)
        written = {_shape(entry) for write in writes for entry in self.apply(write.after) - self.apply(write.before)}
        self._traces |= {entry for entry in (idle - restarted) + (restarted - idle) if _shape(entry) not in written}

    def uneven(self, first: Sequence[DataEntry], second: Sequence[DataEntry]) -> dict[str, tuple[int, int]]:
        """Return each resource whose number of entries differs between two runs, with both numbers."""
        counted = [[entry for entry in data if SIGNAL not in entry.fields] for data in (first, second)]
        sizes = [Counter(entry.resource for entry in self.apply(data).elements()) for data in counted]
        names = (sizes[0] - sizes[1]) + (sizes[1] - sizes[0])
        return {name: (sizes[0][name], sizes[1][name]) for name in names if not self.is_bookkeeping(name)}

    @property
    def not_compared(self) -> dict[str, list[str]]:
        """The fields and resources that are not compared, by the reason."""
        masks = {
            f"{resource}.{name}": mask
            for resource, fields in self._masks.items()
            for name, mask in fields.items()
            if resource not in self.process_resources
        }
        generated = {location for location, mask in masks.items() if mask.pattern is _ID_OR_TIME}
        return {
            tr("Generated ids and times in"): sorted(generated),
            tr("Other values that differ between fault-free runs, in"): sorted(masks.keys() - generated),
            tr("Entries that a mere restart adds or removes, in"): sorted(
                self.process_resources | {trace.resource for trace in self._traces}
            ),
            tr("Data that no action writes, and that periodic work changes"): sorted(self.housekeeping),
        }


class Writes(NamedTuple):
    """The data before and after an action."""

    before: Sequence[DataEntry]
    after: Sequence[DataEntry]


def _stable_order(text: str) -> tuple[str, str]:
    return without_ids_and_times(text), text


def _identity(entry: DataEntry) -> tuple[str | None, ...]:
    return tuple(entry.fields.get(name) for name in entry.identity)


def _shape(entry: DataEntry) -> DataEntry:
    """Return an entry without the values that change each time the apps start.

    These are ids and times. In a message, they also include all numbers, such as a PID.
    """
    fields = {name: without_ids_and_times(value) for name, value in entry.fields.items()}
    if entry.kind.is_message:
        fields = {name: _NUMBER.sub("0", value) for name, value in fields.items()}
    return replace(entry, fields=fields)


def _differing_resources(first: Groups, second: Groups) -> set[str]:
    return {name for name in [*first, *second] if Counter(first[name]) != Counter(second[name])}


def _differing_fields(first: list[DataEntry], second: list[DataEntry]) -> set[str]:
    only_first, only_second = Counter(first) - Counter(second), Counter(second) - Counter(first)
    names = {name for entry in only_first + only_second for name in entry.fields}
    return {name for name in names if _column(only_first.elements(), name) != _column(only_second.elements(), name)}


def _column(entries: Iterable[DataEntry], name: str) -> Counter[str | None]:
    return Counter(entry.fields.get(name) for entry in entries)


def _parts(pattern: re.Pattern[str], column: Iterable[str | None]) -> set[str]:
    return {part for value in column if value for part in _matches(pattern, value)}


@lru_cache(maxsize=1 << 16)
def _matches(pattern: re.Pattern[str], value: str) -> tuple[str, ...]:
    return tuple(match[0] for match in pattern.finditer(value))


def _agree(mask: _Mask, columns: Sequence[Counter[str | None]]) -> bool:
    def masked(values: Counter[str | None]) -> Counter[str | None]:
        return Counter(map(mask.apply, values.elements()))

    return all(masked(columns[0] - column) == masked(column - columns[0]) for column in columns[1:])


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
    # Keep the pattern narrow, so that the one for `queue:17` does not also match `queue:waiting`.
    shortest, longest = sorted([len(segments[index]), len(other_segments[index])])
    is_number = (segments[index] + other_segments[index]).isdigit()
    random = r"\d+" if is_number else f"[^:/. ]{{{shortest},{longest}}}"
    return re.compile(f"({re.escape(before)}){random}({re.escape(after)})")

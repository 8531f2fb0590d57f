"""Groups the recorded requests that do the same thing, so that each kind is searched once. This module does no I/O.

Requests are of one kind if they have the same route, send the same writes, and change the same columns. A write that
changes nothing still counts, because saving a whole row unchanged can undo the change of a concurrent request.

Most requests check a login, and some also store a timestamp for it. These statements would make all requests conflict.
Such a statement is called ambient, and no race is planned around it, unless the request also names or changes a row of
its table, or conflicts with a request that changes that table.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import cached_property
from typing import Final, NamedTuple

from quorate.explore.application.interface import Snapshot
from quorate.explore.application.web_client import WebRequest
from quorate.explore.application.workload import Point, Step
from quorate.explore.common import waits
from quorate.explore.common.data import DataEntry, EntryKind
from quorate.explore.common.footprints import KEYS, Footprint, stable_name, union
from quorate.explore.common.language import tr
from quorate.explore.requests.changes import ADDED, REMOVED, Identity, identity_of, matched, resource_of, table_name
from quorate.explore.requests.recorder import RecordedRequest
from quorate.explore.requests.references import Column, Reference, columns_of, links_of, references, slots, substitute
from quorate.faults.protocols.http import SAFE_METHODS

_SAMPLES_MAX: Final = 12
_SUSPECTS_MAX: Final = 4
_TARGETS_MAX: Final = 4
_ROUTES_MIN: Final = 3
"""The number of routes that must send a statement before it can count as ambient, even in a small recording."""


class Sample(NamedTuple):
    """One recorded request of a kind, with what is needed to replay it, and to combine it with another."""

    number: int
    """The request's position in the recorded traffic, starting at 1."""
    request: WebRequest
    status: int
    snapshot: Snapshot
    references: Sequence[Reference]
    targets: Mapping[Column, Sequence[str]]
    """For each column, the ids in the snapshot that a guest request should use. The sample's own rows come first."""


class Contender(NamedTuple):
    """A request that may succeed just before a sample, but not after it, such as the next order for the last item."""

    sample: Sample
    route: str
    rule: tuple[int, int]
    """The request's status and number of steps. Together they distinguish different reasons for a rejection."""
    request: WebRequest


class RequestKind(NamedTuple):
    """The requests that do the same thing."""

    name: str
    """The route, such as ``PUT /notes/{id}``, with a number if the route has several kinds."""
    samples: Sequence[Sample]
    ambient: frozenset[Point]
    updated: frozenset[str]
    """The tables and keys in which these requests modify existing entries."""
    has_written: bool
    contenders: Sequence[Contender]


class RecordedTraffic(NamedTuple):
    """All that the search needs from one run of the traffic."""

    request_count: int
    kinds: Sequence[RequestKind]
    bookkeeping: Sequence[str]
    """The columns and tables that the ambient statements change. A difference there is only a doubt."""
    unreached: Mapping[str, int]
    """The last status of each writing route that only ever got an authentication error or a server error."""
    gaps: Sequence[str]
    limits: Sequence[str]
    schema: str = ""
    """The ``Catalog.digest`` of the databases before the traffic began."""


class _Analysis:
    """The facts about one recorded request."""

    def __init__(self, number: int, recorded: RecordedRequest, unique: Collection[tuple[str, str]]) -> None:
        self.number = number
        self.recorded = recorded
        self.rule = recorded.status, len(recorded.steps)
        self.old = set(recorded.before).difference(recorded.after)
        self.new = set(recorded.after).difference(recorded.before)
        used = _names(union(step.footprint for step in recorded.steps)) | set(map(_footprint_name, self.old))
        entries = [entry for entry in recorded.before if _footprint_name(entry) in used]
        self.references = references(recorded.request, entries, self.old, unique)
        # A unique column may hold a fixed word of the path, such as the name of a role, so it does not shape the route.
        # A path can also name the row that the request creates.
        named = [*references(recorded.request, entries, self.old), *references(recorded.request, list(self.new), ())]
        self._ids = {reference.slot for reference in named if not reference.may_be_fixed_word}
        self.words = {reference.slot for reference in named} - self._ids
        """The words of the path that equal a name in the data. ``_drop_fixed_words`` removes those that never vary."""

    @cached_property
    def route(self) -> str:
        if self.recorded.route:
            return self.recorded.route
        request = self.recorded.request
        named = self._ids | self.words
        segments = [slot for slot in slots(request) if slot.section == "path"]
        ids = {slot: "{id}" for slot in segments if slot in named or slot.is_id_in_path}
        path = substitute(request, ids).target.decode().partition("?")[0]
        # Add the operation's name to the route, because all GraphQL requests have the same path.
        operations = [slot.value for slot in slots(request) if slot.label == "operationName"]
        return " ".join([request.method, path, *operations])

    @cached_property
    def changes(self) -> dict[Column, bool]:
        """Maps each changed column to whether anything but a timestamp has changed in it."""
        changes: dict[Column, bool] = {}
        for change in matched(self.old, self.new):
            for column, is_real in change.columns():
                changes[column] = changes.get(column, False) or is_real
        return changes


class _Work(NamedTuple):
    """What a request does besides its ambient statements."""

    footprint: Footprint
    changed: frozenset[str]
    """The tables and keys in which it changes more than bookkeeping."""

    @classmethod
    def of(cls, analysis: _Analysis, ambient: Collection[Point], bookkeeping: set[Column]) -> _Work:
        changed = {column for column, is_real in analysis.changes.items() if is_real} - bookkeeping
        footprint = union(step.footprint for step in own_steps(analysis.recorded.steps, ambient))
        return cls(footprint, frozenset(_footprint_names(changed)))


def own_steps(steps: Iterable[Step], ambient: Collection[Point]) -> list[Step]:
    """Return the steps without the first occurrence of each ambient statement. Later ones count as real work."""
    return [step for step in steps if step.point not in ambient or step.occurrence > 1]


def classify(recorded: Sequence[RecordedRequest], unique: Collection[tuple[str, str]] = ()) -> RecordedTraffic:
    """Return the kinds of the requests that have succeeded, and have written something. See ``Catalog.unique``."""
    analyses = [_Analysis(number, request, unique) for number, request in enumerate(recorded, 1)]
    _drop_fixed_words(analyses)
    # After these two redirects, the client sends the same request again.
    analyses = [analysis for analysis in analyses if analysis.recorded.status not in (307, 308)]
    successes = [analysis for analysis in analyses if analysis.recorded.status < 400]
    ambient, bookkeeping = _without_real_writes(successes, _ambient_points(successes))
    bookkeeping |= _request_logs(successes)
    groups: dict[str, dict[tuple[str, ...], list[_Analysis]]] = defaultdict(lambda: defaultdict(list))
    pages: dict[tuple[Point, ...], str] = {}
    for analysis in sorted(successes, key=lambda analysis: analysis.route):
        steps = own_steps(analysis.recorded.steps, _ambient_for(analysis, ambient, bookkeeping, ()))
        route = analysis.route
        # Skip a request without effects only if its method is safe, such as GET. Other requests are kept, because a
        # replay may show that they start work later.
        if analysis.recorded.request.method in SAFE_METHODS:
            if not any(step.is_effect for step in steps):
                continue
            # Treat pages as one route if they send exactly the same statements. For example, many pages send only the
            # statements that begin a session.
            route = pages.setdefault(tuple(step.point for step in steps), route)
        groups[route][_signature(analysis, steps, bookkeeping)].append(analysis)

    ages = _first_appearances(recorded)
    columns = {reference.column for analysis in successes for reference in analysis.references}
    rejected = _rejected_after(analyses, ambient)
    rivals = {_Work.of(analysis, ambient, bookkeeping) for analysis in successes}
    kinds = []
    for route, variants in groups.items():
        for number, (signature, members) in enumerate(sorted(variants.items()), 1):
            contests = [(member, other) for member in reversed(members) for other in rejected[member]]
            if len(members) > 1 and _may_have_limit(members[-1], bookkeeping):
                # Race the last request with itself, because it is the closest to reaching a limit such as a quota.
                contests.append((members[-1], members[-1]))
            members = sorted(members, key=lambda member: -len(member.changes))[:_SAMPLES_MAX]
            changes = members[0].changes.keys() - bookkeeping
            kind = RequestKind(
                name=f"{route} #{number}" if len(variants) > 1 else route,
                samples=[_sample(member, columns, ages) for member in members],
                ambient=_ambient_for(members[0], ambient, bookkeeping, rivals),
                updated=frozenset(column.table for column in changes if column.name not in (ADDED, REMOVED)),
                has_written=bool(signature),
                contenders=[
                    Contender(_sample(member, (), ages), other.route, other.rule, other.recorded.request)
                    for member, other in contests
                ],
            )
            kinds.append(kind)
    ignored = {table if name in (ADDED, REMOVED) else f"{table}.{name}" for table, name in bookkeeping}
    statuses: dict[str, list[int]] = defaultdict(list)
    for analysis in analyses:
        if analysis.recorded.request.method not in SAFE_METHODS and analysis.route not in groups:
            statuses[analysis.route].append(analysis.recorded.status)
    unreached = {route: found[-1] for route, found in statuses.items() if all(map(_is_unreached, found))}
    limits = _limits(statuses.keys() - unreached.keys(), ambient)
    return RecordedTraffic(len(recorded), kinds, sorted(ignored), unreached, (), limits)


def _drop_fixed_words(analyses: Sequence[_Analysis]) -> None:
    """Keep a word as an id only if the traffic has another name in its place, as in /admin/notes and /alice/notes."""
    values = defaultdict(set)
    for slot in (slot for analysis in analyses for slot in analysis.words):
        values[slot.label].add(slot.value)
    for analysis in analyses:
        analysis.words = {slot for slot in analysis.words if len(values[slot.label]) > 1}


def _is_unreached(status: int) -> bool:
    return status in (401, 403, 419) or status >= 500


def _rejected_after(analyses: Sequence[_Analysis], ambient: Collection[Point]) -> dict[_Analysis, list[_Analysis]]:
    """Map each writing request to the later requests that used the same tables and were rejected."""
    rejected: dict[_Analysis, list[_Analysis]] = defaultdict(list)
    writers: list[tuple[_Analysis, Footprint]] = []
    for analysis in analyses:
        recorded = analysis.recorded
        footprint = union(step.footprint for step in own_steps(recorded.steps, ambient))
        if recorded.status < 400 and (analysis.old or analysis.new):
            writers.append((analysis, Footprint(writes=footprint.writes)))
        elif recorded.request.method not in SAFE_METHODS and recorded.status not in (401, 404):
            # Many APIs reject a request with status 200, so any request that has changed nothing counts.
            suspects = [writer for writer, written in writers if written.conflicts_with(footprint)]
            for writer in suspects[-_SUSPECTS_MAX:]:
                rejected[writer].append(analysis)
    return rejected


def _may_have_limit(analysis: _Analysis, bookkeeping: set[Column]) -> bool:
    """Return whether a request may enforce a limit, such as a quota, because it updates, sums or counts rows."""
    updates = any(column.name not in (ADDED, REMOVED) for column in analysis.changes.keys() - bookkeeping)
    return updates or any({"sum", "count"}.intersection(step.point.variant.split()) for step in analysis.recorded.steps)


def _limits(rejected_routes: Collection[str], ambient: Collection[Point]) -> list[str]:
    limits = [
        tr("Requests that only read, and a GET that writes over {late} s after its response.", late=waits.QUIET_MIN)
    ]
    if rejected_routes:
        routes = ", ".join(sorted(rejected_routes))
        limits.append(tr("Routes that never succeeded in the traffic: {routes}.", routes=routes))
    if ambient:
        points = "; ".join(sorted({str(point) for point in ambient}))
        limits.append(
            tr("Races and faults at the statements that most requests send, as for a login: {points}.", points=points)
        )
    return limits


def _ambient_points(analyses: Sequence[_Analysis]) -> set[Point]:
    """Return the statements that most routes send. A write is included only if most read-only routes send it too."""
    active = [analysis for analysis in analyses if analysis.recorded.steps]
    readers = [analysis for analysis in active if analysis.recorded.request.method in SAFE_METHODS]
    writes = {step.point for analysis in active for step in analysis.recorded.steps if step.footprint.writes}
    return (_sent_by_most(active) - writes) | (_sent_by_most(active) & _sent_by_most(readers))


def _sent_by_most(analyses: Sequence[_Analysis]) -> set[Point]:
    sent = {
        (analysis.route, step.point) for analysis in analyses for step in analysis.recorded.steps if step.in_request
    }
    half = len({analysis.route for analysis in analyses}) / 2
    return {
        point for point, count in Counter(point for _, point in sent).items() if count > half and count >= _ROUTES_MIN
    }


def _without_real_writes(analyses: Sequence[_Analysis], ambient: set[Point]) -> tuple[set[Point], set[Column]]:
    """Return the ambient statements that are safe to ignore, and the bookkeeping columns that they change.

    Bookkeeping means timestamps, new log entries and expiring keys. A statement that changes other data, such as
    metered credits, is removed from the ambient ones, so that it is searched and its data is compared.
    """
    readers = []
    for analysis in analyses:
        effects = [step for step in analysis.recorded.steps if step.is_effect]
        if analysis.recorded.request.method in SAFE_METHODS and effects and not own_steps(effects, ambient):
            readers.append(analysis)
    counts = Counter(column for reader in readers for column in reader.changes)
    usual = {column for column, count in counts.items() if count > len(readers) / 2}
    times = {column for reader in readers for column, is_real in reader.changes.items() if not is_real}
    expiring = {resource_of(entry) for reader in readers for entry in reader.new if entry.ttl is not None}
    used = _names(
        union(step.footprint for analysis in analyses for step in own_steps(analysis.recorded.steps, ambient))
    )
    logs = {column for column in usual if column.name == ADDED and table_name(column.table) not in used}
    bookkeeping = {column for column in usual if column in times | logs or column.table in expiring}
    real = {table_name(column.table) for column in usual - bookkeeping}
    steps = [step for reader in readers for step in reader.recorded.steps]
    return ambient - {step.point for step in steps if not real.isdisjoint(_names(step.footprint))}, bookkeeping


def _request_logs(analyses: Sequence[_Analysis]) -> set[Column]:
    """Return the tables to which several routes add a row with their own path, and on which nothing depends.

    An outbox and a table of idempotency keys may hold the path too. But a worker reads the first, and the request
    either reads the second or handles a conflict in it.
    """
    routes = defaultdict(set)
    used: set[str] = set()
    for analysis in analyses:
        path = analysis.recorded.request.target.decode().partition("?")[0]
        others = [step for step in analysis.recorded.steps if not _is_plain_insert(step)]
        used |= _names(union(step.footprint for step in others if not step.in_request))
        own = _names(union(step.footprint for step in others))
        for entry in analysis.new:
            if entry.kind is EntryKind.ROW and path in entry.fields.values() and _footprint_name(entry) not in own:
                routes[entry.resource].add(analysis.route)
    tables = {table for table, some in routes.items() if len(some) >= _ROUTES_MIN and table_name(table) not in used}
    return {Column(table, ADDED) for table in tables}


def _is_plain_insert(step: Step) -> bool:
    has_conflict_clause = not {"conflict", "duplicate", "ignore"}.isdisjoint(step.point.variant.split())
    return step.point.operation in ("INSERT", "COMMIT") and not has_conflict_clause


def _ambient_for(
    analysis: _Analysis, ambient: Collection[Point], bookkeeping: set[Column], rivals: Collection[_Work]
) -> frozenset[Point]:
    """Return the ambient statements that have nothing to do with a request's own work."""
    steps, (footprint, changed) = analysis.recorded.steps, _Work.of(analysis, ambient, bookkeeping)
    written = {name.lower() for _, name in footprint.writes}
    # A check that most routes make, such as whether an auction is open, can form a cycle with such a request.
    contested = {name for rival in rivals if rival.footprint.conflicts_with(footprint) for name in rival.changed}
    named = _footprint_names(reference.column for reference in analysis.references)
    # An ambient write can also do the request's own work, so check which tables have really changed. For example, a
    # framework may save the session in every request, but only some requests modify the session.
    relevant = set()
    for step in steps:
        tables = changed - written if step.footprint.writes else changed | written | named | contested
        if not _names(step.footprint).isdisjoint(tables):
            relevant.add(step.point)
    return frozenset(ambient).difference(relevant)


def _signature(analysis: _Analysis, steps: Sequence[Step], bookkeeping: set[Column]) -> tuple[str, ...]:
    changes = [column for column, is_real in analysis.changes.items() if is_real and column not in bookkeeping]
    # For added and removed entries, ignore the table, because the tables that a deletion reaches depend on the data.
    names = {name if name in (ADDED, REMOVED) else f"{table}.{name}" for table, name in changes}
    return tuple(
        sorted(names | {str(step.point) for step in steps if step.is_effect and not step.point.commits_offsets})
    )


def _first_appearances(recorded: Sequence[RecordedRequest]) -> dict[Identity, int]:
    ages: dict[Identity, int] = {}
    previous: Sequence[DataEntry] = ()
    for number, request in enumerate(recorded):
        for entry in set(request.before).difference(previous):
            ages.setdefault(identity_of(entry), number)
        previous = request.before
    return ages


def _sample(analysis: _Analysis, columns: Collection[Column], ages: Mapping[Identity, int]) -> Sample:
    recorded = analysis.recorded
    named = {(reference.column, reference.slot.value) for reference in analysis.references}
    tables = {column.table for column in columns}
    entries = [entry for entry in recorded.before if entry.resource in tables or entry.kind is not EntryKind.ROW]
    used = [entry for entry in entries if not named.isdisjoint(columns_of(entry))]
    links = {link for entry in [*used, *analysis.old, *analysis.new] for link in links_of(entry)}

    def closeness(entry: DataEntry) -> tuple[bool, bool, int, int]:
        # Prefer the rows that belong to the same test as the request. They share an owner or a parent, and are usually
        # the newest.
        return entry in used, entry in analysis.old, len(links & links_of(entry)), ages[identity_of(entry)]

    targets: dict[Column, list[str]] = defaultdict(list)
    for entry in sorted(entries, key=closeness, reverse=True):
        for column, value in columns_of(entry):
            if column in columns and len(targets[column]) < _TARGETS_MAX and value not in targets[column]:
                targets[column].append(value)
    return Sample(
        analysis.number, recorded.request, recorded.status, recorded.snapshot, analysis.references, dict(targets)
    )


def _footprint_name(entry: DataEntry) -> str:
    """Return the name that footprints use for an entry. It has no schema and no Redis database number."""
    if entry.kind is EntryKind.ROW:
        return table_name(entry.resource)
    return stable_name(entry.resource.removeprefix(entry.prefix)).removeprefix("*/").lower()


def _footprint_names(columns: Iterable[Column]) -> set[str]:
    """Return the names that footprints may use for the tables or keys of these columns."""
    return {name for column in columns for name in (column.table.lower(), table_name(column.table))}


def _names(footprint: Footprint) -> set[str]:
    return {name.removesuffix(KEYS).lower() for _, name in footprint.reads | footprint.writes}

"""The layout of a finding's sequence diagram.

The first request is on the left, the services are in the middle, and the other requests and the workers are on the
right. Positions are percentages, and each text lies below its arrow, so the diagram also fits on a phone.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from quorate.explore.application.events import Event
from quorate.explore.common.data import ChangeKind, DataEntry, EntryKind
from quorate.explore.explain.findings import ExperimentOutcome
from quorate.explore.reports import text

_MISSING_MAX: Final = 5
_TONES: Final = ("accent", "good", "info")
_SERVICES: Final = {
    EntryKind.ROW: "postgres",
    EntryKind.KEY: "redis",
    EntryKind.PUBLICATION: "redis",
    EntryKind.ZNODE: "zookeeper",
    EntryKind.CONSUL_KEY: "consul",
    EntryKind.RECORD: "kafka",
    EntryKind.CALL: "http",
    EntryKind.MAIL: "smtp",
}


class Lane(NamedTuple):
    """The vertical line of a request, a process or a service."""

    name: str
    request: str
    x: float
    tone: str


class Row(NamedTuple):
    """One row of the diagram. ``sender`` is None for omitted steps, and for a process that has no lane."""

    event: Event
    sender: Lane | None
    receiver: Lane | None


class Diagram(NamedTuple):
    """The steps of an outcome, and the data that has never reached its service."""

    lanes: Sequence[Lane]
    rows: Sequence[Row]
    missing: Sequence[tuple[Lane, str]]


def diagram_of(outcome: ExperimentOutcome) -> Diagram:
    events = text.excerpt(outcome.events)
    changes = outcome.difference.changes if outcome.difference else ()
    missing = [
        (_service(change.entry, outcome.events), text.describe(change))
        for change in changes
        if change.kind is ChangeKind.MISSING and change.entry.kind in _SERVICES
    ][:_MISSING_MAX]

    actions = {event.request: event.sender for event in events if event.request and not event.receiver}
    clients = list(dict.fromkeys(event.request or event.sender for event in events if event.request or event.receiver))
    services = [event.receiver for event in events if event.receiver] + [service for service, _ in missing]
    keys = list(dict.fromkeys(clients[:1] + services + clients[1:]))
    lanes = {}
    for index, key in enumerate(keys):
        tone = _TONES[clients.index(key) % len(_TONES)] if key in clients else "plain"
        x = round(100 * (index + 0.5) / len(keys), 2)
        lanes[key] = Lane(actions.get(key, key), key if key in actions else "", x, tone)
    rows = [Row(event, lanes.get(event.request or event.sender), lanes.get(event.receiver)) for event in events]
    return Diagram(list(lanes.values()), rows, [(lanes[service], description) for service, description in missing])


def _service(entry: DataEntry, events: Sequence[Event]) -> str:
    if entry.kind is EntryKind.RECORD:
        # Both Redis streams and Kafka have records. A Kafka record always has a field named "value".
        is_stream = any(event.text == f"XADD {entry.resource}" for event in events)
        if is_stream or not any(name.partition(".")[0] == "value" for name in entry.fields):
            return "redis"
    if entry.kind is EntryKind.ROW:
        queries = [event for event in events if event.receiver in ("postgres", "mysql")]
        if queries:
            return max(queries, key=lambda event: entry.resource in event.text).receiver
    return _SERVICES[entry.kind]

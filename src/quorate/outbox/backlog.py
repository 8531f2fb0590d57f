"""The operator's view of an outbox: the events that wait, and those that Kafka has refused."""

from collections.abc import Iterable, Iterator
from contextlib import closing
from typing import TYPE_CHECKING, Final, NamedTuple
from uuid import UUID

from quorate.common.metrics import Family, gauge
from quorate.errors import UsageError
from quorate.outbox.table import BLOCKED, DatabaseError, Table, parse_url

if TYPE_CHECKING:
    from prometheus_client import Metric

_LISTED_MAX: Final = 100


class RefusedEvent(NamedTuple):
    """An event that Kafka has refused.

    Attributes:
        id: The UUID that ``add`` has returned.
        aggregate_type: The end of the topic's name.
        aggregate_id: The record's key.
        type: The event's type.
        size: The payload's size, in bytes.
        age: The seconds since the event was added.
        error: The name and the text of Kafka's error.
    """

    id: str
    aggregate_type: str
    aggregate_id: str
    type: str
    size: int
    age: float
    error: str


class Status(NamedTuple):
    """The state of an outbox.

    Attributes:
        pending: The number of events that a relay can publish.
        age: The seconds since the oldest of those was added, or 0.
        refused: The number of events that Kafka has refused.
        blocked: The number of events that wait behind a refused event of their key.
        relay: The host, process id and random suffix of the relay that holds the lease, or "". An idle one holds none.
        refused_events: The first 100 refused events.
    """

    pending: int
    age: float
    refused: int
    blocked: int
    relay: str
    refused_events: list[RefusedEvent]


class Backlog:
    """The events in an outbox. Each call opens a connection, and raises DatabaseError if the database fails.

    It is also a collector for prometheus_client: ``REGISTRY.register(Backlog(url))``.

    Args:
        database: A URL, as for ``Relay``.

    Raises:
        UsageError: The URL is invalid, or its driver is not installed.
    """

    def __init__(self, database: str) -> None:
        self._database = parse_url(database)

    def status(self) -> Status:
        """Count the events. This reads the whole table."""
        with closing(Table(self._database)) as table:
            age = table.dialect.age.format
            counts = table.query(
                f"select kind, count(*), {age('min(created_at)')} from (select created_at, case when refused then 1 "
                f"when {BLOCKED} then 2 else 0 end as kind from quorate_outbox e) kinds group by kind"
            )
            holders = table.query(f"select holder from quorate_outbox_lease where expires_at > {table.dialect.now}")
            rows = table.query(
                f"select id, aggregatetype, aggregateid, type, octet_length(payload), {age('created_at')}, error "
                f"from quorate_outbox where refused = true order by sequence_number limit {_LISTED_MAX}"
            )
        kinds = {kind: (count, max(float(oldest), 0.0)) for kind, count, oldest in counts}
        pending, refused, blocked = (kinds.get(kind, (0, 0.0)) for kind in range(3))
        events = [RefusedEvent(str(row[0]), row[1], row[2], row[3], row[4] or 0, float(row[5]), row[6]) for row in rows]
        return Status(*pending, refused[0], blocked[0], holders[0][0] if holders else "", events)

    def retry(self, ids: Iterable[UUID | str] | None) -> int:
        """Let the relay send refused events again, and return their number. None selects all.

        Raises:
            UsageError: An id is not that of a refused event. Nothing was changed.
        """
        return self._change("update quorate_outbox set refused = false, error = null", ids)

    def discard(self, ids: Iterable[UUID | str] | None) -> int:
        """Delete refused events, so that the later events of their keys are published. See ``Backlog.retry``."""
        return self._change("delete from quorate_outbox", ids)

    def _change(self, statement: str, ids: Iterable[UUID | str] | None) -> int:
        with closing(Table(self._database)) as table:
            rows = table.query("select id, sequence_number from quorate_outbox where refused = true")
            refused = {str(event_id).lower(): number for event_id, number in rows}
            chosen = list(refused if ids is None else dict.fromkeys(str(one).lower() for one in ids))
            if unknown := [one for one in chosen if one not in refused]:
                raise UsageError(f"{unknown[0]!r} is not the id of a refused event; `quorate outbox status` lists them")
            sql = f"{statement} where sequence_number = %s and refused = true"
            return sum(table.execute(sql, refused[one]) for one in chosen)

    def families(self) -> list[Family]:
        """Return the metrics. If the database fails, there is only ``quorate_outbox_up``."""
        text = "1 if the outbox's database has responded"
        try:
            status = self.status()
        except DatabaseError:
            return [gauge("quorate_outbox_up", text, 0)]
        return [
            gauge("quorate_outbox_up", text, 1),
            gauge("quorate_outbox_pending_events", "Events that wait for a relay", status.pending),
            gauge("quorate_outbox_oldest_pending_age_seconds", "Age of the oldest of those events", status.age),
            gauge("quorate_outbox_refused_events", "Events that Kafka has refused", status.refused),
            gauge("quorate_outbox_blocked_events", "Events behind a refused event of their key", status.blocked),
        ]

    def describe(self) -> list["Metric"]:
        """Return nothing, so that prometheus_client does not query the database when this object is registered."""
        return []

    def collect(self) -> Iterator["Metric"]:
        """Yield the metrics for prometheus_client."""
        from prometheus_client.core import GaugeMetricFamily

        for name, _, text, samples in self.families():
            yield from (GaugeMetricFamily(name, text, value) for _, value in samples)

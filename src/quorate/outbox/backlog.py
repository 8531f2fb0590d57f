"""The operator's view of an outbox: the events that wait, and those that fail."""

from collections.abc import Iterable, Iterator
from contextlib import closing
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from uuid import UUID

from quorate.common.metrics import Family, gauge
from quorate.common.time_units import SECOND
from quorate.errors import UsageError
from quorate.outbox.core.timings import LEASE
from quorate.outbox.database import parse_database
from quorate.outbox.table import DatabaseError, open_table, text
from quorate.sql.addresses import DatabaseAddress

if TYPE_CHECKING:
    from prometheus_client import Metric

MAX_AGE: Final = 30 * SECOND
_LISTED_MAX: Final = 100


class FailingEvent(NamedTuple):
    """An event whose last attempt has failed. The later events of its key wait behind it.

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
        pending: The number of events in the table.
        age: The seconds since the oldest of those was added, or 0.
        failing: The number of those whose last attempt has failed.
        relay: The host, process id and random suffix of the relay that publishes, or "".
        failing_events: The first 100 failing events.
    """

    pending: int
    age: float
    failing: int
    relay: str
    failing_events: list[FailingEvent]


class Backlog:
    """The events in an outbox. Each call opens a connection, and raises DatabaseError if the database fails.

    It is also a collector for prometheus_client: ``REGISTRY.register(Backlog(url))``.

    docs/reference/metrics.md lists the metrics that it exports.

    Args:
        database: The database's address, as for ``Relay``.

    Raises:
        UsageError: The URL is invalid, or its driver is not installed.

    Examples:
        >>> import psycopg
        >>> with psycopg.connect(postgres_url) as database:
        ...     event_id = outbox.add(database, "order", "17", "created", {"item": "apples"})
        >>> outbox.Backlog(postgres_url).status().pending
        1
    """

    def __init__(self, database: DatabaseAddress) -> None:
        self._database = parse_database(database)

    def problem(self, max_age: float = MAX_AGE / SECOND) -> str:
        """Return a description of what is wrong with the outbox, or "" if it is healthy.

        The outbox is healthy if the database responds and the oldest event is at most ``max_age`` seconds old.

        This is the health check. It reads one row, and raises no DatabaseError.
        """
        try:
            with closing(open_table(self._database)) as table:
                rows = table.query(
                    f"select {table.dialect.age.format('created_at')}, aggregatetype, error "
                    "from quorate_outbox order by sequence_number limit 1"
                )
        except DatabaseError as error:
            return str(error)
        if not rows or rows[0][0] <= max_age:
            return ""
        age, aggregate_type, reason = _printable(rows[0])
        return f"an event of {aggregate_type} has waited for {age:.0f} s" + (f": {reason}" if reason else "")

    def status(self) -> Status:
        """Count the events. This reads the whole table."""
        with closing(open_table(self._database)) as table:
            age = table.dialect.age.format
            [(pending, oldest, failing)] = table.query(
                f"select count(*), {age('min(created_at)')}, count(error) from quorate_outbox"
            )
            # Include a lease that has just expired, because a relay with failing events renews it with a duration of 0.
            recently = table.dialect.after(-LEASE / SECOND / 2)
            holders = table.query(f"select holder from quorate_outbox_lease where expires_at > {recently}")
            rows = table.query(
                f"select id, aggregatetype, aggregateid, type, octet_length(payload), {age('created_at')}, error "
                "from quorate_outbox where error is not null "
                f"order by sequence_number limit {min(failing, _LISTED_MAX)}"
            )
        events = [
            FailingEvent(str(event_id), topic, key, kind, size or 0, float(waited), error)
            for event_id, topic, key, kind, size, waited, error in map(_printable, rows)
        ]
        return Status(pending, max(float(oldest or 0), 0.0), failing, text(holders[0][0]) if holders else "", events)

    def discard(self, ids: Iterable[UUID | str]) -> int:
        """Delete failing events permanently, so that the later events of their keys are published. Return their number.

        Raises:
            UsageError: An id is not that of a failing event. Nothing was changed.
        """
        with closing(open_table(self._database)) as table:
            rows = table.query("select id, sequence_number from quorate_outbox where error is not null")
            failing = {str(text(event_id)).lower(): number for event_id, number in rows}
            chosen = list(dict.fromkeys(str(one).lower() for one in ids))
            if unknown := [one for one in chosen if one not in failing]:
                raise UsageError(f"{unknown[0]!r} is not the id of a failing event; `quorate outbox status` lists them")
            # Compare the id too, because after a failover the sequence number can belong to another event.
            sql = "delete from quorate_outbox where sequence_number = %s and lower(concat(id)) = %s"
            return sum(table.execute(sql, failing[one], one) for one in chosen)

    def families(self) -> list[Family]:
        """Return the metrics. If the database fails, there is only ``quorate_outbox_up``."""
        meaning = "1 if the outbox's database has responded"
        try:
            status = self.status()
        except DatabaseError:
            return [gauge("quorate_outbox_up", meaning, 0)]
        return [
            gauge("quorate_outbox_up", meaning, 1),
            gauge("quorate_outbox_pending_events", "Events that wait for a relay", status.pending),
            gauge("quorate_outbox_oldest_pending_age_seconds", "Age of the oldest of those events", status.age),
            gauge("quorate_outbox_failing_events", "Events whose last attempt has failed", status.failing),
        ]

    def describe(self) -> list[Metric]:
        """Return nothing, so that prometheus_client does not query the database when this object is registered."""
        return []

    def collect(self) -> Iterator[Metric]:
        """Yield the metrics for prometheus_client."""
        from prometheus_client.core import GaugeMetricFamily

        for name, _, meaning, samples in self.families():
            yield from (GaugeMetricFamily(name, meaning, value) for _, value in samples)


def _printable(row: Iterable[object]) -> list[Any]:
    return [text(value, "replace") for value in row]

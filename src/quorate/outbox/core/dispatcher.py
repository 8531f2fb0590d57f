"""The relay's state machine.

A *series* is a run of consecutive events with the same key. The *driver* is the code that performs the I/O. All
guarantees follow from three rules, which hold even if several relays run, stop or resume at any time:

1. An event is deleted only after Kafka has acknowledged it.
2. A series starts with the first event of its key that is in the table, and leaves none out.
3. Kafka stores an event of a series only after all earlier ones. The driver ensures that.

As a result, no event is lost. Kafka may store duplicates, but the first copies of a key's events are in order.

The driver calls ``next_command``, carries the command out, and reports its result before it asks for the next command.
"""

from collections import deque
from collections.abc import Iterable
from typing import Final

from quorate.outbox.core import timings
from quorate.outbox.core.horizon import Horizon
from quorate.outbox.core.lanes import Lane, Lanes, Limits
from quorate.outbox.core.lease import Lease
from quorate.outbox.core.messages import (
    Command,
    Delete,
    LongPoll,
    Page,
    Read,
    RecordError,
    Row,
    Series,
    SeriesOutcome,
    SurveyResult,
    TakeLease,
    Wait,
)

_RETRIES_PER_ROUND: Final = 50
"""The maximum number of failing lanes that are retried in one round, so that retries do not delay the other lanes."""


class Dispatcher:
    """Decides what one relay does next. Times are nanoseconds of a monotonic clock.

    Args:
        limits: The limits on batch sizes, on the number of lanes, and on the bytes in flight.
        poll_interval: The pause between two queries of an idle outbox.
        insert_time: As for ``Horizon``.
    """

    def __init__(self, limits: Limits, poll_interval: int, insert_time: int) -> None:
        self._insert_time = insert_time
        self._lanes = Lanes(limits, poll_interval)
        self._horizon = Horizon(insert_time)
        self._lease = Lease()
        self._source: str | None = None
        self._acknowledged: list[Row] = []
        self._new_errors: dict[str, list[Row]] = {}
        self._round: deque[Lane] = deque()
        """The lanes that were due for a read when the last wait ended. Each is read once before the next wait."""
        self._lease_due, self._survey_due = True, False
        self._read_began = 0
        self._long_poll: LongPoll | None = None
        self._stopping = False

    @property
    def finished(self) -> bool:
        """True if no event is in flight and no event is waiting to be deleted."""
        return not (self._lanes.bytes_in_flight or self._acknowledged)

    def stop(self) -> None:
        """Send no further series."""
        self._stopping = True

    def problems(self, now: int) -> dict[str, str]:
        """Return an error text for each topic with a key that is failing, or has been slow for ``timings.LEASE``."""
        found: dict[str, str] = {}
        for lane in self._lanes if self._lease.may_publish else ():
            if lane.failure:
                found.setdefault(lane.path[0], lane.failure.text)
            elif lane.stuck_since is not None and now >= lane.stuck_since + timings.LEASE:
                found.setdefault(lane.path[0], "no response yet")
        return found

    def next_command(self, now: int) -> Command:
        """Return the next command for the driver.

        A command that has failed is returned again, except for ``LongPoll``, ``Wait`` and ``RecordError``. A relay that
        cannot read or delete therefore does nothing else: it does not publish duplicates or renew its lease.
        """
        if self._acknowledged:
            return Delete(self._acknowledged)
        if self._new_errors:
            error, events = self._new_errors.popitem()
            return RecordError(events, error)
        if self._stopping:
            return Wait(now + timings.SHORTEST_POLL)
        if self._lease_due:
            stuck = [lane.stuck_since for lane in self._lanes if lane.stuck_since is not None]
            return self._lease.request(min(stuck, default=None), now)
        if not self._lease.may_publish:
            return Wait(self._lease.renew_at)
        while self._round:
            if self._is_due(lane := self._round[0], now):
                self._read_began = now
                return self._lanes.read(lane, self._horizon.number, now)
            self._round.popleft()
        if self._survey_due:
            return self._horizon.survey()
        long_poll, self._long_poll = self._long_poll, None
        return long_poll or Wait(self._wake_at())

    def _is_due(self, lane: Lane, now: int) -> bool:
        due_at = self._lanes.due_at(lane)
        return due_at is not None and due_at <= now

    def _wake_at(self) -> int:
        times = [self._lease.renew_at, self._horizon.survey_at]
        for lane in self._lanes:
            if (due_at := self._lanes.due_at(lane)) is not None:
                times.append(due_at)
            elif lane.in_flight and lane.stuck_since is None:
                times.append(lane.sent_at + timings.SLOW)
        return min(times)

    # ---- Results

    def on_waited(self, outcomes: Iterable[SeriesOutcome], now: int) -> None:
        for outcome in outcomes:
            events, acknowledged, failure = outcome
            if acknowledged:
                self._acknowledged += events[:acknowledged]
                self._lease.on_progress(now)
            if failure and failure.text != events[acknowledged].error:
                self._new_errors.setdefault(failure.text, []).append(events[acknowledged])
            self._lanes.on_outcome(outcome, now)
        self._lanes.separate_slow_keys(now)
        due = [lane for lane in self._lanes if self._is_due(lane, now)]
        due.sort(key=lambda lane: lane.read_at)
        # Retry the keys with the fewest failures first, so that they do not wait behind keys that always fail.
        retries = sorted((lane for lane in due if lane.failure), key=lambda lane: lane.failures)
        self._round = deque(retries[:_RETRIES_PER_ROUND] + [lane for lane in due if not lane.failure])
        self._lease_due, self._survey_due = now >= self._lease.renew_at, now >= self._horizon.survey_at

    def on_page(self, read: Read, page: Page, now: int) -> list[Series]:
        """Return the series to send."""
        self._round.popleft()
        if page.events:
            below_floor = page.events[0].number <= self._lanes.find(read.path).floor
            if below_floor or page.source != self._source:
                self._forget_positions(page.source)
                if read.after:
                    return []
                read = read._replace(horizon=0)
            self._horizon.saw(page.events[-1].number)
        duration = now - self._read_began
        batch = self._lanes.on_page(read, page, duration, now)
        self._long_poll = self._lanes.replace_pause(duration, now) if page.can_long_poll else None
        return batch

    def on_survey(self, result: SurveyResult, now: int) -> None:
        self._survey_due = False
        if result.source == self._source:
            self._horizon.on_survey(result, now)
        else:
            self._forget_positions(result.source)

    def on_lease(self, request: TakeLease, granted: bool, now: int) -> None:
        self._lease_due = False
        self._lease.on_response(request, granted, now)

    def on_deleted(self) -> None:
        self._acknowledged = []

    def on_database_error(self) -> None:
        """Handle a failed command. It may still have taken effect, and the next connection may reach another server."""
        self._forget_positions(None)

    def _forget_positions(self, source: str | None) -> None:
        """Read from the start again. A database that was restored, or has failed over, reuses numbers."""
        self._source = source
        self._horizon = Horizon(self._insert_time)
        for lane in self._lanes:
            lane.floor = 0

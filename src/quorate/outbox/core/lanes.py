"""Divides the outbox into lanes, so that no key or topic delays the others.

A *lane* is a subset of the events that is read and published independently, with at most one batch in flight. At first,
all events are in the main lane. **A topic or key that is busy, slow or failing gets its own lane.** The lanes therefore
form a tree: the main lane, then topics, then their keys. Each event belongs to the deepest lane that matches it. For a
failing key, only the first event is retried, with growing pauses, and the other events stay in the database. A lane
that is no longer needed merges into its parent.

Each lane has a *floor*. The invariant is that all current and future events of the lane have sequence numbers above the
floor. Queries start at the floor, so they do not repeatedly scan the backlog of other lanes, or deleted rows that the
database still keeps for an old snapshot.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from quorate.outbox.core import timings
from quorate.outbox.core.messages import Failure, Key, LongPoll, Page, Read, Route, Row, Series, SeriesOutcome

_EVENT_OVERHEAD: Final = 1000
"""The approximate memory that an event in flight uses in addition to its payload, in bytes."""
_BUSY_PART: Final = 10
"""A topic or key is busy if it has a tenth of the events in a backlog."""
_BATCH_FACTOR_MAX: Final = 10
_LARGE_BATCH_BYTES: Final = 2 << 20
"""This and ``_BATCH_FACTOR_MAX`` limit the batch size of a busy key, and thus how long other keys have to wait."""
_REST_FACTOR: Final = 4
_IDLE_REST_FACTOR: Final = 20
_RESCAN_FACTOR: Final = 400
"""The three factors above give pauses as multiples of a query's duration, which limits the load on the database."""
_FAILURES_MAX: Final = 16


class Limits(NamedTuple):
    """The limits for lanes. They are checked before each read, so a single batch can exceed them."""

    batch_events: int = 500
    children: int = 2000
    """The maximum number of child lanes: keys under one topic, or topics under the main lane."""
    topic_bytes: int = 32 << 20
    """The maximum number of bytes in flight for one topic. Retries wait as soon as a quarter of this is in use."""
    total_bytes: int = 64 << 20
    """If this many bytes are in flight in total, each topic may have only one batch in flight."""


class Lane:
    """The events whose keys start with ``path``, except those of ``children``."""

    def __init__(self, path: tuple[str, ...], floor: int, limit: int) -> None:
        self.path = path
        self.children: dict[str, Lane] = {}
        self.floor = floor
        self.limit = limit
        """The number of events in the next batch.

        It is halved if Kafka refuses a batch, and grows by one after each full batch. A key uses the limit of its
        topic.
        """
        self.in_flight: set[Key] = set()
        self.batch_size = 0
        self.batch_keys: set[Key] = set()
        self.sent_at = self.read_at = self.rescan_at = 0

        # Only for a topic:
        self.quarantine_ends = 0
        self.retry_at = 0
        self.retry_credit = 0
        """The number of retries that need not wait for ``retry_at``.

        Each success allows two more, so the retries speed up exponentially when a topic recovers.
        """

        # Only for a key:
        self.until: int | None = None
        """The highest sequence number for the next read. Without it, a query for a rare key scans the whole backlog."""
        self.busy = False
        self.batch_factor = 1
        """The size of the next batch, as a multiple of the topic's limit."""
        self.stuck_since: int | None = None
        self.failure: Failure | None = None
        self.failures = 0

    @property
    def is_key(self) -> bool:
        return len(self.path) == 2

    def child(self, name: str) -> Lane:
        """Return the child lane for a topic or key, and create it if necessary.

        If this lane has keys in flight that belong to the new child, they move to the child.
        """
        if name not in self.children:
            lane = self.children[name] = Lane((*self.path, name), self.floor, self.limit)
            lane.in_flight = {key for key in self.in_flight if key[len(self.path)] == name}
            lane.batch_size, lane.sent_at, lane.rescan_at = self.batch_size, self.sent_at, self.rescan_at
            self.in_flight -= lane.in_flight
        return self.children[name]

    def merge(self, child: Lane) -> None:
        """Take back the events of a child."""
        assert not child.in_flight
        assert not child.children
        del self.children[child.path[-1]]
        self.floor = min(self.floor, child.floor)
        self.read_at = min(self.read_at, child.read_at)


class Lanes:
    """The tree of lanes. ``poll_interval`` is the pause of an idle lane."""

    def __init__(self, limits: Limits, poll_interval: int) -> None:
        self._limits, self._poll_interval = limits, poll_interval
        self._main = Lane((), 0, limits.batch_events)
        self._topic_bytes: Counter[str] = Counter()
        self.bytes_in_flight = 0

    def __iter__(self) -> Iterator[Lane]:
        yield self._main
        for topic in self._main.children.values():
            yield topic
            yield from topic.children.values()

    def find(self, path: tuple[str, ...]) -> Lane:
        """Return the deepest lane that matches."""
        lane = self._main
        for name in path:
            if name not in lane.children:
                break
            lane = lane.children[name]
        return lane

    def _topic(self, lane: Lane) -> Lane:
        """Return the parent of a key's lane. Any other lane is returned unchanged."""
        return self._main.children[lane.path[0]] if lane.path else lane

    # ---- Reading

    def due_at(self, lane: Lane) -> int | None:
        """Return the time of the lane's next read, or None if it has to wait for Kafka."""
        if lane.in_flight or len(lane.children) >= self._limits.children:
            return None
        if lane.path and (used := self._topic_bytes[lane.path[0]]):
            share = self._limits.topic_bytes // (4 if lane.failure else 1)
            if used >= share or self.bytes_in_flight >= self._limits.total_bytes:
                return None
        if lane.failures > 1 and not (topic := self._topic(lane)).retry_credit:
            return max(lane.read_at, topic.retry_at)
        return lane.read_at

    def read(self, lane: Lane, horizon: int, now: int) -> Read:
        """Return the lane's next query.

        Occasionally the query starts at 0 instead of the floor, to detect reused sequence numbers. The cheaper that
        query is, the more often it runs.
        """
        after = 0 if not lane.is_key and now >= lane.rescan_at else lane.floor
        limit = 1 if lane.failure else self._topic(lane).limit * lane.batch_factor
        return Read(lane.path, tuple(lane.children), after, lane.until, limit, horizon)

    def on_page(self, read: Read, page: Page, duration: int, now: int) -> list[Series]:
        """Process the result of a query that took ``duration``, and return the series to send."""
        lane = self.find(read.path)
        if read.after < lane.floor or not lane.floor:
            lane.rescan_at = now + min(duration * _RESCAN_FACTOR, timings.LONGEST_RESCAN_PAUSE)
        if not page.events:
            self._on_empty_page(lane, read.horizon, duration, now)
            return []
        lane.floor = min(read.horizon, page.events[0].number - 1)
        lane.sent_at, lane.batch_size = now, len(page.events)
        lane.read_at = now if page.more else now + self._pause(lane, duration, now)
        by_key: dict[Key, list[Row]] = {}
        for event in page.events:
            by_key.setdefault(event.key, []).append(event)
        lane.in_flight, lane.batch_keys = set(by_key), set(by_key)
        for key, events in by_key.items():
            self._count_bytes(key, _memory(events))

        topic = self._topic(lane)
        route = Route.QUARANTINE if now < topic.quarantine_ends else Route.SHARED
        lane.busy = False
        if lane.failure:
            route = Route.UNBATCHED if lane.failure.batch_refused else Route.QUARANTINE
            if lane.failures > 1:
                topic.retry_credit, topic.retry_at = max(topic.retry_credit - 1, 0), now + timings.TOPIC_RETRY
        elif page.more:
            topic.limit = min(topic.limit + 1, self._limits.batch_events)
            self._separate_busiest(lane, page)
        return [Series(events, route) for events in by_key.values()]

    def _on_empty_page(self, lane: Lane, horizon: int, duration: int, now: int) -> None:
        if lane.is_key:
            self._merge_key(lane)
            return
        lane.floor = horizon
        lane.read_at = now + self._pause(lane, duration, now)
        if lane.path and not lane.children and now >= lane.quarantine_ends:
            self._main.merge(lane)

    def _pause(self, lane: Lane, duration: int, now: int) -> int:
        """Return the pause of a lane without a backlog. It grows with the time since the lane's last event."""
        shortest = max(timings.SHORTEST_POLL, min(duration * _REST_FACTOR, timings.LONGEST_REST))
        longest = max(self._poll_interval, min(duration * _IDLE_REST_FACTOR, timings.LONGEST_REST))
        longest += len(lane.children) * timings.POLL_PER_EXCLUSION
        return max(shortest, min((now - lane.sent_at) // 10, longest))

    def replace_pause(self, duration: int, now: int) -> LongPoll | None:
        """Return a long poll that replaces the pause after an empty page, or None if the pause remains.

        A long poll is used only if the main lane is the only lane, because it blocks the relay and any event ends it.
        The last query must also have been fast, because the long poll repeats it. ``duration`` is the time it took.
        """
        lane = self._main
        is_idle = now >= lane.sent_at + timings.IDLE_AFTER
        if lane.children or lane.in_flight or is_idle or duration > timings.SHORTEST_POLL:
            return None
        lane.read_at = now
        return LongPoll(lane.floor, timings.LONG_POLL)

    def _separate_busiest(self, lane: Lane, page: Page) -> None:
        if not lane.is_key:
            [(name, count)] = Counter(event.key[len(lane.path)] for event in page.events).most_common(1)
            if count * _BUSY_PART < len(page.events):
                return
            lane = lane.child(name)
        if lane.is_key:
            lane.busy = True
            lane.batch_factor = self._batch_factor(lane, page)
            lane.until = page.events[-1].number + _BUSY_PART * self._limits.batch_events * lane.batch_factor

    def _batch_factor(self, lane: Lane, page: Page) -> int:
        """Return the factor by which a busy key's batches are enlarged.

        Larger batches are faster because each batch costs three round trips. They are used only if they delay no other
        key.
        """
        was_refused = self._topic(lane).limit < self._limits.batch_events
        active = (other for other in self if not other.failure and lane.sent_at < other.sent_at + timings.ACTIVE)
        if was_refused or any(key != lane.path for other in active for key in other.batch_keys):
            return 1
        batch_bytes = self._limits.batch_events * max(1, *(event.size for event in page.events))
        return max(1, min(_LARGE_BATCH_BYTES // batch_bytes, _BATCH_FACTOR_MAX))

    # ---- Kafka's responses

    def separate_slow_keys(self, now: int) -> None:
        """Move each key whose acknowledgment is overdue into its own lane, so that its former lane can continue."""
        slow = [lane for lane in self if lane.in_flight and now >= lane.sent_at + timings.SLOW]
        for lane in slow:
            for key in sorted(lane.in_flight):
                self._separate_stuck(key, now)

    def _separate_stuck(self, key: Key, now: int) -> Lane:
        topic = self._main.child(key[0])
        topic.quarantine_ends = now + timings.QUARANTINE
        lane = topic.child(key[1])
        if lane.stuck_since is None:
            lane.stuck_since = lane.sent_at
        return lane

    def on_outcome(self, outcome: SeriesOutcome, now: int) -> None:
        key, failure = outcome.events[0].key, outcome.failure
        self._count_bytes(key, -_memory(outcome.events))
        lane = self._separate_stuck(key, now) if failure else self.find(key)
        lane.in_flight.remove(key)
        if failure:
            if failure.batch_refused and not lane.failure:
                topic = self._topic(lane)
                refused_size = min(lane.batch_size, self._limits.batch_events)
                topic.limit = max(min(topic.limit, refused_size // 2), 1)
            lane.until = outcome.events[outcome.acknowledged].number
            lane.read_at = now + min(timings.FIRST_RETRY << lane.failures, timings.LONGEST_RETRY)
            lane.failure, lane.failures = failure, min(lane.failures + 1, _FAILURES_MAX)
        elif lane.busy:
            lane.stuck_since = None
        elif lane.is_key:
            self._merge_key(lane)

    def _merge_key(self, lane: Lane) -> None:
        topic = self._topic(lane)
        topic.merge(lane)
        if lane.failure:
            topic.retry_credit = min(topic.retry_credit + 2, len(topic.children))

    def _count_bytes(self, key: Key, change: int) -> None:
        self.bytes_in_flight += change
        self._topic_bytes[key[0]] += change
        if not self._topic_bytes[key[0]]:
            del self._topic_bytes[key[0]]


def _memory(events: Sequence[Row]) -> int:
    return sum(event.size for event in events) + len(events) * _EVENT_OVERHEAD

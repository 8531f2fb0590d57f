"""The application, a model of Kafka, and the invariants.

Kafka stores a prefix of each series, as ``outbox.publisher`` ensures; tests on real brokers check that. It may
acknowledge less than it has stored, and may store a series long after its failure was reported.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from typing import Any, Final

from lab.simulation.engine import trace, world
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.outbox.database import Database
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.outbox.core.messages import Failure, Key, Row, Series, SeriesOutcome

_ROUND_TRIP: Final = 10 * MILLISECOND
_TIMEOUT: Final = 8 * SECOND


class World(world.World):
    """Everything but the relays."""

    def __init__(self, seed: int, options: dict[str, Any], keep_trace: bool) -> None:
        super().__init__(seed, options, keep_trace)
        self.random = RandomStream(seed, "world")
        self.database = Database()
        self.faults: Counter[tuple[str, object]] = Counter()
        """The active faults, by their kind and their topic, key, relay or None."""
        self.committed_at: dict[str, int] = {}
        self.stored: set[str] = set()
        self.longest_wait: Counter[Key] = Counter()
        self._unstored: defaultdict[Key, set[str]] = defaultdict(set)
        self._predecessors: dict[str, list[str]] = {}

    def message(self, sender: str, receiver: str, text: str, delay: int, deliver: Callable[[], None]) -> None:
        link = self.trace.next_link()
        self.trace.show(self.scheduler.now, trace.SEND, sender, receiver, text, link)

        def arrive() -> None:
            self.trace.show(self.scheduler.now, trace.DELIVER, receiver, sender, text, link)
            self.trace.add_to_digest(text.encode(), self.scheduler.now)
            deliver()

        self.scheduler.after(delay, arrive)

    # ---- The application. It locks no row, so the transactions of a key overlap.

    def add(self, keys: Sequence[Key], duration: int = 0, commit: bool = True) -> None:
        """Add events in a transaction that ends after ``duration``."""
        transaction = self.database.begin()
        previous: dict[Key, list[str]] = {}
        for key in keys:
            event = self.database.insert(transaction, key)
            self._predecessors[event.id] = previous.get(key) or list(self._unstored[key])
            previous[key] = [event.id]
        self.scheduler.after(duration, self._end, transaction, commit)

    def _end(self, transaction: str, commit: bool) -> None:
        if not commit:
            self.database.transactions.pop(transaction, None)
        elif transaction in self.database.transactions:
            for event in self.database.commit(transaction):
                self.committed_at[event.id] = self.scheduler.now
                self._unstored[event.key].add(event.id)

    def delete(self, events: Sequence[Row]) -> None:
        for event in self.database.matching(events):
            del self.database.rows[event.number]
            if event.id not in self.stored:
                self.report_violation(f"loss: {event.id} was deleted, but Kafka has not stored it")

    # ---- Kafka

    def produce(self, relay: str, series: Series, respond: Callable[[SeriesOutcome], None]) -> None:
        events, key, random = series.events, series.events[0].key, self.random
        stored = acknowledged = len(events)
        delay, failure = random.around(_ROUND_TRIP), None
        if self.faults["isolated-relay", relay] or self.faults["unavailable-key", key]:
            stored, acknowledged, delay, failure = 0, 0, _TIMEOUT, Failure("timed out")
        elif self.faults["denied-topic", key[0]]:
            stored, acknowledged, failure = 0, 0, Failure("denied")
        elif self.faults["refused-key", key]:
            stored = acknowledged = random.between(0, len(events) - 1)
            failure = Failure("too large", batch_refused=True)
        elif self.faults["lost-responses", None] and random.chance(0.3):
            acknowledged = random.between(0, len(events) - 1)
            stored, failure = random.between(acknowledged, len(events)), Failure("disconnected")
            if random.chance(0.3):
                self.scheduler.after(random.around(SECOND), self._store, events)
        elif self.faults["slow-topic", key[0]]:
            delay = random.around(_TIMEOUT // 2)
        result = failure.text if failure else "OK"
        self.probe(f"produce: {result}")

        def arrive() -> None:
            self._store(events[:stored])
            self.message(
                "kafka", relay, result, delay // 2, lambda: respond(SeriesOutcome(events, acknowledged, failure))
            )

        self.message(relay, "kafka", f"Produce {'/'.join(key)} {events[0].id}..{events[-1].id}", delay // 2, arrive)

    def _store(self, events: Sequence[Row]) -> None:
        for event in events:
            if event.id in self.stored:
                self.probe("duplicate")
                continue
            if missing := set(self._predecessors.pop(event.id)) - self.stored:
                self.report_violation(f"order: {event.id} has overtaken {min(missing)}")
            self.stored.add(event.id)
            self._unstored[event.key].remove(event.id)
            waited = self.scheduler.now - self.committed_at[event.id]
            self.longest_wait[event.key] = max(self.longest_wait[event.key], waited)
            self.commits += 1

"""Retries the dead letters, one at a time, between the consumer's other work."""

import time
from collections import OrderedDict
from collections.abc import Sequence
from typing import Final

from quorate.common.time_units import MILLISECOND, SECOND
from quorate.outbox.consumer.event import Event
from quorate.outbox.consumer.processor import HandlerError, Processor

SCAN_INTERVAL: Final = 5 * SECOND
_SCAN_REST_FACTOR: Final = 10
_SCAN_INTERVAL_MAX: Final = 60 * SECOND
"""A scan of 100,000 dead letters takes about a second, so a slow scan is repeated less often, up to this limit."""
_PAUSE_MIN: Final = 100 * MILLISECOND


class Replays:
    """The schedule of one consumer's replays.

    Attributes:
        due_at: The monotonic time in nanoseconds at which ``step`` should be called next.
        count: The number of the group's dead letters at the last scan.
    """

    def __init__(self, processor: Processor, topics: Sequence[str]) -> None:
        self._processor, self._topics = processor, topics
        self.due_at = self.count = self._scan_at = 0
        self._ids: OrderedDict[str, None] = OrderedDict()
        """The dead letters to replay, in order. Each is the first of its key."""
        self._unstored: tuple[Event, HandlerError, str] | None = None
        """A failure that the table does not show yet. Until it does, a handler that has committed could be repeated."""

    async def step(self) -> None:
        """Replay at most one dead letter. In an idle consumer, this also checks the database, and raises its errors."""
        began = time.monotonic_ns()
        self.due_at = began + SCAN_INTERVAL  # This is the pause after an error of the database.
        if began >= self._scan_at:
            async with self._processor.dead_letters() as letters:
                self.count = await letters.count()
                self._ids |= dict.fromkeys(await letters.due(self._topics) if self.count else ())
            ended = time.monotonic_ns()
            self._scan_at = ended + max(SCAN_INTERVAL, min((ended - began) * _SCAN_REST_FACTOR, _SCAN_INTERVAL_MAX))
        if self._ids and self._unstored is None:
            await self._replay_first()
        pause = 0
        if self._unstored is not None:
            await self._processor.store_dead_letter(*self._unstored)
            self._ids.pop(self._unstored[2], None)
            # Leave at least half of the time to new events, even if each replay runs into a timeout.
            self._unstored, pause = None, max(time.monotonic_ns() - began, _PAUSE_MIN)
        now = time.monotonic_ns()
        self.due_at = max(now + pause, now if self._ids else self._scan_at)

    async def _replay_first(self) -> None:
        row_id = next(iter(self._ids))
        del self._ids[row_id]
        async with self._processor.dead_letters() as letters:
            event = await letters.event(row_id)
        if event is None:
            return
        try:
            if not await self._processor.apply(event, row_id):
                return
        except HandlerError as error:
            self._unstored = (event, error, row_id)
            return
        async with self._processor.dead_letters() as letters:
            if following := await letters.first_of_key(event):
                self._ids[following] = None
                # At the end, each event of this key would wait for a retry of every key that still fails.
                self._ids.move_to_end(following, last=False)

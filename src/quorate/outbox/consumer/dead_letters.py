"""The table of dead letters, which holds a queue for each key whose first event has failed.

The id of a row is ``QUEUE:POSITION:EVENT``. ``QUEUE`` is a hash of the topic and the key, so the primary key keeps the
rows of a queue together and in order. Only the first row of a queue is replayed. A record without a key has no order to
keep, so its id is just ``EVENT``, like the id of a row from an earlier version.

Only the owner of a partition appends to its queues, one event at a time. Any instance may replay a first row, which it
locks meanwhile.
"""

import hashlib
from collections.abc import Sequence
from typing import Final

from quorate.common.time_units import SECOND
from quorate.outbox.consumer.event import Event, from_json, to_json
from quorate.outbox.dialects import dialect_of
from quorate.outbox.inbox import row_id_of
from quorate.sql.adapter import Adapter

RETRY_AFTER: Final = 10 * SECOND
"""The shortest time between two attempts for a dead letter."""
_DUE_MAX: Final = 1000
_QUEUE_LENGTH: Final = 32
_POSITION_LENGTH: Final = 12
_ROWS: Final = "from quorate_dead_letters where consumer = %s"
_IS_FIRST: Final = f"""(substr(id, {_QUEUE_LENGTH + 1}, 1) <> ':' or not exists (
    select 1 from quorate_dead_letters earlier where earlier.consumer = letter.consumer
    and earlier.id > substr(letter.id, 1, {_QUEUE_LENGTH + 1}) and earlier.id < letter.id))"""


class DeadLetters:
    """The dead letters of one consumer group, in an open transaction."""

    def __init__(self, adapter: Adapter, group: str) -> None:
        self._adapter, self._group = adapter, group

    async def count(self) -> int:
        [row] = await self._adapter.fetch(f"select count(*) as total {_ROWS}", self._group)
        return int(row["total"])

    async def is_empty(self) -> bool:
        return not await self._adapter.fetch(f"select 1 {_ROWS} limit 1", self._group)

    async def due(self, topics: Sequence[str]) -> list[str]:
        """Return the ids of the rows that should be replayed now, those with the oldest failure first."""
        failed_before = dialect_of(self._adapter.vendor).after(-RETRY_AFTER / SECOND)
        rows = await self._adapter.fetch(
            "select id from quorate_dead_letters letter where consumer = %s and replay = true "
            f"and failed_at <= {failed_before} and topic in ({', '.join(['%s'] * len(topics))}) and {_IS_FIRST} "
            f"order by failed_at limit {_DUE_MAX}",
            self._group,
            *topics,
        )
        return [row["id"] for row in rows]

    async def event(self, row_id: str) -> Event | None:
        rows = await self._adapter.fetch(f"select event {_ROWS} and id = %s", self._group, row_id)
        return from_json(rows[0]["event"]) if rows else None

    async def first_of_key(self, event: Event) -> str | None:
        """Return the id of the first row with the event's topic and key, if there is one."""
        return await self._end_of_queue(event, "asc")

    async def insert(self, event: Event, row_id: str | None, error: str, *, replay: bool) -> None:
        """Store an event under the id that it had before, or else at the end of its key's queue."""
        row_id = row_id or await self._new_id(event)
        columns = "(consumer, id, topic, event, error, replay) values (%s, %s, %s, %s, %s, %s)"
        values = (self._group, row_id, event.topic, to_json(event), error, replay)
        await self._adapter.execute(f"insert into quorate_dead_letters {columns}", *values)

    async def _new_id(self, event: Event) -> str:
        inbox_id = row_id_of(event.topic, event.id)
        if event.key is None:
            return inbox_id
        last = await self._end_of_queue(event, "desc")
        position = 0 if last is None else int(last.split(":")[1]) + 1
        return f"{_queue_of(event)}:{position:0{_POSITION_LENGTH}}:{inbox_id}"

    async def _end_of_queue(self, event: Event, direction: str) -> str | None:
        if event.key is None:
            return None
        # The bounds differ only in digits, because collations disagree about the order of all other characters.
        start = f"{_queue_of(event)}:"
        sql = f"select id {_ROWS} and id > %s and id < %s order by id {direction} limit 1"
        rows = await self._adapter.fetch(sql, self._group, start, start + "9" * _POSITION_LENGTH)
        return str(rows[0]["id"]) if rows else None


def _queue_of(event: Event) -> str:
    name = f"{event.topic}/{event.key}".encode(errors="surrogateescape")
    return hashlib.sha256(name).hexdigest()[:_QUEUE_LENGTH]

"""Reads the records of a topic without a group, so that no offset is committed and no consumer is disturbed."""

import asyncio
import heapq
import random
from collections import deque
from collections.abc import AsyncGenerator, Iterable, Iterator, Mapping, Sequence
from typing import Final

from quorate.cluster.inspection.errors import InspectionError, NotFoundError
from quorate.cluster.inspection.kafka import topics
from quorate.cluster.inspection.kafka.connections import Connections, RetriableError, check, gather
from quorate.cluster.inspection.kafka.model import Record, Topic
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message, batches

_FETCH_BYTES: Final = 16 << 20
"""The size of a Fetch response, which its partitions share. A broker exceeds it only for one large batch."""
_PARTITION_BYTES: Final = 1 << 20
_DECOMPRESSED_BYTES: Final = 128 << 20
"""The maximum size of one batch after decompression."""
_CHUNK_BYTES: Final = 1 << 20
_CHUNK_RECORDS: Final = 1000
"""The limits of one list that a stream yields."""
_FOLLOW_WAIT: Final = 250 * MILLISECOND
_REFRESH_INTERVAL: Final = 5 * SECOND
"""The interval at which a followed topic is checked for new partitions."""
_ABORT_KEY: Final = b"\0\0"
"""The type in the key of a control record that aborts a transaction. It follows a two-byte version field."""


class _Cursor:
    """A position in one partition.

    Only the records with ``first <= offset < end`` are returned. An ``end`` of None means no limit.
    """

    def __init__(self, partition: int, first: int, end: int | None, since: int | None = None) -> None:
        self.partition = partition
        self.first = first
        self.end = end
        self.since = since
        """Records are skipped until one has this timestamp or a later one.

        The offset from ListOffsets is not enough, because it may be that of a transaction marker.
        """
        self.position = first if end is None else min(first, end)
        """The offset of the next Fetch."""
        self.fetched: Iterator[Record] = iter(())
        """The records of the last Fetch that were not returned yet. They are decoded on demand."""
        self.shares = 1
        """The number of shares that this partition requests. A share is ``_FETCH_BYTES`` divided among the partitions.

        While reading up to ``end``, the number doubles until a batch fits. If it stayed too small, each Fetch would
        return the records of only one partition.
        """

    @property
    def finished(self) -> bool:
        return self.end is not None and self.position >= self.end


class Consumer:
    """One pass over a topic. With ``committed``, it skips aborted transactions and stops before open ones."""

    def __init__(self, connections: Connections, topic: Topic, partitions: Sequence[int] | None, committed: bool):
        topics.check_partitions(topic, partitions or ())
        self._connections = connections
        self._topic = topic
        self._all = partitions is None
        self._partitions = sorted({each.id for each in topic.partitions} if partitions is None else set(partitions))
        self._committed = committed
        self._cursors: list[_Cursor] = []
        self.passed: dict[int, int] = {}
        """The offset below which ``existing()`` has yielded all records, for partitions that need another Fetch."""

    async def _offsets(self, timestamp: int) -> dict[int, int]:
        keys = [(self._topic.name, partition) for partition in self._partitions]
        found = await topics.list_offsets(self._connections, keys, timestamp, committed=self._committed)
        return {partition: offset for (_, partition), offset in found.items()}

    async def seek(self, offset: int | Mapping[int, int] | None, timestamp: int | None) -> None:
        """Start at an offset, a time or the beginning, and note where each partition ends now."""
        ends = await self._offsets(topics.LATEST)
        starts = await self._offsets(topics.EARLIEST if timestamp is None else max(timestamp, 0))
        for partition, start in sorted(starts.items()):
            seek_offset = offset.get(partition, 0) if isinstance(offset, Mapping) else offset or 0
            first = ends[partition] if start < 0 else max(start, seek_offset)
            self._cursors.append(_Cursor(partition, first, ends[partition], timestamp))

    def remaining(self, positions: Mapping[int, int]) -> int:
        """Return the number of offsets left before the ends that ``seek`` has noted.

        A partition without a position counts from its start.
        """
        return sum(max((each.end or 0) - positions.get(each.partition, each.first), 0) for each in self._cursors)

    async def existing(self) -> AsyncGenerator[list[Record]]:
        """Yield lists of records, up to the ends that ``seek`` has noted.

        Each partition is in offset order, and partitions are merged by timestamp. A list, possibly empty, is yielded
        before each Fetch, so that the caller can stop during a long run of aborted transactions.
        """
        heads: list[tuple[int, int, Record, _Cursor]] = []
        empty = list(self._cursors)
        chunk: list[Record] = []
        size = 0
        while empty or heads:
            waiting, empty = empty, []
            for cursor in waiting:
                if (record := next(cursor.fetched, None)) is not None:
                    heapq.heappush(heads, (record.timestamp, record.partition, record, cursor))
                elif not cursor.finished:
                    empty.append(cursor)
            if empty or (chunk and (not heads or size >= _CHUNK_BYTES or len(chunk) >= _CHUNK_RECORDS)):
                self.passed = {each.partition: each.position for each in empty if each.position > each.first}
                yield chunk
                chunk, size = [], 0
            if empty:
                await self._fetch(empty)
            elif heads:
                _, _, record, cursor = heapq.heappop(heads)
                chunk.append(record)
                size += record.size
                empty.append(cursor)

    async def last(self, count: int, max_bytes: int | None) -> list[Record]:
        """Return the newest ``count`` records before the end offsets that ``seek`` has noted, oldest first.

        The consumer then moves to those offsets.
        """
        newest: deque[Record] = deque()
        for cursor in self._cursors if count else ():
            assert cursor.end is not None
            own: deque[Record] = deque()
            end, window = cursor.end, count
            # Compaction, aborted transactions and markers leave offsets without a record, so look further back.
            while end > cursor.first and len(own) < count:
                earlier = _Cursor(cursor.partition, max(end - window, cursor.first), end)
                found: deque[Record] = deque()
                while not earlier.finished:
                    await self._fetch([earlier])
                    found, full = _newest((found, earlier.fetched), count, max_bytes)
                    if full:
                        cursor.first = earlier.first
                own, full = _newest((found, own), count, max_bytes)
                end, window = cursor.first if full else earlier.first, window * 4
            merged = heapq.merge(newest, own, key=lambda record: record.timestamp)
            newest, _ = _newest((merged,), count, max_bytes)
        self._cursors = [_Cursor(cursor.partition, cursor.end or 0, cursor.end) for cursor in self._cursors]
        return list(newest)

    async def follow(self) -> AsyncGenerator[list[Record]]:
        """Yield the records that arrive after the end offsets that ``seek`` has noted.

        New partitions are included if the consumer reads all partitions. The iteration never ends.
        """
        loop = asyncio.get_running_loop()
        for cursor in self._cursors:
            cursor.position, cursor.end, cursor.since = cursor.end or 0, None, None
        refreshed = loop.time()
        while True:
            stale = loop.time() - refreshed > _REFRESH_INTERVAL / SECOND
            if stale:
                refreshed = loop.time()
            if self._all:
                self._cursors += [_Cursor(each.id, 0, None) for each in self._topic.partitions[len(self._cursors) :]]
            await self._fetch(self._cursors, stale)
            chunk: list[Record] = []
            size = 0
            for record in heapq.merge(*(each.fetched for each in self._cursors), key=lambda each: each.timestamp):
                chunk.append(record)
                size += record.size
                if size >= _CHUNK_BYTES or len(chunk) >= _CHUNK_RECORDS:
                    yield chunk
                    chunk, size = [], 0
            if chunk:
                yield chunk

    async def _fetch(self, cursors: list[_Cursor], stale: bool = False) -> None:
        """Fetch from the partitions' leaders until at least one cursor advances.

        If the cursors have no end, wait briefly for new records, and return even if none arrive.
        """
        before = [cursor.position for cursor in cursors]

        async def attempt() -> None:
            nonlocal stale
            if stale:
                topic = await topics.find(self._connections, self._topic.name)
                if topic.id != self._topic.id:
                    raise NotFoundError(f"topic {topic.name} was deleted")
                self._topic = topic
            stale = True
            by_leader: dict[str, list[_Cursor]] = {}
            # Shuffle the partitions, because a broker may fill its whole response with the first ones.
            for cursor in random.sample(cursors, len(cursors)):
                address = topics.leader_address(self._connections, self._topic, cursor.partition)
                by_leader.setdefault(address, []).append(cursor)
            try:
                await gather(self._fetch_from(address, led) for address, led in by_leader.items())
            except RetriableError:
                # Retry only if no cursor has advanced, because another Fetch would replace the records that have
                # arrived. If the error persists, the next call gets it again.
                if before == [cursor.position for cursor in cursors]:
                    raise
            if cursors[0].end is not None and before == [cursor.position for cursor in cursors]:
                where = f"partition {cursors[0].partition} of topic {self._topic.name}"
                raise RetriableError(f"{where} returns no record at offset {cursors[0].position}")

        await self._connections.retry(attempt)

    async def _fetch_from(self, address: str, cursors: list[_Cursor]) -> None:
        name = self._topic.name
        share = _FETCH_BYTES // len(self._cursors)
        rows = [
            {
                "partition": each.partition,
                "fetch_offset": each.position,
                "partition_max_bytes": min(share * each.shares, _PARTITION_BYTES),
            }
            for each in cursors
        ]
        message = {
            "max_wait_ms": _FOLLOW_WAIT // MILLISECOND if cursors[0].end is None else 0,
            "min_bytes": 1,
            "max_bytes": _FETCH_BYTES,
            "isolation_level": int(self._committed),
            "topics": [{"topic": name, "partitions": rows}],
        }
        response = await self._connections.request(address, Api.FETCH, message)
        check(response, f"read topic {name}")
        results = {each["partition_index"]: each for row in response["responses"] for each in row["partitions"]}
        await gather(self._accept(each, results[each.partition]) for each in cursors if each.partition in results)

    async def _accept(self, cursor: _Cursor, result: Message) -> None:
        key = self._topic.name, cursor.partition
        action = f"read partition {cursor.partition} of topic {self._topic.name} at offset {cursor.position}"
        if result["error_code"] == ErrorCode.OFFSET_OUT_OF_RANGE:
            start = (await topics.list_offsets(self._connections, [key], topics.EARLIEST))[key]
            if start > cursor.position:  # Retention has deleted the records in the meantime.
                cursor.position = start
                return
        check(result, action)
        data = result["records"] or b""
        try:
            found = list(batches.batches(data))
        except KafkaError as error:
            raise InspectionError(f"cannot {action}: {error}") from None
        if found:
            first = max(cursor.first, cursor.position)
            cursor.fetched = self._decode(cursor, first, data, found, result["aborted_transactions"] or [], action)
            cursor.position = max(cursor.position, found[-1][1].next_offset)
        elif cursor.end is not None:
            cursor.shares *= 2

    def _decode(
        self,
        cursor: _Cursor,
        first: int,
        data: bytes,
        found: list[tuple[int, batches.BatchHeader]],
        aborted: list[Message],
        action: str,
    ) -> Iterator[Record]:
        """Yield the records in the cursor's range, without markers and aborted transactions."""
        upcoming = sorted(((row["first_offset"], row["producer_id"]) for row in aborted), reverse=True)
        aborting: set[int] = set()
        try:
            for at, batch in found:
                batches.check_crc(data, at, batch)
                while upcoming and upcoming[-1][0] <= batch.last_offset:
                    aborting.add(upcoming.pop()[1])
                records = batches.records(data, at, batch, _DECOMPRESSED_BYTES)
                if batch.control:
                    if any((marker.key or b"")[2:4] == _ABORT_KEY for marker in records):
                        aborting.discard(batch.producer_id)
                elif not (self._committed and batch.transactional and batch.producer_id in aborting):
                    for each in records:
                        if cursor.end is not None and each.offset >= cursor.end:
                            return
                        if each.offset >= first and (cursor.since is None or each.timestamp >= cursor.since):
                            cursor.since = None
                            position = self._topic.name, cursor.partition, each.offset
                            yield Record(*position, each.timestamp, each.key, each.value, list(each.headers))
        except KafkaError as error:
            raise InspectionError(f"cannot {action}: {error}") from None


def _newest(batches: Iterable[Iterable[Record]], count: int, max_bytes: int | None) -> tuple[deque[Record], bool]:
    """Return as many of the last records as the limits allow, but at least one, and whether any was dropped."""
    kept: deque[Record] = deque()
    size, dropped = 0, False
    for batch in batches:
        for record in batch:
            kept.append(record)
            size += record.size
            while len(kept) > count or (max_bytes is not None and size > max_bytes and len(kept) > 1):
                size -= kept.popleft().size
                dropped = True
    return kept, dropped

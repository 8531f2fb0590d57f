"""An idempotent producer with ``acks=all``: a retry after a lost response or a change of leader writes no duplicate."""

import asyncio
import random
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from quorate.cluster.inspection.kafka import topics
from quorate.cluster.inspection.kafka.connections import Connections, RetriableError, check, gather
from quorate.cluster.inspection.kafka.model import NewRecord, Record, Topic
from quorate.errors import UsageError
from quorate.runtime import real_clock
from quorate.servers.kafka.client.rules import partition_for
from quorate.servers.kafka.protocol import Api, ErrorCode, Message, batches
from quorate.servers.kafka.protocol.compression import NAMES

_BATCH_BYTES: Final = 256 << 10
_RECORD_OVERHEAD: Final = 16
_POSITIVE: Final = 0x7FFFFFFF
_STATE_LOST: Final = (ErrorCode.UNKNOWN_PRODUCER_ID, ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER)


class _Sequence(NamedTuple):
    """The producer id, epoch and sequence number of a partition's next batch."""

    producer_id: int
    epoch: int
    number: int


class Producer:
    """Writes records. Each partition has at most one batch in flight, which keeps the order."""

    def __init__(self, connections: Connections) -> None:
        self._connections = connections
        self._lock = asyncio.Lock()
        self._first: _Sequence | None = None
        """The sequence with which a partition's first batch is sent. After a failure, a new producer id is needed."""
        self._sequences: dict[tuple[str, str, int], _Sequence] = {}
        """The sequences by topic name, topic id and partition."""
        self._unkeyed = random.getrandbits(31)
        """Selects the partition of records without a key. It is fixed, so that they stay in order."""

    async def produce(self, name: str, records: Sequence[NewRecord], compression: str) -> list[Record]:
        if compression not in NAMES:
            raise UsageError(f"{compression!r} is not a compression codec, expected one of {', '.join(NAMES)}")
        async with self._lock:
            topic = await self._connections.retry(lambda: topics.find(self._connections, name))
            chosen = [self._partition(record, len(topic.partitions)) for record in records]
            topics.check_partitions(topic, chosen)
            now = int(real_clock.wall() * 1000)
            stored = [
                batches.Record(each.key, each.value, now if each.timestamp is None else each.timestamp, each.headers)
                for each in records
            ]
            queues: dict[int, list[batches.Record]] = {}
            for partition, record in zip(chosen, stored, strict=True):
                queues.setdefault(partition, []).append(record)
            await self._connections.retry(self._first_sequence)
            codec = NAMES.index(compression)
            await gather(self._write(topic, partition, queue, codec) for partition, queue in queues.items())
        return [
            Record(name, partition, each.offset, each.timestamp, each.key, each.value, list(each.headers))
            for partition, each in zip(chosen, stored, strict=True)
        ]

    def _partition(self, record: NewRecord, count: int) -> int:
        if record.partition is not None:
            return record.partition
        return self._unkeyed % count if record.key is None else partition_for(record.key, count)

    async def _first_sequence(self) -> _Sequence:
        if self._first is None:
            message = {"transactional_id": None, "transaction_timeout_ms": _POSITIVE}
            response = await self._connections.request_any(Api.INIT_PRODUCER_ID, message)
            check(response, "get a producer id")
            self._first = _Sequence(response["producer_id"], response["producer_epoch"], 0)
        return self._first

    async def _write(self, topic: Topic, partition: int, records: list[batches.Record], codec: int) -> None:
        """Write the records in order, and set their offsets. A batch that is too large for the topic is split."""
        pending = list(_in_batches(records))[::-1]
        while pending:
            batch = pending.pop()
            try:
                result = await self._send(topic, partition, batch, codec)
            except BaseException:
                # The batch may have been written, so its sequence numbers must not be used again.
                self._forget(topic, partition)
                raise
            if result["error_code"]:
                pending += batch[len(batch) // 2 :], batch[: len(batch) // 2]
                continue
            for index, record in enumerate(batch):
                record.offset = result["base_offset"] + index
                if result["log_append_time_ms"] >= 0:
                    record.timestamp = result["log_append_time_ms"]

    def _forget(self, topic: Topic, partition: int) -> None:
        self._sequences.pop((topic.name, topic.id, partition), None)
        self._first = None

    async def _send(self, topic: Topic, partition: int, batch: list[batches.Record], codec: int) -> Message:
        """Send a batch, and return the partition's response. An error in it means that the batch must be split."""
        connections, key = self._connections, (topic.name, topic.id, partition)
        retried = False

        async def attempt() -> Message:
            nonlocal retried
            stale, retried = retried, True
            current = await topics.find(connections, topic.name) if stale else topic
            sequence = self._sequences[key] = self._sequences.get(key) or await self._first_sequence()
            data = batches.build(
                batch,
                attributes=codec,
                producer_id=sequence.producer_id,
                producer_epoch=sequence.epoch,
                base_sequence=sequence.number,
            )
            rows = [{"name": topic.name, "partition_data": [{"index": partition, "records": data}]}]
            message = {"acks": -1, "timeout_ms": connections.request_timeout_ms, "topic_data": rows}
            address = topics.leader_address(connections, current, partition)
            response = await connections.request(address, Api.PRODUCE, message)
            result: Message = response["responses"][0]["partition_responses"][0]
            if result["error_code"] == ErrorCode.MESSAGE_TOO_LARGE and len(batch) > 1:
                return result
            if result["error_code"] in _STATE_LOST:
                self._forget(topic, partition)
                raise RetriableError(f"partition {partition} of topic {topic.name} has lost this producer's state")
            if result["record_errors"]:
                result["error_message"] = result["record_errors"][0]["batch_index_error_message"]
            check(result, f"produce to partition {partition} of topic {topic.name}")
            self._sequences[key] = sequence._replace(number=(sequence.number + len(batch)) & _POSITIVE)
            return result

        return await connections.retry(attempt)


def _in_batches(records: list[batches.Record]) -> Iterator[list[batches.Record]]:
    batch: list[batches.Record] = []
    total = 0
    for record in records:
        size = _RECORD_OVERHEAD + len(record.key or b"") + len(record.value or b"")
        size += sum(len(name) + len(value or b"") for name, value in record.headers)
        if batch and total + size > _BATCH_BYTES:
            yield batch
            batch, total = [], 0
        batch.append(record)
        total += size
    yield batch

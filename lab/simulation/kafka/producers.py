"""The producer workload, modeled on the Java client.

Each partition has an ordered queue of batches, with up to five in flight. There are three kinds of producer:

- An idempotent producer numbers the batches of each partition, and resends a failed batch and all later ones. After a
  delivery timeout it gets a new producer id, because it cannot know whether the sequence number was used.
- A producer with acks=all also waits for all in-sync replicas, but never retries.
- A producer with acks=1 waits only for the leader, which guarantees nothing.
"""

from collections import deque
from typing import Final

from lab.checkers.history import History, Operation
from lab.simulation.kafka.client import KafkaClient
from lab.simulation.kafka.world import TOPIC
from quorate.common.time_units import MILLISECOND
from quorate.servers.kafka.apis.produce_batching import SMALL
from quorate.servers.kafka.protocol import Api, ErrorCode, Message
from quorate.servers.kafka.protocol.batches import Record, build

IDEMPOTENT: Final = "idempotent"
PLAIN: Final = "acks=all"
LEADER: Final = "acks=1"

_IN_FLIGHT_MAX: Final = 5
_BACKOFF: Final = 50 * MILLISECOND
_CODECS: Final = (0, 0, 1, 2, 3, 4)
_LARGE_KEY: Final = bytes(SMALL)
"""Makes an uncompressed request too large to be delayed. It must not overtake those that are."""
_NOT_WRITTEN: Final = frozenset((ErrorCode.NOT_ENOUGH_REPLICAS,))
"""The errors that guarantee that nothing was written."""
_RETRIABLE: Final = _NOT_WRITTEN | {
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    ErrorCode.NOT_LEADER_OR_FOLLOWER,
    ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND,
    ErrorCode.REQUEST_TIMED_OUT,
    ErrorCode.KAFKA_STORAGE_ERROR,
}
"""The retriable errors. Any other error is a bug in the broker."""


class _Batch:
    """A record batch. ``first`` is True if all earlier batches were acknowledged when it was last sent."""

    def __init__(self, data: bytes, operations: list[Operation], sequence: int, number: int) -> None:
        self.data = data
        self.number = number
        self.operations = operations
        self.sequence = sequence
        self.first = self.tried = self.in_flight = False
        self.finished = False


class _PartitionQueue:
    """The batches of one producer for one partition."""

    def __init__(self, producer: Producer, partition: int) -> None:
        self.partition = partition
        self.batches: deque[_Batch] = deque()
        self._producer = producer
        self._client = producer.client
        self._id = -1
        self._epoch = -1
        self._requesting_id = False
        self._sequence = 0
        self._added = 0
        self._in_flight = 0
        self._backing_off = False
        self._retrying = False
        """True after a batch has failed. Sending pauses until no batch is in flight, and restarts from the first."""

    def add(self, operations: list[Operation]) -> None:
        producer, client = self._producer, self._client
        now = client.env.wall_ms()
        key = _LARGE_KEY if client.world.options["busy"] and client.stream.chance(0.05) else None
        found = [Record(key, str(operation.value).encode(), now) for operation in operations]
        attributes = client.stream.choice(_CODECS)
        if producer.kind == IDEMPOTENT:
            data = build(
                found,
                attributes=attributes,
                producer_id=self._id,
                producer_epoch=self._epoch,
                base_sequence=self._sequence,
            )
        else:
            data = build(found, attributes=attributes)
        batch = _Batch(data, operations, self._sequence, self._added)
        self._added += 1
        self._sequence += len(operations)
        self.batches.append(batch)
        client.env.call_at(
            client.env.now() + client.world.options["delivery_timeout"], lambda: self._on_delivery_timeout(batch)
        )
        self.send()

    @property
    def ready(self) -> bool:
        """Whether the queue accepts another batch. This requests a producer id if one is needed."""
        if self._producer.kind != IDEMPOTENT:
            return not self.batches
        if self._id < 0 and not self._requesting_id:
            self._requesting_id = True
            request = {"transactional_id": None, "transaction_timeout_ms": 60_000}
            self._client.send(-1, Api.INIT_PRODUCER_ID, 4, request, self._identified)
        return self._id >= 0 and len(self.batches) < 2 * _IN_FLIGHT_MAX

    def _identified(self, response: Message | None) -> None:
        self._requesting_id = False
        if response is not None and not response["error_code"]:
            self._id, self._epoch, self._sequence = response["producer_id"], response["producer_epoch"], 0
            self._producer.identified(self._id)

    def send(self) -> None:
        if self._retrying:
            if self._in_flight or self._backing_off:
                return
            self._retrying = False
        client = self._client
        leader, _ = client.leaders.get(self.partition, (-1, -1))
        if leader < 0:
            self._fail()
            return
        for batch in self.batches:
            # A broker recognizes a retry only among the last five batches, even if some of those are acknowledged.
            if self._in_flight >= _IN_FLIGHT_MAX or batch.number - self.batches[0].number >= _IN_FLIGHT_MAX:
                return
            if not batch.in_flight:
                batch.in_flight = batch.tried = True
                batch.first = batch is self.batches[0]
                self._in_flight += 1
                self._produce(leader, batch)

    def _produce(self, leader: int, batch: _Batch) -> None:
        rows = [{"index": self.partition, "records": batch.data}]
        request: Message = {
            "acks": 1 if self._producer.kind == LEADER else -1,
            "timeout_ms": 1000,
            "topic_data": [{"name": TOPIC, "partition_data": rows}],
        }
        self._client.send(leader, Api.PRODUCE, 11, request, lambda response: self._on_response(batch, response))

    def _on_response(self, batch: _Batch, response: Message | None) -> None:
        self._in_flight -= 1
        batch.in_flight = False
        if batch.finished:
            self.send()
            return
        row = None if response is None else response["responses"][0]["partition_responses"][0]
        code = None if row is None else ErrorCode(row["error_code"])
        if row is not None and code == ErrorCode.NONE:
            self._done(batch, row["base_offset"])
            self.send()
        elif self._producer.kind != IDEMPOTENT:
            self._unexpected(code, _RETRIABLE)
            self._end(batch, "fail" if code in _NOT_WRITTEN else "unknown")
            self.batches.remove(batch)
            self._client.refresh()
        else:
            if code == ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER:
                if batch.first:
                    self._client.world.report_violation(
                        f"sequence: partition {self.partition} lacks the acknowledged batch before sequence "
                        f"{batch.sequence} of producer {self._id}"
                    )
            else:
                self._unexpected(code, _RETRIABLE)
            self._fail()

    def _unexpected(self, code: ErrorCode | None, expected: frozenset[ErrorCode]) -> None:
        if code is not None and code not in expected:
            self._client.world.report_violation(f"refused: a batch for partition {self.partition} gets {code.name}")

    def _fail(self) -> None:
        """Refresh the metadata, and retry after a backoff."""
        self._retrying = True
        if not self._backing_off:
            self._backing_off = True
            self._client.refresh()
            self._client.later(_BACKOFF, self._end_backoff)

    def _end_backoff(self) -> None:
        self._backing_off = False
        self.send()

    def _done(self, batch: _Batch, offset: int) -> None:
        promised = self._producer.kind != LEADER
        for number, operation in enumerate(batch.operations):
            result = offset + number if promised else None
            self._producer.history.end(operation, "ok" if promised else "unknown", result)
        batch.finished = True
        self.batches.remove(batch)
        self._producer.acknowledged += len(batch.operations)

    def _end(self, batch: _Batch, outcome: str) -> None:
        batch.finished = True
        for operation in batch.operations:
            self._producer.history.end(operation, "fail" if outcome == "fail" else "unknown")

    def _on_delivery_timeout(self, batch: _Batch) -> None:
        """Abandon the batch and all others in the queue."""
        if batch.finished:
            return
        self._client.world.probe("a producer gives up")
        for other in self.batches:
            self._end(other, "unknown" if other.tried else "fail")
        self.batches.clear()
        self._id = -1


class Producer:
    """Sends messages to random partitions until it is stopped. ``acknowledged`` counts the acknowledged messages."""

    def __init__(self, client: KafkaClient, history: History, kind: str) -> None:
        self.client = client
        self.history = history
        self.kind = kind
        self.acknowledged = 0
        self.stopped = False
        self._count = 0
        self._queues = [_PartitionQueue(self, number) for number in range(client.world.options["partitions"])]
        self._next()

    def identified(self, producer_id: int) -> None:
        """Record a new producer id. It is a violation if the id was issued before."""
        world = self.client.world
        if producer_id in world.producer_ids:
            world.report_violation(f"producer ids: {producer_id} was issued twice")
        world.producer_ids.add(producer_id)

    def _next(self) -> None:
        if self.stopped:
            return
        client, think = self.client, self.client.world.options["think"]
        if client.world.options["busy"]:
            # All producers send bursts at the same moments, so that their appends meet at a broker.
            for _ in range(client.stream.between(1, 3)):
                self._send()
            period, now = 2 * think, client.world.scheduler.now
            client.env.call_at(client.env.now() + (round(now / period) + 1) * period - now, self._next)
        else:
            self._send()
            client.later(think, self._next)

    def _send(self) -> None:
        queue = self.client.stream.choice(self._queues)
        if queue.ready:
            operations = []
            for _ in range(self.client.stream.choice((1, 1, 2, 5))):
                self._count += 1
                message = f"{self.client.name}:{self._count}"
                operations.append(self.history.invoke(self.client.name, "send", f"{TOPIC}-{queue.partition}", message))
            queue.add(operations)

    @property
    def idle(self) -> bool:
        """Whether every send has completed."""
        return not any(queue.batches for queue in self._queues)

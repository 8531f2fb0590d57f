"""Produce (versions 3 to 13; KIP-98, KIP-890, KIP-951).

The batches are validated and appended. The response is sent when every partition has a result.
"""

from collections import deque
from functools import partial
from struct import Struct
from typing import Final

from quorate.common.time_units import MILLISECOND
from quorate.servers.consensus import trace
from quorate.servers.kafka.apis.busy_thresholds import BusyThresholds
from quorate.servers.kafka.apis.metadata import INTERNAL, add_current_leaders
from quorate.servers.kafka.apis.produce_batching import SMALL, AppendBatcher
from quorate.servers.kafka.coordinator.transaction_verification import AddPartitionsToTxnManager
from quorate.servers.kafka.log.partition import LogAppendInfo
from quorate.servers.kafka.log.validation import ClientBatch
from quorate.servers.kafka.metadata.acls import TOPIC, TRANSACTIONAL_ID, WRITE
from quorate.servers.kafka.network.quotas import PRODUCER, ClientQuotaManager
from quorate.servers.kafka.network.request import Handler, Request
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError
from quorate.servers.kafka.protocol.batches import CODECS, HEADER_SIZE, TRANSACTIONAL
from quorate.servers.kafka.protocol.compression import ZSTD
from quorate.servers.kafka.protocol.produce import (
    ProducePartition,
    ProduceRequest,
    read_produce_request,
    write_produce_response,
)
from quorate.servers.kafka.replication.replica import PartitionReplica, ReplicationTimeoutError
from quorate.servers.kafka.replication.replica_manager import ReplicaManager

SLICE: Final = 10 * MILLISECOND
"""The time for which one request may append before it yields to the event loop. Validation can pause within a batch."""
HELD_MAX: Final = 4 << 20
"""The decompressed bytes that any request may keep between turns. Larger batches are validated one at a time."""
_ACKS: Final = (-1, 0, 1)
_CURRENT_LEADER_FROM: Final = 10
"""From this version on, a NOT_LEADER_OR_FOLLOWER response names the new leader (KIP-951)."""
_TV2_FROM: Final = 12
"""From this version on, the producer uses ``transaction.version`` 2 (KIP-890).

The leaders then add their partitions to the transaction.
"""
_ZSTD_FROM: Final = 7
"""Clients that use an older version cannot read zstd (KIP-110)."""
_ATTRIBUTES_AT: Final = 22
"""The position of the low byte of a batch's attributes."""
_PRODUCER: Final = Struct(">qhi")
"""A batch's producer id, producer epoch and first sequence number."""
_PRODUCER_AT: Final = 43
_COUNT: Final = Struct(">i")
"""The number of a batch's records."""
_COUNT_AT: Final = 57


class ProduceApi:
    """The Produce handler. See :class:`ClientBatch` for ``trust_headers``."""

    def __init__(
        self,
        replicas: ReplicaManager,
        verifier: AddPartitionsToTxnManager,
        quotas: ClientQuotaManager,
        trust_headers: bool,
        thresholds: BusyThresholds,
    ) -> None:
        self.replicas = replicas
        self.quotas = quotas
        self.batcher = AppendBatcher(replicas.env, thresholds)
        self._verifier = verifier
        self._trust_headers = trust_headers
        self._large: deque[_DelayedProduce] = deque()
        """Requests whose next batch is larger than HELD_MAX.

        Only the first of these requests keeps its batch in memory between turns.
        """

    def handlers(self) -> dict[Api, Handler]:
        return {Api.PRODUCE: self.produce}

    def produce(self, request: Request) -> None:
        body = read_produce_request(request.header, request.frame, request.body_offset)
        operation = _DelayedProduce(self, request, body)
        if body.partitions:
            self._continue(operation)
        else:
            operation.respond()

    def _continue(self, operation: _DelayedProduce) -> None:
        """Validate and append the request's batches in order, for one slice of time."""
        env, large = self.replicas.env, self._large
        until = env.now() + SLICE
        while large and (large[0].request.responded or not large[0].request.connection.open):
            large.popleft()
        partitions = operation.body.partitions
        while not operation.queued or large[0] is operation:
            produced = partitions[operation.appended]
            try:
                if not self._append(operation, produced, until):
                    break
            except KafkaError as error:
                operation.stored(produced, None, error)
            operation.validating = None
            if operation.queued:
                operation.queued = False
                large.popleft()
            operation.appended += 1
            if operation.appended == len(partitions):
                return
            if env.now() >= until:
                break
        operation.request.connection.defer(partial(self._continue, operation))

    def _validate(self, operation: _DelayedProduce, batch: ClientBatch, until: int) -> bool:
        """Continue an unfinished validation. Return whether it has finished by the time ``until``."""
        while self.replicas.env.now() < until:
            if not batch.step():
                return True
        operation.validating = batch
        operation.request.on_cancel = batch.cancel
        if batch.decompressed > HELD_MAX and not operation.queued:
            operation.queued = True
            self._large.append(operation)
            if self._large[0] is not operation:
                batch.cancel()
                operation.validating = None
        return False

    def _append(self, operation: _DelayedProduce, produced: ProducePartition, until: int) -> bool:
        """Validate and append one batch. Return False if validation needs another turn. Raises KafkaError."""
        replicas, request, body, seen = self.replicas, operation.request, operation.body, operation.seen
        if body.acks not in _ACKS:
            raise KafkaError(ErrorCode.INVALID_REQUIRED_ACKS)
        if seen is not None and seen.setdefault((produced.topic, produced.partition), produced) is not produced:
            raise KafkaError(ErrorCode.INVALID_REQUEST, "Duplicate partition.")
        topic = produced.topic
        if isinstance(topic, bytes):
            known = replicas.image.topic_ids.get(topic)
            if known is None:
                raise KafkaError(ErrorCode.UNKNOWN_TOPIC_ID)
            topic = known.name
        records = produced.records or b""
        attributes = records[_ATTRIBUTES_AT] if len(records) >= HEADER_SIZE else 0
        transactional = attributes & TRANSACTIONAL
        if transactional and not request.authorize(WRITE, TRANSACTIONAL_ID, body.transactional_id or ""):
            raise KafkaError(ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
        if not request.authorize(WRITE, TOPIC, topic):
            raise KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED)
        if topic in INTERNAL:
            raise KafkaError(ErrorCode.INVALID_TOPIC_EXCEPTION)
        if attributes & CODECS == ZSTD and request.header.version < _ZSTD_FROM:
            raise KafkaError(ErrorCode.UNSUPPORTED_COMPRESSION_TYPE)
        replica = replicas.get(topic, produced.partition, suspended=True)
        batch = operation.validating
        if batch is None:
            log = replica.log
            now_ms = replicas.env.wall_ms()
            batch = ClientBatch(records, log.settings, log.folder, now_ms, self._trust_headers, replicas.safeguards)
        if batch.step() and not self._validate(operation, batch, until):
            return False
        if body.acks == -1 and not transactional and len(request.frame) <= SMALL:
            state = replica.partition.state
            route = (state and frozenset(state.isr), replica.log.settings.flush_messages)
            append = partial(_DelayedProduce.append, operation, produced, replica, batch)
            self.batcher.submit(request, produced, route, append)
            return True
        self.batcher.flush(request.connection)
        if transactional:
            self._verify(operation, produced, replica, batch)
        else:
            operation.append(produced, replica, batch)
        return True

    def _verify(
        self, operation: _DelayedProduce, produced: ProducePartition, replica: PartitionReplica, batch: ClientBatch
    ) -> None:
        """Append a transactional batch once the partition is known to be part of the transaction."""
        version = operation.request.header.version
        producer_id, epoch, sequence = _PRODUCER.unpack_from(produced.records or b"", _PRODUCER_AT)

        def verified(code: ErrorCode) -> None:
            known = replica.current().log.producers.states.get(producer_id)
            if code != ErrorCode.NONE:
                operation.stored(produced, replica, self._verifier.produce_error(code, version))
            elif version >= _TV2_FROM and sequence and not (known is not None and known.batches):
                # With transaction version 2, each transaction begins at sequence number 0. This batch has a higher
                # number, so the log lacks the start of the transaction. Reject the batch, because that transaction must
                # not commit.
                operation.stored(produced, replica, KafkaError(ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER))
            else:
                operation.append(produced, replica, batch)

        self._verifier.verify_partition(
            replica, operation.body.transactional_id, producer_id, epoch, version >= _TV2_FROM, verified
        )


class _DelayedProduce:
    """A Produce request in progress. Mirrors Kafka's ``DelayedProduce``."""

    __slots__ = ("_api", "_failed", "_missing", "appended", "body", "queued", "request", "seen", "validating")

    def __init__(self, api: ProduceApi, request: Request, body: ProduceRequest) -> None:
        self._api = api
        self.request = request
        self.body = body
        self._missing = len(body.partitions)
        self._failed = False
        self.seen: dict[tuple[str | bytes, int], ProducePartition] | None = {} if self._missing > 1 else None
        """The first entry for each partition so far, or None if the request has only one entry."""
        self.appended = 0
        """The index of the partition at which the next slice continues."""
        self.validating: ClientBatch | None = None
        """That partition's batch, if its validation has begun."""
        self.queued = False
        """True while the request is in the queue for large batches."""

    def append(self, produced: ProducePartition, replica: PartitionReplica, batch: ClientBatch) -> None:
        body = self.body
        stored = partial(_DelayedProduce.stored, self, produced, replica)
        if trace.is_on():
            (count,) = _COUNT.unpack_from(produced.records or b"", _COUNT_AT)
            replica.trace("Produce", trace.CLIENT, replica.partition.broker, acks=body.acks, records=count)
        replica.current().append(batch, body.acks, body.timeout_ms * MILLISECOND, stored)

    def stored(
        self, produced: ProducePartition, replica: PartitionReplica | None, outcome: LogAppendInfo | KafkaError
    ) -> None:
        """Record the result of one partition's batch, and respond if it was the last."""
        if produced in self._api.batcher.timed:
            self._api.batcher.replicated(produced, isinstance(outcome, LogAppendInfo) and not outcome.duplicate)
        appended: LogAppendInfo | None
        if isinstance(outcome, LogAppendInfo):
            appended = outcome
        else:
            appended = outcome.appended if isinstance(outcome, ReplicationTimeoutError) else None
            self._failed = True
            produced.error_code = outcome.code
            produced.error_message = outcome.message
            produced.record_errors = outcome.record_errors
            records = produced.records or b""
            if outcome.code == ErrorCode.NOT_ENOUGH_REPLICAS and replica is not None and len(records) >= HEADER_SIZE:
                replica.current().log.producers.reject(*_PRODUCER.unpack_from(records, _PRODUCER_AT))
        if appended is not None:
            produced.base_offset = appended.first_offset
            produced.log_append_time = appended.log_append_time
            produced.log_start_offset = appended.log_start_offset
        if trace.is_on() and replica is not None:
            end = -1 if appended is None else appended.last_offset + 1
            replica.trace("ProduceResponse", replica.partition.broker, trace.CLIENT, error=produced.error_code, end=end)
        self._missing -= 1
        if not self._missing:
            try:
                self.respond()
            except Exception:
                self.request.fail_internally()

    def respond(self) -> None:
        api, request, partitions = self._api, self.request, self.body.partitions
        api.batcher.completed(request)
        wait = api.quotas.record(PRODUCER, request, len(request.frame))
        if wait:
            request.connection.mute(wait)
        if self.body.acks == 0:
            if self._failed:
                # With acks=0 there is no response that could report the error.
                request.connection.close()
            request.send(())
            return
        nodes = None
        if self._failed and request.header.version >= _CURRENT_LEADER_FROM:
            nodes = add_current_leaders(api.replicas.image, request.listener, partitions) or None
        request.send((write_produce_response(request.header, partitions, wait // MILLISECOND, nodes),))

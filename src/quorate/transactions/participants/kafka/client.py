"""The requests of a transactional producer, as flows. This client needs Kafka 4.0 or later.

It speaks the transaction protocol of KIP-890 (Produce v12, TxnOffsetCommit v5, EndTxn v5). The first write to a
partition adds that partition to the transaction, and the end of a transaction bumps the producer's epoch. So a producer
id and an epoch name exactly one transaction, and a late or repeated request cannot affect another one.

Each method retries temporary errors until the Unix time ``until``, and then raises the last one.
"""

from collections import deque
from collections.abc import Callable, Sequence
from enum import Enum
from functools import partial
from typing import NamedTuple, Protocol

from quorate.common.time_units import MILLISECOND, MINUTE, SECOND
from quorate.servers.kafka.client.rules import RETRIABLE, next_backoff
from quorate.servers.kafka.protocol import Api, ErrorCode, Message, batches
from quorate.transactions.errors import (
    ConfigurationError,
    ConnectionBrokenError,
    ParticipantError,
    StepTimeoutError,
    VotedNoError,
)
from quorate.transactions.participants.kafka.events import Event, Group, Offset
from quorate.transactions.protocol.flow import Flow, Value, gather_values, now, sleep, with_timeout

Address = tuple[str, int]
Partition = tuple[str, int]
"""A topic's name and the index of one of its partitions."""

LAST_EPOCH = 32766
"""Kafka's last producer epoch. It is never used, because ending its transaction would assign a new producer id."""
BATCH_BYTES = 256 << 10
REQUEST_BYTES = 4 << 20
METADATA_AGE_MAX = 1 * MINUTE
"""The time for which a topic's partitions are cached. Keys are spread over added partitions after this time."""
_NEW_TOPIC_TIMEOUT = 500 * MILLISECOND
"""How long to retry the lookup of an unknown topic, because a broker may not have heard of it yet."""
_ANY_BROKER_TIMEOUT = 2 * SECOND
"""How long to wait for one broker before trying the next, if any broker can serve the request."""
_PRODUCE_TIMEOUT = 30 * SECOND
_RECORD_OVERHEAD = 16
_GROUP, _TRANSACTION = 0, 1
"""The key types of FindCoordinator."""
_READ_UNCOMMITTED, _READ_COMMITTED = 0, 1

_FENCED = frozenset(
    {
        ErrorCode.INVALID_PRODUCER_EPOCH,
        ErrorCode.INVALID_TXN_STATE,
        ErrorCode.INVALID_PRODUCER_ID_MAPPING,
        ErrorCode.UNKNOWN_PRODUCER_ID,
        ErrorCode.PRODUCER_FENCED,
        ErrorCode.TRANSACTION_ABORTABLE,
    }
)
_TOO_LARGE = (ErrorCode.MESSAGE_TOO_LARGE, ErrorCode.RECORD_LIST_TOO_LARGE)


class Transport(Protocol):
    """The connections to a cluster's brokers."""

    def request(self, point: str, address: Address, api: Api, version: int, message: Message) -> Flow[Message]:
        """Send a request once, and return the response. Raises ConnectionBrokenError or ConfigurationError."""

    def close(self) -> None: ...


class RetriableError(ParticipantError):
    """Kafka cannot serve the request now. ``code`` is the name of its error."""


class FencedError(VotedNoError):
    """The producer's epoch is no longer current. This does not say how its transaction has ended."""


class Producer(NamedTuple):
    """One transaction of a transactional id. Kafka aborts it ``timeout_ms`` after its first write."""

    transactional_id: str
    producer_id: int
    epoch: int
    timeout_ms: int


class Position(NamedTuple):
    """The offset of a transaction's first record in a partition."""

    topic: str
    partition: int
    offset: int


class BrokerState(Enum):
    """The state of a transaction in Kafka."""

    OPEN = "open"
    """It is still open or has not begun, as far as the broker knows."""
    COMMITTED = "committed"
    ABORTED = "aborted"
    SUPERSEDED = "superseded"
    """It has ended, and the outcome is no longer known."""
    MISSING = "missing"
    """The transactional id has expired, or a replaced coordinator has never heard of it."""


_ENDED = {
    "PrepareCommit": BrokerState.COMMITTED,
    "CompleteCommit": BrokerState.COMMITTED,
    "PrepareAbort": BrokerState.ABORTED,
    "CompleteAbort": BrokerState.ABORTED,
}


class _Backlog:
    """The batches that remain to be sent to one partition, and the sequence number of the first one."""

    def __init__(self) -> None:
        self.batches: deque[list[Event]] = deque()
        self.sequence = 0


class Client:
    """A client of one cluster, which any number of flows may share. ``name`` prefixes the names of its steps."""

    def __init__(self, name: str, transport: Transport, bootstrap: Sequence[Address]) -> None:
        self._name = name
        self._transport = transport
        self._bootstrap = list(bootstrap)
        self._brokers = list(bootstrap)
        """The addresses to ask for metadata, in the order in which they are tried."""
        self._coordinators: dict[tuple[int, str], Address] = {}
        self._topics: dict[str, tuple[float, list[Address | None]]] = {}
        """The time at which each topic was looked up, and the leaders of its partitions."""

    # ---- Metadata

    def leaders(self, topic: str, until: float) -> Flow[list[Address | None]]:
        """Return the leader of each partition, or None if it has none.

        Raises VotedNoError if the topic does not exist or may not be used.
        """
        time = now()
        cached = self._topics.get(topic)
        if cached is not None and 0 <= time - cached[0] < METADATA_AGE_MAX / SECOND:
            return cached[1]

        def look_up() -> Flow[list[Address | None]]:
            message = {"topics": [{"name": topic}], "allow_auto_topic_creation": False}
            response = yield from self._to_any_broker(Api.METADATA, 12, message)
            brokers = {broker["node_id"]: (broker["host"], broker["port"]) for broker in response["brokers"]}
            self._brokers = list(dict.fromkeys([self._brokers[0], *brokers.values(), *self._bootstrap]))
            if not response["topics"]:
                raise RetriableError(f"topic {topic}: the broker has no metadata")
            found = response["topics"][0]
            code = found["error_code"]
            if code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION and now() > time + _NEW_TOPIC_TIMEOUT / SECOND:
                raise VotedNoError(f"topic {topic} does not exist", ErrorCode(code).name)
            _check(code or (0 if found["partitions"] else ErrorCode.LEADER_NOT_AVAILABLE), f"topic {topic}")
            leaders = {row["partition_index"]: brokers.get(row["leader_id"]) for row in found["partitions"]}
            return [leaders.get(index) for index in range(len(leaders))]

        leaders = yield from _retrying(look_up, until)
        self._topics[topic] = (time, leaders)
        return leaders

    def _leader(self, partition: Partition, until: float) -> Flow[Address]:
        topic, index = partition
        leaders = yield from self.leaders(topic, until)
        if index >= len(leaders):
            self._topics.pop(topic, None)
            leaders = yield from self.leaders(topic, until)
        if index >= len(leaders):
            raise VotedNoError(f"topic {topic} has no partition {index}, expected 0 to {len(leaders) - 1}")
        leader = leaders[index]
        if leader is None:
            self._topics.pop(topic, None)
            raise RetriableError(f"{topic}-{index} has no leader", ErrorCode.LEADER_NOT_AVAILABLE.name)
        return leader

    def _coordinator(self, kind: int, key: str) -> Flow[Address]:
        address = self._coordinators.get((kind, key))
        if address is None:
            message = {"key_type": kind, "coordinator_keys": [key]}
            (found,) = (yield from self._to_any_broker(Api.FIND_COORDINATOR, 4, message))["coordinators"]
            _check(found["error_code"], f"the coordinator of {key}")
            address = self._coordinators[kind, key] = (found["host"], found["port"])
        return address

    def check(self, transactional_id: str, until: float) -> Flow[None]:
        """Check that the cluster serves transactions of this id. A new cluster creates its transaction log then."""
        yield from _retrying(partial(self._coordinator, _TRANSACTION, transactional_id), until)

    def ensure_topic(self, topic: str, until: float) -> Flow[None]:
        """Create a topic with one partition and up to three replicas, unless it exists. Raises VotedNoError."""

        def create() -> Flow[None]:
            brokers = (yield from self._to_any_broker(Api.METADATA, 12, {"topics": []}))["brokers"]
            row = {
                "name": topic,
                "num_partitions": 1,
                "replication_factor": min(3, len(brokers)),
                "configs": [{"name": "cleanup.policy", "value": "delete"}],
            }
            message = {"topics": [row], "timeout_ms": _ANY_BROKER_TIMEOUT // MILLISECOND}
            (found,) = (yield from self._to_any_broker(Api.CREATE_TOPICS, 7, message))["topics"]
            if found["error_code"] not in (0, ErrorCode.TOPIC_ALREADY_EXISTS):
                raise _error(found["error_code"], f"topic {topic}", found["error_message"])

        while True:
            try:
                yield from self.leaders(topic, until)
                return
            except VotedNoError as error:
                if error.code != ErrorCode.UNKNOWN_TOPIC_OR_PARTITION.name:
                    raise
                if now() > until:
                    raise RetriableError(f"topic {topic} was created, but is not available yet") from error
            yield from _retrying(create, until)

    # ---- Requests

    def _request(self, address: Address, api: Api, version: int, message: Message) -> Flow[Message]:
        point = f"{self._name}: {api.name.title().replace('_', '')}"
        try:
            return (yield from self._transport.request(point, address, api, version, message))
        except Exception:
            self._avoid(address)
            raise

    def _avoid(self, address: Address) -> None:
        """Drop the cached routes to a broker that has failed or is out of date, and ask it last for metadata."""
        self._brokers = sorted(self._brokers, key=address.__eq__)
        self._coordinators = {key: at for key, at in self._coordinators.copy().items() if at != address}
        self._topics = {topic: cached for topic, cached in self._topics.copy().items() if address not in cached[1]}

    def _to_any_broker(self, api: Api, version: int, message: Message) -> Flow[Message]:
        *others, last = self._brokers
        for address in others:
            try:
                return (
                    yield from with_timeout(_ANY_BROKER_TIMEOUT / SECOND, self._request(address, api, version, message))
                )
            except ConnectionBrokenError, StepTimeoutError:
                continue
        return (yield from self._request(last, api, version, message))

    def _to_coordinator(
        self, kind: int, key: str, api: Api, version: int, message: Message, code_of: Callable[[Message], int]
    ) -> Flow[Message]:
        """Send one request to the key's coordinator. Raises the error that ``code_of`` finds in the response."""
        address = yield from self._coordinator(kind, key)
        response = yield from self._request(address, api, version, message)
        code = code_of(response)
        if code and code != ErrorCode.CONCURRENT_TRANSACTIONS:
            self._avoid(address)
        _check(code, f"{'group' if kind == _GROUP else 'transactional id'} {key}")
        return response

    # ---- Transactions

    def new_producer(self, new_id: Callable[[], str], timeout_ms: int, until: float) -> Flow[Producer]:
        """Create a transactional id, and return its first transaction. ``new_id`` returns an id that was never used.

        Raises ConfigurationError if the timeout exceeds the broker's limit.
        """
        name = new_id()

        def initialize() -> Flow[Producer]:
            nonlocal name
            message = {"transactional_id": name, "transaction_timeout_ms": timeout_ms}
            try:
                response = yield from self._to_coordinator(_TRANSACTION, name, Api.INIT_PRODUCER_ID, 4, message, _code)
            except ConnectionBrokenError:
                # Retry with a new id. The lost request may still arrive, and would abort any transaction that is using
                # the old id by then.
                name = new_id()
                raise
            except VotedNoError as error:
                if error.code != ErrorCode.INVALID_TRANSACTION_TIMEOUT.name:
                    raise
                raise ConfigurationError(
                    f"{self._name}: transaction_timeout is {timeout_ms / 1000:g} s, expected at most the brokers' "
                    "transaction.max.timeout.ms"
                ) from error
            return Producer(name, response["producer_id"], response["producer_epoch"], timeout_ms)

        return (yield from _retrying(initialize, until))

    def end(self, producer: Producer, commit: bool, until: float) -> Flow[Producer | None]:
        """Commit or abort the transaction, or confirm that this was already done. Return the id's next transaction.

        None means that Kafka refused because of the id's state, which proves nothing about the outcome. Aborting a
        transaction that has not begun prevents it from beginning.
        """
        message = {**_identity(producer), "committed": commit}
        send = partial(self._to_coordinator, _TRANSACTION, producer.transactional_id, Api.END_TXN, 5, message, _code)
        try:
            response = yield from _retrying(send, until)
        except FencedError:
            return None
        return producer._replace(producer_id=response["producer_id"], epoch=response["producer_epoch"])

    def describe(self, producer: Producer, until: float) -> Flow[BrokerState]:
        """Return the transaction's state at its coordinator. Only OPEN and MISSING can be out of date."""
        name = producer.transactional_id
        message = {"transactional_ids": [name]}

        def code_of(response: Message) -> int:
            return _code(response["transaction_states"][0])

        send = partial(self._to_coordinator, _TRANSACTION, name, Api.DESCRIBE_TRANSACTIONS, 0, message, code_of)
        try:
            (found,) = (yield from _retrying(send, until))["transaction_states"]
        except VotedNoError as error:
            if error.code != ErrorCode.TRANSACTIONAL_ID_NOT_FOUND.name:
                raise
            return BrokerState.MISSING
        if found["producer_id"] != producer.producer_id or found["producer_epoch"] > producer.epoch + 1:
            return BrokerState.SUPERSEDED
        if found["producer_epoch"] <= producer.epoch:
            return BrokerState.OPEN
        return _ENDED.get(found["transaction_state"], BrokerState.SUPERSEDED)

    def read_outcome(self, producer: Producer, position: Position, until: float) -> Flow[BrokerState]:
        """Return the transaction's state as a read_committed consumer of one of its partitions sees it.

        The result is SUPERSEDED if the record is no longer there, or the topic may not be read.
        """
        topic, index, offset = position
        try:
            found = yield from self._fetch((topic, index), offset, 1, _READ_COMMITTED, until)
        except VotedNoError:
            return BrokerState.SUPERSEDED
        if found["last_stable_offset"] <= offset:
            return BrokerState.OPEN
        aborted = found["aborted_transactions"] or ()
        if any((one["producer_id"], one["first_offset"]) == (producer.producer_id, offset) for one in aborted):
            return BrokerState.ABORTED
        # Check that the record still exists. Compaction removes a transaction from the list of aborted ones, but only
        # after it has removed the transaction's records.
        _, batch = next(batches.batches(found["records"] or b""), (0, None))
        if batch is None or not batch.count or batch.base_offset != offset or batch.producer_id != producer.producer_id:
            return BrokerState.SUPERSEDED
        return BrokerState.COMMITTED

    # ---- Reads

    def read_since(self, partition: Partition, timestamp_ms: int, until: float) -> Flow[list[bytes]]:
        """Return all batches, committed or not, starting with the first one at or after ``timestamp_ms``.

        Raises VotedNoError if the topic may not be read.
        """
        topic, index = partition
        row = {"partition_index": index, "timestamp": timestamp_ms}
        message = {"replica_id": -1, "topics": [{"name": topic, "partitions": [row]}]}
        offset = (yield from self._to_leader(partition, Api.LIST_OFFSETS, 7, message, "topics", until))["offset"]
        chunks: list[bytes] = []
        end = None
        while offset >= 0 and (end is None or offset < end):
            found = yield from self._fetch(partition, offset, REQUEST_BYTES, _READ_UNCOMMITTED, until)
            end = found["high_watermark"] if end is None else end
            chunks.append(bytes(found["records"] or b""))
            following = max(
                [offset, *(one.base_offset + one.last_offset_delta + 1 for _, one in batches.batches(chunks[-1]))]
            )
            if following == offset:
                raise RetriableError(f"{topic}-{index}: the leader has no record at offset {offset} yet")
            offset = following
        return chunks

    def _fetch(self, partition: Partition, offset: int, size: int, isolation: int, until: float) -> Flow[Message]:
        topic, index = partition
        row = {"partition": index, "fetch_offset": offset, "partition_max_bytes": size}
        message = {"isolation_level": isolation, "topics": [{"topic": topic, "partitions": [row]}]}
        return self._to_leader(partition, Api.FETCH, 12, message, "responses", until)

    def _to_leader(
        self, partition: Partition, api: Api, version: int, message: Message, topics: str, until: float
    ) -> Flow[Message]:
        """Send a request for one partition, and return its result, which is under ``topics`` in the response."""
        subject = f"{partition[0]}-{partition[1]}"

        def send() -> Flow[Message]:
            address = yield from self._leader(partition, until)
            response = yield from self._request(address, api, version, message)
            _check(response.get("error_code", 0), subject)
            found: Message = response[topics][0]["partitions"][0]
            if found["error_code"]:
                self._avoid(address)
            _check(found["error_code"], subject)
            return found

        return _retrying(send, until)

    # ---- Writes

    def produce(self, producer: Producer, events: Sequence[Event], until: float) -> Flow[Position | None]:
        """Write the events in the transaction, with acks=all. Return the position of the first one.

        Raises VotedNoError if a record is refused.
        """
        backlogs = _backlogs(events)
        positions: list[Position] = []

        def send_round() -> Flow[None]:
            by_leader: dict[Address, dict[Partition, _Backlog]] = {}
            size = 0
            for partition, backlog in backlogs.items():
                if backlog.batches and size < REQUEST_BYTES:
                    size += sum(event.size + _RECORD_OVERHEAD for event in backlog.batches[0])
                    by_leader.setdefault((yield from self._leader(partition, until)), {})[partition] = backlog
            seconds = min(until - now(), _PRODUCE_TIMEOUT / SECOND)
            yield from gather_values(
                [self._send_batches(producer, at, led, seconds, positions) for at, led in by_leader.items()]
            )

        while any(backlog.batches for backlog in backlogs.values()):
            yield from _retrying(send_round, until)
        first = (events[0].topic, events[0].partition) if events else None
        return next((position for position in positions if position[:2] == first), None)

    def _send_batches(
        self,
        producer: Producer,
        address: Address,
        backlogs: dict[Partition, _Backlog],
        seconds: float,
        positions: list[Position],
    ) -> Flow[None]:
        """Send the first batch of each backlog. A batch that is sent again has the same sequence number."""
        topics: dict[str, list[Message]] = {}
        for (topic, index), backlog in backlogs.items():
            topics.setdefault(topic, []).append({"index": index, "records": _batch(producer, backlog)})
        message = {
            "transactional_id": producer.transactional_id,
            "acks": -1,
            "timeout_ms": max(1, int(seconds * 1000)),
            "topic_data": [{"name": topic, "partition_data": rows} for topic, rows in topics.items()],
        }
        response = yield from self._request(address, Api.PRODUCE, 12, message)
        rows = {(one["name"], row["index"]): row for one in response["responses"] for row in one["partition_responses"]}
        errors: list[ParticipantError] = []
        for (topic, index), backlog in backlogs.items():
            row = rows[topic, index]
            code, sent = row["error_code"], backlog.batches[0]
            if not code:
                if not backlog.sequence:
                    positions.append(Position(topic, index, row["base_offset"]))
                backlog.sequence += len(backlog.batches.popleft())
            elif code in _TOO_LARGE and len(sent) > 1:
                half = len(sent) // 2
                backlog.batches[0] = sent[half:]
                backlog.batches.appendleft(sent[:half])
            else:
                self._topics.pop(topic, None)
                reasons = [one["batch_index_error_message"] for one in row["record_errors"]]
                size = f"a record of {sent[0].size} bytes for " if code in _TOO_LARGE else ""
                errors.append(_error(code, f"{size}{topic}-{index}", reasons[0] if reasons else row["error_message"]))
        if errors:
            raise min(errors, key=lambda error: isinstance(error, RetriableError))

    def commit_offsets(self, producer: Producer, offsets: Sequence[Offset], until: float) -> Flow[None]:
        """Add consumer offsets to the transaction. Raises VotedNoError if the group refuses the member."""
        for group, topics in _by_group_and_topic(offsets).items():
            for topic, rows in topics.items():
                for offset in rows:
                    # Check here that the partition exists, because the coordinator's error for an unknown partition
                    # would be retried until the deadline.
                    if offset.partition >= len((yield from self.leaders(topic, until))):
                        yield from _retrying(partial(self._leader, (topic, offset.partition), until), until)
            message = {
                **_identity(producer),
                "group_id": group.id,
                "generation_id_or_member_epoch": group.generation,
                "member_id": group.member_id,
                "group_instance_id": group.instance_id,
                "topics": [{"name": topic, "partitions": _offset_rows(rows)} for topic, rows in topics.items()],
            }
            send = partial(self._to_coordinator, _GROUP, group.id, Api.TXN_OFFSET_COMMIT, 5, message, _partition_code)
            yield from _retrying(send, until)

    def ahead_of_group(self, offsets: Sequence[Offset], until: float) -> Flow[list[Offset]]:
        """Return those offsets that are greater than the ones that their groups have committed."""
        committed: dict[tuple[str, str, int], int] = {}

        def code_of(response: Message) -> int:
            return _code(response["groups"][0]) or _partition_code(response["groups"][0])

        for group, topics in _by_group_and_topic(offsets).items():
            topic_rows = [
                {"name": topic, "partition_indexes": [one.partition for one in rows]} for topic, rows in topics.items()
            ]
            message = {"groups": [{"group_id": group.id, "topics": topic_rows}]}
            send = partial(self._to_coordinator, _GROUP, group.id, Api.OFFSET_FETCH, 8, message, code_of)
            for topic in (yield from _retrying(send, until))["groups"][0]["topics"]:
                for row in topic["partitions"]:
                    committed[group.id, topic["name"], row["partition_index"]] = row["committed_offset"]
        return [offset for offset in offsets if offset.offset > committed.get(offset.key, -1)]


def _retrying(attempt: Callable[[], Flow[Value]], until: float) -> Flow[Value]:
    pause = 0.0
    while True:
        try:
            return (yield from attempt())
        except RetriableError, ConnectionBrokenError:
            pause = next_backoff(pause)
            if now() + pause > until:
                raise
        yield from sleep(pause)


def _error(code: int, subject: str, reason: str | None = None) -> ParticipantError:
    kind = RetriableError if code in RETRIABLE else FencedError if code in _FENCED else VotedNoError
    name = ErrorCode(code).name
    return kind(f"{subject}: {name}" + (f" ({reason})" if reason else ""), name)


def _check(code: int, subject: str) -> None:
    if code:
        raise _error(code, subject)


def _code(response: Message) -> int:
    return int(response["error_code"])


def _partition_code(response: Message) -> int:
    """Return the error of one of the partitions, preferably one that is final, or 0."""
    codes = [_code(row) for topic in response["topics"] for row in topic["partitions"] if row["error_code"]]
    return min(codes, key=RETRIABLE.__contains__, default=0)


def _identity(producer: Producer) -> Message:
    return {
        "transactional_id": producer.transactional_id,
        "producer_id": producer.producer_id,
        "producer_epoch": producer.epoch,
    }


def _backlogs(events: Sequence[Event]) -> dict[Partition, _Backlog]:
    """Split the events by partition, into batches of at most ``BATCH_BYTES`` or of one record."""
    backlogs: dict[Partition, _Backlog] = {}
    filled: dict[Partition, int] = {}
    for event in events:
        partition, size = (event.topic, event.partition), event.size + _RECORD_OVERHEAD
        if partition not in backlogs:
            backlogs[partition] = _Backlog()
        if filled.get(partition, BATCH_BYTES) + size > BATCH_BYTES:
            backlogs[partition].batches.append([])
            filled[partition] = 0
        backlogs[partition].batches[-1].append(event)
        filled[partition] += size
    return backlogs


def _batch(producer: Producer, backlog: _Backlog) -> bytes:
    return batches.build(
        [
            batches.Record(event.key, event.value, headers=list(event.headers), timestamp=event.timestamp_ms)
            for event in backlog.batches[0]
        ],
        attributes=batches.TRANSACTIONAL,
        producer_id=producer.producer_id,
        producer_epoch=producer.epoch,
        base_sequence=backlog.sequence,
    )


def _by_group_and_topic(offsets: Sequence[Offset]) -> dict[Group, dict[str, list[Offset]]]:
    groups: dict[Group, dict[str, list[Offset]]] = {}
    for offset in offsets:
        groups.setdefault(offset.group, {}).setdefault(offset.topic, []).append(offset)
    return groups


def _offset_rows(offsets: Sequence[Offset]) -> list[Message]:
    return [
        {
            "partition_index": offset.partition,
            "committed_offset": offset.offset,
            "committed_leader_epoch": offset.leader_epoch,
            "committed_metadata": offset.metadata,
        }
        for offset in offsets
    ]

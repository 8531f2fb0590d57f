"""A model of an Apache Kafka cluster, as a transactional producer of KIP-890 sees it.

The transaction coordinator's rules are those of ``kafka.coordinator.transaction.transitions``. Replication is simulated
separately, in ``lab.simulation.kafka``: here an acknowledged write is never lost.
"""

import zlib
from collections.abc import Callable
from functools import partial
from typing import Any

from lab.simulation.engine import trace as kinds
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.engine.world import World
from lab.simulation.transactions.executor import PendingResult
from lab.simulation.transactions.kafka_storage import SimGroup, SimPartition
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.kafka.coordinator.transaction import metadata as states
from quorate.servers.kafka.coordinator.transaction import transitions
from quorate.servers.kafka.coordinator.transaction.metadata import TopicPartition, TransactionMetadata
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message, batches
from quorate.transactions.errors import ConnectionBrokenError
from quorate.transactions.participants.kafka.client import LAST_EPOCH, Address
from quorate.transactions.protocol.flow import Done, Failed, Flow, call

NAME = "kafka"
BROKERS: list[Address] = [(f"broker{number}", 9092) for number in range(3)]
OUTPUT, INPUT, GROUP = "output", "input", "workers"
OUTPUT_PARTITIONS, INPUT_PARTITIONS = 3, 2
_OFFSETS = ("__consumer_offsets", 0)
_MESSAGE_BYTES_MAX = 1000
"""A batch of large events exceeds this, and must be split."""
_FETCH_BATCHES = 50
_VERSION = 2
"""The ``transaction.version``."""


class SimKafka:
    """The cluster, which is also every process's ``Transport``.

    Attributes:
        transactions: the state of each transactional id.
        published: the values that read_committed consumers get, in the order of their markers.
        deleted: the values that retention has removed.
        erased: the ids whose state has expired, or was reset by an operator.
        misreported: the ids that a deposed coordinator has reported as unknown.
        disruptions: the number of events after which a process may need another transactional id.
        in_flight: the number of requests that have not arrived yet.
        terminations: the number of coming transactions that an operator terminates at about the time of their commit.
        early_timeouts: the number of those that time out at about that time, as after a jump of the broker's clock.
        on_timeout: called with an id and its state before Kafka aborts its transaction.
    """

    def __init__(self, world: World, on_timeout: Callable[[str, TransactionMetadata], None]) -> None:
        options, enabled = world.options, world.options["enabled"]
        self._world = world
        self._scheduler = world.scheduler
        self._stream = RandomStream(world.seed, NAME)
        self._on_timeout = on_timeout
        self.loss_rate = options["kafka_loss_rate"] if "kafka_loss" in enabled else 0.0
        self.late_rate = options["kafka_loss_rate"] if "late_requests" in enabled else 0.0
        self.reject_rate = options["kafka_loss_rate"] if "refused_records" in enabled else 0.0
        self.late_errors = options["late_error_rate"] if "late_errors" in enabled else 0.0
        self.marker_delay = options["delay"] + (100 * MILLISECOND if "slow_markers" in enabled else 0)
        self.readable = "no_read_right" not in enabled
        self.partitions = [SimPartition(index % len(BROKERS)) for index in range(OUTPUT_PARTITIONS)]
        self.witnesses = SimPartition(0)
        self._witness_batches: list[bytes] = []
        """The witness topic's records and markers, by offset. The topic exists from the start."""
        self.group = SimGroup(INPUT_PARTITIONS)
        self.transactions: dict[str, TransactionMetadata] = {}
        self.published: list[bytes] = []
        self.deleted: list[bytes] = []
        self.erased: set[str] = set()
        self.misreported: set[str] = set()
        self.ids_created = 0
        self.disruptions = 0
        self.in_flight = 0
        self.terminations = 0
        self.early_timeouts = 0
        self._producer_ids = 0
        self._coordinators = list(range(len(BROKERS)))
        """The leaders of the partitions of the transaction log."""
        self._deposed: dict[int, tuple[int, dict[str, TransactionMetadata]]] = {}
        """By broker, the time until which it takes itself for every id's coordinator, and the states that it knows."""
        self._silent_until = [0] * len(BROKERS)
        self._handlers: dict[Api, Callable[[int, Message], Message]] = {
            Api.METADATA: self._metadata,
            Api.FIND_COORDINATOR: self._find_coordinator,
            Api.INIT_PRODUCER_ID: self._init_producer_id,
            Api.END_TXN: self._end_txn,
            Api.DESCRIBE_TRANSACTIONS: self._describe_transactions,
            Api.PRODUCE: self._produce,
            Api.FETCH: self._fetch,
            Api.LIST_OFFSETS: self._list_offsets,
            Api.TXN_OFFSET_COMMIT: self._txn_offset_commit,
            Api.OFFSET_FETCH: self._offset_fetch,
        }

    # ---- the transport

    def request(self, point: str, address: Address, api: Api, version: int, message: Message) -> Flow[Message]:
        response: Message = yield from call(point, self._send, BROKERS.index(address), api, message)
        return response

    def close(self) -> None:
        """Do nothing, because the model has no connections."""

    def _delay(self) -> int:
        return 1 + self._stream.around(self._world.options["delay"])

    def _send(self, broker: int, api: Api, message: Message) -> PendingResult:
        pending, stream = PendingResult(NAME, api), self._stream
        arrival = max(self._scheduler.now, self._silent_until[broker]) + self._delay()
        late, lost = stream.chance(self.late_rate), stream.chance(self.loss_rate)
        if late or lost:
            self.disruptions += api is Api.INIT_PRODUCER_ID
            self._scheduler.after(self._delay(), pending.resolve, Failed(ConnectionBrokenError("connection reset")))
            if late:
                arrival += stream.log_uniform(MILLISECOND, 10 * SECOND)
            elif stream.chance(0.5):
                return pending
        self.in_flight += 1
        self._scheduler.at(arrival, self._arrive, broker, api, message, pending, late or lost)
        return pending

    def _arrive(self, broker: int, api: Api, message: Message, pending: PendingResult, broken: bool) -> None:
        self.in_flight -= 1
        pending.show_arrival()
        response = self._handlers[api](broker, message)
        if self.late_errors and self._stream.chance(self.late_errors):
            self.disruptions += 1
            code = self._stream.choice((ErrorCode.REQUEST_TIMED_OUT, ErrorCode.UNKNOWN_SERVER_ERROR))
            response = _with_error(response, code)
        if not broken:
            pending.show_response(Done(response))
            self._scheduler.after(self._delay(), pending.resolve, Done(response))

    # ---- faults

    def move_leaders(self, seed: int) -> None:
        """Move some partitions and coordinators to other brokers."""
        stream, last = RandomStream(seed, "leaders"), len(BROKERS) - 1
        self._coordinators = [stream.between(0, last) for _ in self._coordinators]
        self.group.coordinator = stream.between(0, last)
        for partition in (*self.partitions, self.witnesses):
            partition.leader = stream.between(0, last)

    def depose(self, broker: int, duration: int) -> None:
        """Replace a coordinator without its knowledge. It then responds from its old state, but cannot write."""
        self._deposed[broker] = (self._scheduler.now + duration, dict(self.transactions))
        self._coordinators = [(at + 1) % len(BROKERS) if at == broker else at for at in self._coordinators]

    def freeze(self, broker: int, duration: int) -> None:
        self._silent_until[broker] = self._scheduler.now + duration

    def terminate(self, name: str) -> None:
        """Do what ``Admin.forceTerminateTransaction`` does: repeat InitProducerId until it succeeds."""
        self.erased.add(name)
        self.disruptions += 1
        if _attempt(partial(self._initialize, name, 60_000))["error_code"]:
            self._scheduler.after(20 * MILLISECOND, self.terminate, name)

    def expire(self, name: str) -> None:
        """Remove an id, unless it has a transaction that is not complete."""
        if not self.transactions[name].partitions and self.transactions[name].status not in transitions.ENDING:
            self._note(f"{name} expires")
            self.erased.add(name)
            self.disruptions += 1
            del self.transactions[name]

    def delete_records(self) -> None:
        for partition in self.partitions:
            self.deleted += partition.delete_records()

    def heal(self) -> None:
        self.loss_rate = self.late_rate = self.reject_rate = self.late_errors = 0.0
        self.marker_delay = self._world.options["delay"]
        self.terminations = self.early_timeouts = 0
        self._deposed.clear()
        self._silent_until = [0] * len(BROKERS)

    def left(self) -> list[str]:
        """Return the ids whose transactions are not complete."""
        unfinished = (states.ONGOING, *transitions.ENDING)
        return [name for name, state in self.transactions.items() if state.status in unfinished]

    # ---- the transaction coordinator

    def _note(self, text: str) -> None:
        self._world.trace.note(self._scheduler.now, kinds.COMMIT, NAME, text=text)

    def _now_ms(self) -> int:
        return self._scheduler.now // MILLISECOND

    def _new_producer_id(self) -> int:
        self._producer_ids += 1
        return self._producer_ids

    def _is_deposed(self, broker: int) -> bool:
        return broker in self._deposed and self._scheduler.now < self._deposed[broker][0]

    def _coordinator_for(self, broker: int, name: str) -> int:
        """Return the coordinator of an id according to a broker's metadata."""
        if self._is_deposed(broker):
            return broker
        return self._coordinators[zlib.crc32(name.encode()) % len(self._coordinators)]

    def _state(self, broker: int, name: str, unknown: ErrorCode) -> TransactionMetadata:
        """Return the state that a broker has for an id. Raises KafkaError, with ``unknown`` if it has none."""
        if self._coordinator_for(broker, name) != broker:
            raise KafkaError(ErrorCode.NOT_COORDINATOR)
        state = (self._deposed[broker][1] if self._is_deposed(broker) else self.transactions).get(name)
        if state != self.transactions.get(name):
            self._world.probe("kafka: response from old state")
            self.disruptions += 1
            if state is None:
                self.misreported.add(name)
        if state is None:
            raise KafkaError(unknown)
        return state

    def _check_writable(self, broker: int) -> None:
        if self._is_deposed(broker):
            raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE)

    def _store(self, name: str, state: TransactionMetadata) -> None:
        before = self.transactions.get(name)
        self.transactions[name] = state
        self._note(f"{name} {states.STATE_NAMES[state.status]} {state.producer_id}/{state.epoch}")
        if state.status in transitions.ENDING:
            self._write_markers(name, state, sorted(state.partitions))
        elif state.status == states.ONGOING and before is not None and before.status != states.ONGOING:
            timeout = state.timeout * MILLISECOND
            self._scheduler.after(timeout + self._stream.around(timeout // 10), self._time_out, name, state)
            soon = self._stream.around(10 * self._world.options["delay"])
            if self.terminations:
                self.terminations -= 1
                self._scheduler.after(soon, self.terminate, name)
            elif self.early_timeouts:
                self.early_timeouts -= 1
                self._scheduler.after(soon, self._time_out, name, state, True)

    def _write_markers(self, name: str, state: TransactionMetadata, remaining: list[TopicPartition]) -> None:
        self._scheduler.after(1 + self._stream.around(self.marker_delay), self._write_marker, name, state, remaining)

    def _write_marker(self, name: str, state: TransactionMetadata, remaining: list[TopicPartition]) -> None:
        if not remaining:
            self._store(name, transitions.complete(state, self._now_ms()))
            return
        commit = state.status == states.PREPARE_COMMIT
        if remaining[0] == _OFFSETS:
            self.group.write_marker(state.producer_id, commit)
        elif remaining[0][0] != OUTPUT:
            self.witnesses.write_marker(state.producer_id, state.epoch, commit)
            marker = batches.Record(bytes([0, 0, 0, commit]), b"", timestamp=0)
            offset = len(self._witness_batches)
            self._witness_batches.append(
                batches.build([marker], base_offset=offset, attributes=batches.CONTROL, producer_id=state.producer_id)
            )
        else:
            self.published += self.partitions[remaining[0][1]].write_marker(state.producer_id, state.epoch, commit)
        self._write_markers(name, state, remaining[1:])

    def _time_out(self, name: str, began: TransactionMetadata, early: bool = False) -> None:
        state = self.transactions.get(name)
        if state is not None and state.status == states.ONGOING and state[:2] == began[:2]:
            self._world.probe("kafka: timeout")
            if not early:
                self._on_timeout(name, state)
            self._store(name, transitions.fence(state, self._now_ms()))

    def _initialize(self, name: str, timeout_ms: int) -> Message:
        state = self.transactions.get(name)
        if state is None:
            self.ids_created += 1
            worn = "old_epochs" in self._world.options["enabled"]
            epoch = LAST_EPOCH - self._stream.between(1, 12) if worn else 0
            self.disruptions += worn
            state = TransactionMetadata(self._new_producer_id(), epoch, timeout_ms)
        elif state.status == states.ONGOING:
            self._store(name, transitions.fence(state, self._now_ms()))
            raise KafkaError(ErrorCode.CONCURRENT_TRANSACTIONS)
        else:
            fresh = self._new_producer_id()
            state = transitions.initialize(state, self._now_ms(), timeout_ms, states.NONE, states.NONE, fresh)
        self._store(name, state)
        return {"producer_id": state.producer_id, "producer_epoch": state.epoch}

    def _add_partition(self, broker: int, name: str, producer_id: int, epoch: int, added: TopicPartition) -> None:
        """Add a partition to a transaction, as its leader does at the first write. Raises KafkaError."""
        coordinator = self._coordinator_for(broker, name)
        state = self._state(coordinator, name, ErrorCode.INVALID_PRODUCER_ID_MAPPING)
        try:
            changed = transitions.add_partitions(
                state, self._now_ms(), producer_id, epoch, frozenset([added]), _VERSION
            )
        except KafkaError as error:
            fenced = error.code == ErrorCode.PRODUCER_FENCED
            raise KafkaError(ErrorCode.INVALID_PRODUCER_EPOCH if fenced else error.code) from None
        self._check_writable(coordinator)
        if changed is not None:
            self._store(name, changed)

    # ---- requests

    def _metadata(self, broker: int, message: Message) -> Message:
        (topic,) = message["topics"]
        partitions = {OUTPUT: self.partitions, INPUT: self.partitions[:INPUT_PARTITIONS]}.get(
            topic["name"], [self.witnesses]
        )
        rows = [{"partition_index": index, "leader_id": one.leader} for index, one in enumerate(partitions)]
        return {
            "brokers": [{"node_id": at, "host": host, "port": port} for at, (host, port) in enumerate(BROKERS)],
            "topics": [{"name": topic["name"], "error_code": 0, "partitions": rows}],
        }

    def _find_coordinator(self, broker: int, message: Message) -> Message:
        (key,) = message["coordinator_keys"]
        host, port = BROKERS[self.group.coordinator if key == GROUP else self._coordinator_for(broker, key)]
        return {"coordinators": [{"error_code": 0, "host": host, "port": port}]}

    def _init_producer_id(self, broker: int, message: Message) -> Message:
        def initialize() -> Message:
            if self._coordinator_for(broker, message["transactional_id"]) != broker:
                raise KafkaError(ErrorCode.NOT_COORDINATOR)
            self._check_writable(broker)
            return self._initialize(message["transactional_id"], message["transaction_timeout_ms"])

        return _attempt(initialize)

    def _end_txn(self, broker: int, message: Message) -> Message:
        def end() -> Message:
            name, producer = message["transactional_id"], (message["producer_id"], message["producer_epoch"])
            state = self._state(broker, name, ErrorCode.INVALID_PRODUCER_ID_MAPPING)
            fresh = self._new_producer_id()
            changed = transitions.end(state, self._now_ms(), *producer, message["committed"], _VERSION, fresh)
            if changed is not None:
                self._check_writable(broker)
                self._store(name, changed)
                state = transitions.complete(changed, self._now_ms())
            if state.epoch == LAST_EPOCH:
                self._world.probe("kafka: epochs used up")
            return {"producer_id": state.producer_id, "producer_epoch": state.epoch}

        return _attempt(end)

    def _describe_transactions(self, broker: int, message: Message) -> Message:
        def describe(name: str) -> Message:
            state = self._state(broker, name, ErrorCode.TRANSACTIONAL_ID_NOT_FOUND)
            status = states.STATE_NAMES[state.status]
            return {"transaction_state": status, "producer_id": state.producer_id, "producer_epoch": state.epoch}

        return {"transaction_states": [_attempt(partial(describe, name)) for name in message["transactional_ids"]]}

    def _led_by(self, broker: int, topic: str, index: int) -> SimPartition:
        partition = self.partitions[index] if topic == OUTPUT else self.witnesses
        if partition.leader != broker:
            raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        return partition

    def _produce(self, broker: int, message: Message) -> Message:
        def append(topic: str, index: int, data: bytes) -> Message:
            partition = self._led_by(broker, topic, index)
            if self._stream.chance(self.reject_rate):
                self._world.probe("kafka: record refused")
                raise KafkaError(ErrorCode.INVALID_RECORD)
            if len(data) > _MESSAGE_BYTES_MAX:
                raise KafkaError(ErrorCode.MESSAGE_TOO_LARGE)
            header = batches.read_batch(data)
            producer_id, epoch = header.producer_id, header.producer_epoch
            if epoch < partition.epochs.get(producer_id, 0):
                raise KafkaError(ErrorCode.INVALID_PRODUCER_EPOCH)
            if producer_id not in partition.open or epoch != partition.epochs[producer_id]:
                self._add_partition(broker, message["transactional_id"], producer_id, epoch, (topic, index))
            values = [record.value or b"" for record in batches.records(data, 0, header, len(data))]
            offset = partition.append(header, values)
            if partition is self.witnesses and offset == len(self._witness_batches):
                stored = bytearray(data)
                batches.set_log_fields(stored, 0, offset, 0)
                self._witness_batches.append(bytes(stored))
            if self._stream.chance(self.loss_rate):
                raise KafkaError(ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND)
            return {"base_offset": offset}

        def respond(topic: Message) -> Message:
            common: Message = {"record_errors": [], "error_message": None}
            rows = [
                {
                    "index": row["index"],
                    **common,
                    **_attempt(partial(append, topic["name"], row["index"], row["records"])),
                }
                for row in topic["partition_data"]
            ]
            return {"name": topic["name"], "partition_responses": rows}

        return {"responses": [respond(topic) for topic in message["topic_data"]]}

    def _list_offsets(self, broker: int, message: Message) -> Message:
        def find(topic: Message) -> Message:
            self._led_by(broker, topic["name"], 0)
            stamps = [batches.read_batch(data).max_timestamp for data in self._witness_batches]
            since = topic["partitions"][0]["timestamp"]
            return {"offset": next((offset for offset, stamp in enumerate(stamps) if stamp >= since), -1)}

        return {"topics": [{"partitions": [_attempt(partial(find, message["topics"][0]))]}]}

    def _fetch(self, broker: int, message: Message) -> Message:
        def read(topic: str, index: int, offset: int) -> Message:
            if topic == OUTPUT and not self.readable:
                raise KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED)
            partition = self._led_by(broker, topic, index)
            if not message["isolation_level"]:
                records = b"".join(self._witness_batches[offset : offset + _FETCH_BATCHES])
                return {"high_watermark": partition.end, "records": records}
            if not partition.start <= offset <= partition.end:
                raise KafkaError(ErrorCode.OFFSET_OUT_OF_RANGE)
            self._world.probe("kafka: outcome read from the partition")
            stable = partition.last_stable_offset
            if offset >= stable:
                return {"last_stable_offset": stable, "aborted_transactions": [], "records": b""}
            batch = partition.batches[offset]
            values = [batches.Record(None, value) for value in batch.values]
            return {
                "last_stable_offset": stable,
                "aborted_transactions": [
                    {"producer_id": producer_id, "first_offset": first}
                    for producer_id, first, marker in partition.aborted
                    if first <= offset <= marker
                ],
                "records": batches.build(values, base_offset=offset, producer_id=batch.producer_id),
            }

        (row,) = message["topics"][0]["partitions"]
        found = _attempt(partial(read, message["topics"][0]["topic"], row["partition"], row["fetch_offset"]))
        return {"error_code": 0, "responses": [{"partitions": [found]}]}

    def _txn_offset_commit(self, broker: int, message: Message) -> Message:
        def add() -> Message:
            if broker != self.group.coordinator:
                raise KafkaError(ErrorCode.NOT_COORDINATOR)
            producer_id = message["producer_id"]
            self._add_partition(broker, message["transactional_id"], producer_id, message["producer_epoch"], _OFFSETS)
            offsets = {row["partition_index"]: row["committed_offset"] for row in message["topics"][0]["partitions"]}
            self.group.add_offsets(producer_id, message["member_id"], message["generation_id_or_member_epoch"], offsets)
            return {}

        return {"topics": [{"partitions": [_attempt(add)]}]}

    def _offset_fetch(self, broker: int, message: Message) -> Message:
        if broker != self.group.coordinator:
            return {"groups": [{"error_code": ErrorCode.NOT_COORDINATOR, "topics": []}]}
        rows = [
            {"partition_index": index, "committed_offset": self.group.committed(index), "error_code": 0}
            for index in message["groups"][0]["topics"][0]["partition_indexes"]
        ]
        return {"groups": [{"error_code": 0, "topics": [{"name": INPUT, "partitions": rows}]}]}


def _with_error(value: Any, code: ErrorCode) -> Any:
    """Return a copy of a response, or of a part of one, with ``code`` in each of its error fields."""
    if isinstance(value, dict):
        return {name: code if name == "error_code" else _with_error(field, code) for name, field in value.items()}
    return [_with_error(row, code) for row in value] if isinstance(value, list) else value


def _attempt(work: Callable[[], Message]) -> dict[str, Any]:
    """Return the fields of a response: those of ``work``, or the code of its KafkaError."""
    try:
        return {"error_code": 0, **work()}
    except KafkaError as error:
        return {"error_code": error.code}

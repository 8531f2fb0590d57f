"""The transactional workload, and the check of what read_committed consumers see.

Each producer writes a few messages to some partitions, and then commits, aborts, or dies and is replaced. Sometimes a
message of a dead producer arrives late. Every message of a committed transaction must be visible exactly once, and no
message of any other. No transaction may stay open forever.
"""

from collections import Counter
from collections.abc import Callable
from typing import Final

from lab.simulation.kafka.client import KafkaClient
from quorate.common.time_units import MILLISECOND
from quorate.servers.kafka.protocol import Api, ErrorCode, Message
from quorate.servers.kafka.protocol.batches import TRANSACTIONAL, Record, batches, build, records

TRANSACTIONS: Final = "x"
"""The topic that only the transactional producers write to."""
_BACKOFF: Final = 50 * MILLISECOND
_COMMITTED: Final = 1
_LIMIT: Final = 1 << 20
_TIMEOUT_MS: Final = 3000
_RETRIABLE: Final = frozenset(
    (
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.NOT_ENOUGH_REPLICAS,
        ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND,
        ErrorCode.REQUEST_TIMED_OUT,
        ErrorCode.KAFKA_STORAGE_ERROR,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
        ErrorCode.COORDINATOR_NOT_AVAILABLE,
        ErrorCode.NOT_COORDINATOR,
        ErrorCode.CONCURRENT_TRANSACTIONS,
    )
)
"""The retriable errors."""
_ABORTED: Final = frozenset((ErrorCode.INVALID_PRODUCER_EPOCH, ErrorCode.TRANSACTION_ABORTABLE))
"""The errors that say that the coordinator aborted the transaction after its timeout."""


class ProducerTransaction:
    """One transaction. ``committed`` says whether its messages must be visible, and is None if that is unknown."""

    def __init__(self) -> None:
        self.messages: dict[int, list[str]] = {}
        """The messages, by partition."""
        self.committed: bool | None = False


class TransactionalProducer:
    """Runs transactions until it is stopped. It sets ``idle`` when its last transaction has ended.

    With ``bumps_epoch``, it follows ``transaction.version`` 2. Otherwise it adds its partitions itself, and keeps its
    epoch and its sequence numbers from one transaction to the next.
    """

    def __init__(self, client: KafkaClient, *, bumps_epoch: bool) -> None:
        self.client = client
        self._bumps_epoch = bumps_epoch
        self._sequences: Counter[int] = Counter()
        self._needs_epoch = False
        """True if a request of this epoch may still arrive. The old protocol would apply it to the next transaction."""
        self.stopped = False
        self.idle = False
        self.transactions: list[ProducerTransaction] = []
        self._coordinator = -1
        self._producer_id = -1
        self._epoch = -1
        self._count = 0
        self._init_producer_id()

    # ---- the coordinator

    def _send_to_coordinator(
        self, api: Api, version: int, message: Message, callback: Callable[[Message], None]
    ) -> None:
        """Send a request to the transaction coordinator, and retry until the response is not a retriable error."""

        def again() -> None:
            self.client.later(_BACKOFF, lambda: self._send_to_coordinator(api, version, message, callback))

        def found(response: Message | None) -> None:
            row = None if response is None else response["coordinators"][0]
            if row is not None and not row["error_code"]:
                self._coordinator = row["node_id"]
            again()

        def on_response(response: Message | None) -> None:
            if response is None:
                self._needs_epoch |= api == Api.END_TXN
            elif api == Api.ADD_PARTITIONS_TO_TXN:
                (row,) = response["results_by_topic_v3_and_below"][0]["results_by_partition"]
                response = {"error_code": row["partition_error_code"]}
            if response is None or response["error_code"] in _RETRIABLE:
                if response is None or response["error_code"] != ErrorCode.CONCURRENT_TRANSACTIONS:
                    self._coordinator = -1
                again()
            else:
                callback(response)

        if self._coordinator < 0:
            keys = {"key_type": 1, "coordinator_keys": [self.client.name]}
            self.client.send(-1, Api.FIND_COORDINATOR, 4, keys, found)
        else:
            self.client.send(self._coordinator, api, version, message, on_response)

    def _init_producer_id(self) -> None:
        """Start a new incarnation of the producer, which fences the previous one."""
        request = {"transactional_id": self.client.name, "transaction_timeout_ms": _TIMEOUT_MS}

        def callback(response: Message) -> None:
            if response["error_code"]:
                code = ErrorCode(response["error_code"]).name
                self.client.world.report_violation(f"transactions: {self.client.name} cannot begin: {code}")
            self._adopt(response)
            self._next()

        self._send_to_coordinator(Api.INIT_PRODUCER_ID, 4, request, callback)

    def _adopt(self, response: Message) -> None:
        self._producer_id, self._epoch = response["producer_id"], response["producer_epoch"]
        self._sequences.clear()
        self._needs_epoch = False

    def _identity(self) -> Message:
        return {"transactional_id": self.client.name, "producer_id": self._producer_id, "producer_epoch": self._epoch}

    # ---- transactions

    def _next(self) -> None:
        if self.stopped:
            self.idle = True
            return
        stream, options = self.client.stream, self.client.world.options
        transaction = ProducerTransaction()
        self.transactions.append(transaction)
        partitions = stream.shuffled(range(options["partitions"]))[: stream.between(1, options["partitions"])]
        self._write(transaction, list(partitions))

    def _write(self, transaction: ProducerTransaction, partitions: list[int]) -> None:
        if not partitions:
            self._finish(transaction)
            return
        if self._bumps_epoch:
            self._produce(transaction, partitions)
            return
        row = {**self._identity(), "topics": [{"name": TRANSACTIONS, "partitions": partitions[-1:]}]}

        def callback(response: Message) -> None:
            code = ErrorCode(response["error_code"])
            if code == ErrorCode.NONE:
                self._produce(transaction, partitions)
            elif code == ErrorCode.PRODUCER_FENCED:
                self._init_producer_id()
            else:
                self.client.world.report_violation(f"transactions: {self.client.name} cannot add: {code.name}")

        request = {f"v3_and_below_{name}": value for name, value in row.items()}
        self._send_to_coordinator(Api.ADD_PARTITIONS_TO_TXN, 3, request, callback)

    def _produce(self, transaction: ProducerTransaction, partitions: list[int]) -> None:
        partition = partitions.pop()
        messages = []
        for _ in range(self.client.stream.between(1, 3)):
            self._count += 1
            messages.append(f"{self.client.name}:{self._count}")
        transaction.messages[partition] = messages
        data = self._batch(partition, messages)
        until = self.client.env.now() + self.client.world.options["delivery_timeout"]

        def callback(code: ErrorCode | None) -> None:
            if code == ErrorCode.NONE:
                self._sequences[partition] += len(messages)
                self._write(transaction, partitions)
            elif code in _ABORTED:
                self.client.world.probe("a transaction took too long")
                self._needs_epoch = True
                self._end(transaction, commit=False)
            elif code is not None and code not in _RETRIABLE:
                self.client.world.report_violation(f"transactions: a batch of {self.client.name} gets {code.name}")
            elif self.client.env.now() < until:
                self.client.later(_BACKOFF, lambda: self._send(partition, data, callback))
            else:
                self.client.world.probe("a transaction is given up")
                self._needs_epoch = True
                self._end(transaction, commit=False)

        self._send(partition, data, callback)

    def _batch(self, partition: int, messages: list[str]) -> bytes:
        now = self.client.env.wall_ms()
        return build(
            [Record(None, message.encode(), now) for message in messages],
            attributes=TRANSACTIONAL,
            producer_id=self._producer_id,
            producer_epoch=self._epoch,
            base_sequence=self._sequences[partition],
        )

    def _send(self, partition: int, data: bytes, callback: Callable[[ErrorCode | None], None]) -> None:
        client = self.client
        leader, _ = client.leaders.get(partition, (-1, -1))
        rows = [{"index": partition, "records": data}]
        request: Message = {
            "transactional_id": client.name,
            "acks": -1,
            "timeout_ms": 1000,
            "topic_data": [{"name": TRANSACTIONS, "partition_data": rows}],
        }

        def on_response(response: Message | None) -> None:
            row = None if response is None else response["responses"][0]["partition_responses"][0]
            if row is None or row["error_code"]:
                client.refresh()
            callback(None if row is None else ErrorCode(row["error_code"]))

        if leader < 0:
            client.refresh()
            client.later(_BACKOFF, lambda: callback(None))
        else:
            client.send(leader, Api.PRODUCE, 12 if self._bumps_epoch else 11, request, on_response)

    def _finish(self, transaction: ProducerTransaction) -> None:
        stream = self.client.stream
        if stream.chance(0.15):
            self.client.world.probe("a transactional producer dies")
            if stream.chance(0.5):
                partition = next(iter(transaction.messages))
                late = self._batch(partition, ["late"])
                self.client.later(
                    self.client.world.options["delivery_timeout"],
                    lambda: self._send(partition, late, lambda code: None),
                )
            self._init_producer_id()
        else:
            self._end(transaction, commit=stream.chance(0.7))

    def _end(self, transaction: ProducerTransaction, *, commit: bool) -> None:
        request = {**self._identity(), "committed": commit}
        if commit:
            transaction.committed = None

        def callback(response: Message) -> None:
            code = response["error_code"]
            if code == ErrorCode.PRODUCER_FENCED and not self._bumps_epoch:
                self._init_producer_id()
            elif code == ErrorCode.INVALID_TXN_STATE and commit and self._bumps_epoch:
                self.client.world.probe("a commit comes too late")
                transaction.committed = False
                self._end(transaction, commit=False)
            elif code:
                self.client.world.report_violation(
                    f"transactions: {self.client.name} cannot end with commit={commit}: {ErrorCode(code).name}"
                )
            else:
                if commit:
                    self.client.world.probe("a transaction is committed")
                    transaction.committed = True
                if self._bumps_epoch:
                    self._adopt(response)
                then = self._init_producer_id if self._needs_epoch else self._next
                self.client.later(self.client.world.options["think"], then)

        self._send_to_coordinator(Api.END_TXN, 5 if self._bumps_epoch else 3, request, callback)


class CommittedReader:
    """Reads a partition of the transactional topic from one replica, with the isolation level read_committed.

    It starts when no transaction is open in the partition, and sets ``done`` at the end.
    """

    def __init__(self, client: KafkaClient, partition: int, broker: int) -> None:
        self.done = False
        self.found: Counter[str] = Counter()
        self.partition = partition
        self._client = client
        self._broker = broker
        self._position = 0
        self._end = -1
        self._skipped: set[int] = set()
        self._request_end_offset()

    def __str__(self) -> str:
        if self._end < 0:
            return f"a transaction in partition {self.partition} stays open"
        return f"transactions in partition {self.partition} at broker {self._broker}: {self._position} of {self._end}"

    def _request_end_offset(self) -> None:
        """Wait until both isolation levels have the same end offset, which means that all transactions have ended."""
        client = self._client
        client.refresh()
        leader, epoch = client.leaders.get(self.partition, (-1, -1))
        ends: list[int] = []

        def callback(response: Message | None) -> None:
            row = None if response is None else response["topics"][0]["partitions"][0]
            if row is not None and not row["error_code"]:
                ends.append(row["offset"])
            if len(ends) == 2 and ends[0] == ends[1]:
                self._end = ends[0]
                self._fetch()
            elif len(ends) == 1:
                list_offsets(0)
            else:
                client.later(_BACKOFF, self._request_end_offset)

        def list_offsets(level: int) -> None:
            row = {"partition_index": self.partition, "current_leader_epoch": epoch, "timestamp": -1}
            topics = [{"name": TRANSACTIONS, "partitions": [row]}]
            request: Message = {"replica_id": -1, "isolation_level": level, "topics": topics}
            client.send(leader, Api.LIST_OFFSETS, 7, request, callback)

        if leader < 0:
            client.later(_BACKOFF, self._request_end_offset)
        else:
            list_offsets(_COMMITTED)

    def _fetch(self) -> None:
        if self._position >= self._end:
            self.done = True
            return
        row = {"partition": self.partition, "fetch_offset": self._position, "partition_max_bytes": 10_000}
        topics = [{"topic": TRANSACTIONS, "partitions": [row]}]
        request: Message = {"max_wait_ms": 200, "min_bytes": 1, "isolation_level": _COMMITTED, "topics": topics}
        self._client.send(self._broker, Api.FETCH, 12, request, self._on_fetch)

    def _on_fetch(self, response: Message | None) -> None:
        row = None if response is None else response["responses"][0]["partitions"][0]
        if row is None or row["error_code"]:
            self._client.later(_BACKOFF, self._fetch)
            return
        aborted = sorted((each["first_offset"], each["producer_id"]) for each in row["aborted_transactions"] or ())
        data = row["records"] or b""
        for at, batch in batches(data):
            while aborted and aborted[0][0] <= batch.last_offset:
                self._skipped.add(aborted.pop(0)[1])
            if batch.control:
                self._skipped.discard(batch.producer_id)
            elif batch.producer_id not in self._skipped:
                for record in records(data, at, batch, _LIMIT):
                    if record.offset >= self._position:
                        self.found[(record.value or b"").decode()] += 1
            self._position = max(self._position, batch.next_offset)
        self._fetch()


def check_transactions(
    transactors: list[TransactionalProducer], readers: list[CommittedReader], report_violation: Callable[[str], None]
) -> None:
    """Check the atomicity of all transactions. Each reader has read one replica of one partition."""
    for reader in readers:
        left = reader.found.copy()
        for producer in transactors:
            for transaction in producer.transactions:
                messages = transaction.messages.get(reader.partition)
                if not messages:
                    continue
                counts = {left.pop(message, 0) for message in messages}
                if transaction.committed is None:
                    # The first partition that is read decides an unknown outcome for all the others.
                    transaction.committed = counts == {1}
                if counts != {int(transaction.committed)}:
                    state = "committed" if transaction.committed else "aborted"
                    report_violation(
                        f"torn transaction: {reader}: the {state} messages {messages} occur {sorted(counts)} times"
                    )
        if left:
            report_violation(f"aborted read: {reader}: {sorted(left)}")

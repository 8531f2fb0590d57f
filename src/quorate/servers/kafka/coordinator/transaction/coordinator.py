"""The transaction coordinator of one broker (KIP-98, KIP-360, KIP-890). Mirrors Kafka's ``TransactionCoordinator``.

It handles InitProducerId (versions 0 to 5), AddPartitionsToTxn (0 to 5), AddOffsetsToTxn (0 to 4), EndTxn (0 to 5),
DescribeTransactions (0) and ListTransactions (0 to 2).

If a request writes nothing, its response waits for a ``ReadBarrier``, which confirms that this broker is still the
coordinator. Retriable errors skip the barrier. So do two successful requests that are too frequent to wait for it: a
verification, and AddOffsetsToTxn for a partition that the transaction already has.
"""

from collections.abc import Callable, Collection
from functools import partial

from quorate.common.environment import Environment
from quorate.servers.kafka.coordinator.find_coordinator import TRANSACTION, FindCoordinatorApi
from quorate.servers.kafka.coordinator.group.consumer.topics import matcher
from quorate.servers.kafka.coordinator.internal_topics import OFFSETS_TOPIC, STATE_TOPIC, InternalTopic, partition_of
from quorate.servers.kafka.coordinator.shards import CoordinatorShards
from quorate.servers.kafka.coordinator.transaction import transitions
from quorate.servers.kafka.coordinator.transaction.marker_channel import TransactionMarkerChannel
from quorate.servers.kafka.coordinator.transaction.metadata import (
    NONE,
    ONGOING,
    OPEN,
    STATE_NAMES,
    TopicPartition,
    TransactionMetadata,
)
from quorate.servers.kafka.coordinator.transaction.operation import OperationContext, TransactionOperation
from quorate.servers.kafka.coordinator.transaction.producer_ids import ProducerIdManager
from quorate.servers.kafka.coordinator.transaction.settings import TransactionSettings
from quorate.servers.kafka.coordinator.transaction.shard import TransactionEntry, TransactionShard
from quorate.servers.kafka.coordinator.turn_queue import TurnQueue
from quorate.servers.kafka.coordinator.write_batcher import WriteBatcher
from quorate.servers.kafka.metadata.image import MetadataDelta, MetadataImage
from quorate.servers.kafka.network.request import Handler, Request
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message
from quorate.servers.kafka.replication.replica import PartitionReplica
from quorate.servers.kafka.replication.replica_manager import ReplicaManager

_BATCHED_FROM = 4
"""From this version of AddPartitionsToTxn on, partition leaders send the request, for several transactions."""
_TV2_FROM = 5
"""From this version of EndTxn on, the producer uses ``transaction.version`` 2."""
_TRANSIENT_STATES = ("Dead", "PrepareEpochFence")
"""States that Kafka has but never stores. They are valid filters that match nothing."""

ResultCallback = Callable[[ErrorCode], None]


class TransactionCoordinator:
    """The transaction shards and their request handlers. It must get metadata changes after ``replicas``."""

    def __init__(
        self,
        env: Environment,
        settings: TransactionSettings,
        image: MetadataImage,
        replicas: ReplicaManager,
        finder: FindCoordinatorApi,
        ids: ProducerIdManager,
        markers: TransactionMarkerChannel,
        batcher: WriteBatcher,
    ) -> None:
        self._env = env
        self._turns = TurnQueue(env)
        self._settings = settings
        self._image = image
        self._finder = finder
        self._ids = ids
        self._markers = markers
        self._batcher = batcher
        topic = InternalTopic(
            STATE_TOPIC,
            settings.partitions,
            settings.replication_factor,
            settings.segment_bytes,
            compression_type="uncompressed",
            min_insync_replicas=str(settings.min_isr),
            unclean_leader_election_enable="false",
        )
        finder.add(TRANSACTION, topic)
        self.shards: CoordinatorShards[TransactionShard] = CoordinatorShards(topic, image, replicas, self._begin)
        self._context = OperationContext(env, self.shards, ids, replicas.deadlines, replicas.safeguards)

    def handlers(self) -> dict[Api, Handler]:
        return {
            Api.INIT_PRODUCER_ID: self.initialize,
            Api.ADD_PARTITIONS_TO_TXN: self.add_partitions,
            Api.ADD_OFFSETS_TO_TXN: self.add_offsets,
            Api.END_TXN: self.end,
            Api.DESCRIBE_TRANSACTIONS: self.describe,
            Api.LIST_TRANSACTIONS: self.list,
        }

    def metadata_changed(self, image: MetadataImage, delta: MetadataDelta) -> None:
        self.shards.metadata_changed(delta)

    def _begin(self, replica: PartitionReplica) -> TransactionShard:
        return TransactionShard(self._env, self._turns, self._settings, replica, self._markers, self._batcher)

    def stop(self) -> None:
        self.shards.close()

    # ---- InitProducerId

    def initialize(self, request: Request) -> None:
        """Handle InitProducerId. For a transactional id, this fences the previous producer."""
        message = request.message
        transactional_id, timeout = message["transactional_id"], message["transaction_timeout_ms"]
        producer_id, epoch = message["producer_id"], message["producer_epoch"]

        def respond(code: ErrorCode, state: TransactionMetadata | None = None) -> None:
            if code == ErrorCode.PRODUCER_FENCED and request.header.version < 4:
                code = ErrorCode.INVALID_PRODUCER_EPOCH
            if code or state is None:
                request.respond({"error_code": code, "producer_id": NONE, "producer_epoch": NONE})
            else:
                request.respond({"producer_id": state.producer_id, "producer_epoch": state.epoch})

        if (producer_id == NONE) != (epoch == NONE) or transactional_id == "":
            respond(ErrorCode.INVALID_REQUEST)
        elif transactional_id is None:
            try:
                respond(ErrorCode.NONE, TransactionMetadata(self._ids.generate(), 0, 0))
            except KafkaError as error:
                respond(error.code)
        elif not 0 < timeout <= self._settings.max_timeout:
            respond(ErrorCode.INVALID_TRANSACTION_TIMEOUT)
        else:

            def action(shard: TransactionShard, fresh_id: int) -> None:
                """Store the new epoch, or abort the ongoing transaction and make the client retry.

                Raises KafkaError.
                """
                transaction = shard.transactions.get(transactional_id)
                if transaction is None:
                    transaction = TransactionEntry(transactional_id, TransactionMetadata(fresh_id, NONE, timeout))
                    shard.transactions[transactional_id] = transaction
                if transaction.busy:
                    raise KafkaError(ErrorCode.CONCURRENT_TRANSACTIONS)
                now, state = self._env.wall_ms(), transaction.state
                if state.status == ONGOING:
                    transitions.check_owner(state, producer_id, epoch)
                    fenced = transitions.fence(state, now)
                    shard.change(transaction, fenced, lambda code: respond(code or ErrorCode.CONCURRENT_TRANSACTIONS))
                else:
                    next_state = transitions.initialize(state, now, timeout, producer_id, epoch, fresh_id)
                    shard.change(transaction, next_state, lambda code: respond(code, next_state))

            TransactionOperation(self._context, transactional_id, action, respond, needs_id=True).run()

    # ---- AddPartitionsToTxn, AddOffsetsToTxn

    def add_partitions(self, request: Request) -> None:
        """Handle AddPartitionsToTxn, from a producer or from a partition leader."""
        message, version = request.message, request.header.version
        if version < _BATCHED_FROM:
            row = {
                "transactional_id": message["v3_and_below_transactional_id"],
                "producer_id": message["v3_and_below_producer_id"],
                "producer_epoch": message["v3_and_below_producer_epoch"],
                "topics": message["v3_and_below_topics"],
                "verify_only": False,
            }
            self._add(row, version, lambda topics: request.respond({"results_by_topic_v3_and_below": topics}))
        else:
            self.add_for_leader(message, request.respond)

    def add_for_leader(self, message: Message, respond: Callable[[Message], None]) -> None:
        """Execute a partition leader's AddPartitionsToTxn, which may come from this process."""
        results: list[Message] = []
        rows = message["transactions"]

        def added(transactional_id: str, topics: list[Message]) -> None:
            results.append({"transactional_id": transactional_id, "topic_results": topics})
            if len(results) == len(rows):
                respond({"results_by_transaction": results})

        for row in rows:
            self._add(row, _BATCHED_FROM, partial(added, row["transactional_id"]))
        if not rows:
            respond({"results_by_transaction": results})

    def _add(self, row: Message, version: int, callback: Callable[[list[Message]], None]) -> None:
        partitions = [(topic["name"], number) for topic in row["topics"] for number in topic["partitions"]]

        def respond(codes: dict[TopicPartition, ErrorCode]) -> None:
            topics: dict[str, list[Message]] = {}
            for (name, number), code in codes.items():
                topics.setdefault(name, []).append({"partition_index": number, "partition_error_code": code})
            callback([{"name": name, "results_by_partition": rows} for name, rows in topics.items()])

        def on_result(code: ErrorCode) -> None:
            if code == ErrorCode.PRODUCER_FENCED and version < 2:
                code = ErrorCode.INVALID_PRODUCER_EPOCH
            respond(dict.fromkeys(partitions, code))

        missing = [topic_partition for topic_partition in partitions if self._image.partition(*topic_partition) is None]
        if missing:
            codes = dict.fromkeys(partitions, ErrorCode.OPERATION_NOT_ATTEMPTED)
            respond(codes | dict.fromkeys(missing, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION))
        elif row["verify_only"]:
            self._verify(row, partitions, respond, on_result)
        else:
            transaction_version = 2 if version >= _BATCHED_FROM else 0
            self._add_to_transaction(row, frozenset(partitions), transaction_version, on_result, confirm=True)

    def _verify(
        self,
        row: Message,
        partitions: Collection[TopicPartition],
        respond: Callable[[dict[TopicPartition, ErrorCode]], None],
        failed: ResultCallback,
    ) -> None:
        """Check that the transaction has these partitions. A write in flight does not delay this."""
        try:
            shard = self.shards.for_key(row["transactional_id"])
        except KafkaError as error:
            failed(error.code)
            return
        try:
            transaction = shard.transactions.get(row["transactional_id"])
            if transaction is None:
                raise KafkaError(ErrorCode.INVALID_PRODUCER_ID_MAPPING)
            transitions.check_producer(transaction.state, row["producer_id"], row["producer_epoch"])
        except KafkaError as error:
            shard.reject(error.code, failed)
            return
        known = transaction.state.partitions
        codes = {each: ErrorCode.NONE if each in known else ErrorCode.TRANSACTION_ABORTABLE for each in partitions}
        if any(codes.values()):
            shard.barrier.confirm(lambda code: failed(code) if code else respond(codes))
        else:
            respond(codes)

    def add_offsets(self, request: Request) -> None:
        """Handle AddOffsetsToTxn: add the partition that stores the group's offsets to the transaction."""
        message = request.message
        topic = self._image.topics.get(OFFSETS_TOPIC)

        def on_result(code: ErrorCode) -> None:
            if code == ErrorCode.PRODUCER_FENCED and request.header.version < 2:
                code = ErrorCode.INVALID_PRODUCER_EPOCH
            request.respond({"error_code": code})

        if topic is None:
            # Create the offsets topic here, because clients look up the group's coordinator only after this request has
            # succeeded. They retry it until then.
            self._finder.create(OFFSETS_TOPIC)
            on_result(ErrorCode.COORDINATOR_NOT_AVAILABLE)
            return
        topic_partition = (OFFSETS_TOPIC, partition_of(message["group_id"], len(topic.partitions)))
        self._add_to_transaction(message, frozenset((topic_partition,)), 0, on_result, confirm=False)

    def _add_to_transaction(
        self,
        message: Message,
        partitions: frozenset[TopicPartition],
        version: int,
        on_result: ResultCallback,
        *,
        confirm: bool,
    ) -> None:
        """Add partitions to the transaction that ``message`` names. The first partitions begin the transaction.

        With ``confirm``, the response waits for a read barrier if the transaction already has the partitions.
        """
        transactional_id = message["transactional_id"]

        def action(shard: TransactionShard, fresh_id: int) -> None:
            transaction = shard.get(transactional_id)
            next_state = transitions.add_partitions(
                transaction.state,
                self._env.wall_ms(),
                message["producer_id"],
                message["producer_epoch"],
                partitions,
                version,
            )
            if next_state is not None:
                shard.change(transaction, next_state, on_result)
            elif confirm:
                shard.barrier.confirm(on_result)
            else:
                on_result(ErrorCode.NONE)

        if not transactional_id:
            on_result(ErrorCode.INVALID_REQUEST)
        else:
            TransactionOperation(self._context, transactional_id, action, on_result).run()

    # ---- EndTxn

    def end(self, request: Request) -> None:
        """Handle EndTxn. The response is sent when the decision is committed, and does not wait for the markers."""
        message = request.message
        transactional_id = message["transactional_id"]
        version = 2 if request.header.version >= _TV2_FROM else 0

        def respond(code: ErrorCode, state: TransactionMetadata | None = None) -> None:
            if code == ErrorCode.PRODUCER_FENCED and request.header.version < 2:
                code = ErrorCode.INVALID_PRODUCER_EPOCH
            if code or state is None:
                request.respond({"error_code": code})
            else:
                request.respond({"producer_id": state.producer_id, "producer_epoch": state.epoch})

        def action(shard: TransactionShard, fresh_id: int) -> None:
            """Store the decision. Raises KafkaError."""
            transaction = shard.get(transactional_id)
            now = self._env.wall_ms()
            next_state = transitions.end(
                transaction.state,
                now,
                message["producer_id"],
                message["producer_epoch"],
                message["committed"],
                version,
                fresh_id,
            )
            if next_state is None:
                # The request looks like a retry. Confirm that the state is current, because in an outdated state the
                # producer's next transaction would look like a retry too.
                shard.barrier.confirm(partial(respond, state=transaction.state))
                return
            # The producer id and epoch after the markers are written. The producer can use them immediately.
            completed = transitions.complete(next_state, now)
            shard.change(transaction, next_state, lambda code: respond(code, completed))

        if not transactional_id:
            respond(ErrorCode.INVALID_REQUEST)
        else:
            TransactionOperation(self._context, transactional_id, action, respond, needs_id=True, ends=True).run()

    # ---- DescribeTransactions, ListTransactions

    def describe(self, request: Request) -> None:
        rows: list[Message] = []
        positions: dict[TransactionShard, list[int]] = {}
        for name in request.message["transactional_ids"]:
            try:
                if not name:
                    raise KafkaError(ErrorCode.INVALID_REQUEST)
                shard = self.shards.for_key(name)
            except KafkaError as error:
                rows.append({"transactional_id": name, "error_code": error.code})
            else:
                positions.setdefault(shard, []).append(len(rows))
                rows.append(self._described(shard, name))

        def confirmed(failures: dict[TransactionShard, ErrorCode]) -> None:
            for shard, code in failures.items():
                for at in positions[shard]:
                    rows[at] = {"transactional_id": rows[at]["transactional_id"], "error_code": code}
            request.respond({"transaction_states": rows})

        _confirm_all(positions, confirmed)

    def _described(self, shard: TransactionShard, name: str) -> Message:
        transaction = shard.transactions.get(name)
        if transaction is None:
            return {"transactional_id": name, "error_code": ErrorCode.TRANSACTIONAL_ID_NOT_FOUND}
        state = transaction.state
        topics: dict[str, list[int]] = {}
        for topic, number in sorted(state.partitions):
            topics.setdefault(topic, []).append(number)
        return {
            "transactional_id": name,
            "transaction_state": STATE_NAMES[state.status],
            "transaction_timeout_ms": state.timeout,
            "transaction_start_time_ms": state.started,
            "producer_id": state.producer_id,
            "producer_epoch": state.epoch,
            "topics": [{"topic": topic, "partitions": numbers} for topic, numbers in topics.items()],
        }

    def list(self, request: Request) -> None:
        message = request.message
        shards = self.shards.by_partition.values()
        if not all(shard.loaded for shard in shards):
            request.respond({"error_code": ErrorCode.COORDINATOR_LOAD_IN_PROGRESS})
            return
        pattern = message["transactional_id_pattern"]
        try:
            matches = matcher(pattern) if pattern else None
        except KafkaError as error:
            request.respond({"error_code": error.code})
            return
        state_filters, producers, duration = (
            dict.fromkeys(message["state_filters"]),
            set(message["producer_id_filters"]),
            message["duration_filter"],
        )
        statuses = {status for status, name in enumerate(STATE_NAMES) if not state_filters or name in state_filters}
        only_open = statuses.issubset(OPEN)
        now = self._env.wall_ms()
        rows = [
            {
                "transactional_id": transaction.id,
                "producer_id": transaction.state.producer_id,
                "transaction_state": STATE_NAMES[transaction.state.status],
            }
            for shard in shards
            for transaction in (shard.open if only_open else shard.transactions).values()
            if transaction.state.status in statuses
            and (not producers or transaction.state.producer_id in producers)
            and (duration < 0 or now - transaction.state.started > duration)
            and (matches is None or matches(transaction.id))
        ]
        unknown = [name for name in state_filters if name not in STATE_NAMES and name not in _TRANSIENT_STATES]
        response = {"unknown_state_filters": unknown, "transaction_states": rows}
        # This is the only error after which Java's admin client repeats the request.
        retry = {"error_code": ErrorCode.COORDINATOR_LOAD_IN_PROGRESS}
        _confirm_all(shards, lambda failures: request.respond(retry if failures else response))


def _confirm_all(
    shards: Collection[TransactionShard], callback: Callable[[dict[TransactionShard, ErrorCode]], None]
) -> None:
    """Wait for a read barrier in each shard. ``callback`` gets the errors of those that have failed."""
    results: dict[TransactionShard, ErrorCode] = {}
    count = len(shards)

    def on_result(shard: TransactionShard, code: ErrorCode) -> None:
        results[shard] = code
        if len(results) == count:
            callback({each: error for each, error in results.items() if error})

    if not shards:
        callback({})
    for shard in tuple(shards):
        shard.barrier.confirm(partial(on_result, shard))

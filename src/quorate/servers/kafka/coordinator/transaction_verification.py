"""A partition leader's check with the coordinator before a producer opens a transaction in the partition (KIP-890).

Without this check, a batch that arrives after its transaction has ended would open a transaction that never ends.

An older producer has already added the partition with AddPartitionsToTxn, so the leader only verifies that. With
``transaction.version`` 2 the producer does not send that request, and the leader adds the partition for it.
"""

from collections.abc import Callable
from functools import partial

from quorate.common.environment import Environment
from quorate.servers.kafka.coordinator.broker_client import BrokerClient, RequestBatcher
from quorate.servers.kafka.coordinator.internal_topics import STATE_TOPIC, partition_of
from quorate.servers.kafka.coordinator.write_batcher import WriteBatcher
from quorate.servers.kafka.metadata.image import MetadataImage
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message
from quorate.servers.kafka.replication.partition import Partition
from quorate.servers.kafka.replication.replica import PartitionReplica
from quorate.servers.kafka.timings import VERIFICATION_BACKOFF, VERIFICATION_TIMEOUT

VERSION = 5
"""The version of AddPartitionsToTxn to send."""

_RETRIABLE = (
    ErrorCode.CONCURRENT_TRANSACTIONS,
    ErrorCode.NETWORK_EXCEPTION,
    ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
    ErrorCode.COORDINATOR_NOT_AVAILABLE,
    ErrorCode.NOT_COORDINATOR,
)

TopicPartition = tuple[str, int]
VerificationCallback = Callable[[ErrorCode], None]


class _Verification:
    __slots__ = ("add", "callback", "epoch", "partition", "producer_id", "since", "transactional_id")

    def __init__(
        self,
        transactional_id: str,
        producer_id: int,
        epoch: int,
        partition: TopicPartition,
        add: bool,
        since: int,
        callback: VerificationCallback,
    ) -> None:
        self.transactional_id = transactional_id
        self.producer_id = producer_id
        self.epoch = epoch
        self.partition = partition
        self.add = add
        self.since = since
        self.callback = callback


class AddPartitionsToTxnManager:
    """Verifies or adds partitions at the transaction coordinator, like Kafka's class of the same name."""

    def __init__(
        self, env: Environment, image: MetadataImage, peers: BrokerClient, writes: WriteBatcher, verify: bool
    ) -> None:
        """Create the manager. ``verify`` is ``transaction.partition.verification.enable``."""
        self._env = env
        self._image = image
        self._peers = peers
        self._writes = writes
        self.verify = verify
        self._waiting: dict[tuple[Partition, int], list[tuple[str | None, int, bool, VerificationCallback]]] = {}
        """The waiting batches, by partition and producer id. They keep their order while the first is verified."""
        self._batcher: RequestBatcher[_Verification] = RequestBatcher(env, self._send_request)

    def verify_partition(
        self,
        replica: PartitionReplica,
        transactional_id: str | None,
        producer_id: int,
        epoch: int,
        add: bool,
        callback: VerificationCallback,
    ) -> None:
        """Decide whether a transactional batch may be appended.

        ``callback`` is called once with the result, possibly within this call. ``add`` is true if the producer uses
        ``transaction.version`` 2.
        """
        # Use the partition object in the key, because it stays the same after a move between log directories.
        key = (replica.partition, producer_id)
        waiting = self._waiting.get(key)
        if waiting is not None:
            waiting.append((transactional_id, epoch, add, callback))
            return
        if not transactional_id:
            callback(ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
            return
        known = replica.log.producers.states.get(producer_id)
        if (known is not None and known.epoch == epoch and known.txn_first_offset >= 0) or not (add or self.verify):
            callback(ErrorCode.NONE)
            return
        self._waiting[key] = [(transactional_id, epoch, add, callback)]
        marker = _last_marker(replica, producer_id)

        def on_result(code: ErrorCode) -> None:
            current = replica.current()
            # Verify again if a marker was appended meanwhile, because the transaction may have ended since the
            # coordinator responded. With ``add`` this is unnecessary, because the marker fences the epoch.
            outdated = not (code or add) and _last_marker(current, producer_id) != marker
            for its_id, its_epoch, its_add, its_callback in self._waiting.pop(key):
                if outdated or (its_id, its_epoch, its_add) != (transactional_id, epoch, add):
                    self.verify_partition(current, its_id, producer_id, its_epoch, its_add, its_callback)
                else:
                    its_callback(code)

        partition = (replica.log.topic, replica.log.partition)
        self._route(_Verification(transactional_id, producer_id, epoch, partition, add, self._env.now(), on_result))

    def _route(self, verification: _Verification) -> None:
        topic = self._image.topics.get(STATE_TOPIC)
        leader = -1
        if topic is not None:
            leader = topic.partitions[partition_of(verification.transactional_id, len(topic.partitions))].leader
        if leader < 0:
            self._decide(verification, ErrorCode.COORDINATOR_NOT_AVAILABLE)
        else:
            self._batcher.add(leader, verification)

    def _send_request(self, broker: int, verifications: list[_Verification], done: Callable[[], None]) -> None:
        """Send one request. A transactional id can occur only once in it, so duplicates are sent later."""
        grouped: dict[tuple[str, int, int, bool], list[_Verification]] = {}
        for verification in verifications:
            key = (verification.transactional_id, verification.producer_id, verification.epoch, verification.add)
            grouped.setdefault(key, []).append(verification)
        sent: dict[str, list[_Verification]] = {}
        rows: list[Message] = []
        deferred: list[_Verification] = []
        for (transactional_id, producer_id, epoch, add), group in grouped.items():
            if transactional_id in sent:
                deferred += group
                continue
            sent[transactional_id] = group
            topics: dict[str, list[int]] = {}
            for verification in group:
                topics.setdefault(verification.partition[0], []).append(verification.partition[1])
            rows.append(
                {
                    "transactional_id": transactional_id,
                    "producer_id": producer_id,
                    "producer_epoch": epoch,
                    "verify_only": not add,
                    "topics": [{"name": name, "partitions": numbers} for name, numbers in topics.items()],
                }
            )

        def on_response(response: Message | None) -> None:
            codes: dict[tuple[str, TopicPartition], int] = {}
            if response is not None:
                for result in response["results_by_transaction"]:
                    for topic in result["topic_results"]:
                        for row in topic["results_by_partition"]:
                            topic_partition = (topic["name"], row["partition_index"])
                            codes[result["transactional_id"], topic_partition] = row["partition_error_code"]
            for transactional_id, group in sent.items():
                for verification in group:
                    code = codes.get((transactional_id, verification.partition), ErrorCode.NETWORK_EXCEPTION)
                    self._decide(verification, ErrorCode(code) if code else ErrorCode.NONE)
            done()
            for verification in deferred:
                self._route(verification)

        self._peers.send(broker, Api.ADD_PARTITIONS_TO_TXN, VERSION, {"transactions": rows}, on_response)

    def _decide(self, verification: _Verification, code: ErrorCode) -> None:
        now = self._env.now()
        if code in _RETRIABLE and now - verification.since < VERIFICATION_TIMEOUT:
            self._env.call_at(now + VERIFICATION_BACKOFF, lambda: self._route(verification))
        else:
            self._writes.submit(verification.producer_id, partial(verification.callback, code), reports=False)

    def produce_error(self, code: ErrorCode, version: int) -> KafkaError:
        """Translate an error of the coordinator for this version of Produce."""
        if code in _RETRIABLE:
            # Return NOT_ENOUGH_REPLICAS, because not every client retries after the underlying error.
            reason = f"Unable to verify the partition has been added to the transaction. Underlying error: {code.name}"
            return KafkaError(ErrorCode.NOT_ENOUGH_REPLICAS, reason)
        if code == ErrorCode.TRANSACTION_ABORTABLE and version < 11:
            return KafkaError(ErrorCode.INVALID_TXN_STATE, "Partition was not added to the transaction")
        return KafkaError(ErrorCode.INVALID_PRODUCER_EPOCH if code == ErrorCode.PRODUCER_FENCED else code)


def _last_marker(replica: PartitionReplica, producer_id: int) -> int:
    known = replica.log.producers.states.get(producer_id)
    return -1 if known is None else known.last_marker_offset

"""Before a partition's leader lets a producer open a transaction there, it asks the coordinator: a batch that comes late, after its transaction has ended, must not open one that nobody
would ever end.

An older producer has told the coordinator of the partition before (AddPartitionsToTxn); then the leader only asks whether that is so. With ``transaction.version`` 2 the producer tells nobody:
the leader adds the partition for it.
"""

from collections.abc import Callable

from quorate.common.environment import MILLISECOND, Environment
from quorate.kafka import replication
from quorate.kafka.coordinator.broker_client import Peers, Turns
from quorate.kafka.coordinator.internal_topics import STATE_TOPIC, partition_of
from quorate.kafka.metadata.image import MetadataImage
from quorate.kafka.protocol import Api, ErrorCode, KafkaError, Message
from quorate.kafka.replication.replica import PartitionReplica

VERSION = 5
"""Of AddPartitionsToTxn."""
AGAIN = 20 * MILLISECOND
PATIENCE = 2_000 * MILLISECOND
"""For so long the leader asks again while the producer's last transaction is still ending."""

_BUSY = (
    ErrorCode.CONCURRENT_TRANSACTIONS,
    ErrorCode.NETWORK_EXCEPTION,
    ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
    ErrorCode.COORDINATOR_NOT_AVAILABLE,
    ErrorCode.NOT_COORDINATOR,
)

Partition = tuple[str, int]
Decided = Callable[[ErrorCode], None]


class _Question:
    __slots__ = ("add", "decided", "epoch", "partition", "producer_id", "since", "transactional_id")

    def __init__(
        self,
        transactional_id: str,
        producer_id: int,
        epoch: int,
        partition: Partition,
        add: bool,
        since: int,
        decided: Decided,
    ) -> None:
        self.transactional_id = transactional_id
        self.producer_id = producer_id
        self.epoch = epoch
        self.partition = partition
        self.add = add
        self.since = since
        self.decided = decided


class Admission:
    def __init__(self, env: Environment, image: MetadataImage, peers: Peers, verify: bool) -> None:
        """``verify``: ``transaction.partition.verification.enable``."""
        self._env = env
        self._image = image
        self._peers = peers
        self._verify = verify
        self._waiting: dict[tuple[replication.Partition, int], list[tuple[str | None, int, bool, Decided]]] = {}
        """By partition and producer: batches keep their order while the first one waits."""
        self._turns: Turns[_Question] = Turns(self._ask)

    def admit(
        self,
        replica: PartitionReplica,
        transactional_id: str | None,
        producer_id: int,
        epoch: int,
        add: bool,
        decided: Decided,
    ) -> None:
        """Whether a transactional batch may be appended. ``decided`` is called once, maybe at once; ``add``: the producer follows ``transaction.version`` 2."""
        key = (replica.partition, producer_id)  # the partition outlasts a move between log directories
        waiting = self._waiting.get(key)
        if waiting is not None:
            waiting.append((transactional_id, epoch, add, decided))
            return
        if not transactional_id:
            decided(ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
            return
        known = replica.log.producers.states.get(producer_id)
        if (known is not None and known.epoch == epoch and known.txn_first_offset >= 0) or not (add or self._verify):
            decided(ErrorCode.NONE)
            return
        self._waiting[key] = [(transactional_id, epoch, add, decided)]
        marker = _last_marker(replica, producer_id)

        def answered(code: ErrorCode) -> None:
            current = replica.current()
            # The transaction may have ended since the coordinator answered. With ``add`` its marker fences the epoch.
            outdated = not (code or add) and _last_marker(current, producer_id) != marker
            for its_id, its_epoch, its_add, tell in self._waiting.pop(key):
                if outdated or (its_id, its_epoch, its_add) != (transactional_id, epoch, add):
                    self.admit(current, its_id, producer_id, its_epoch, its_add, tell)
                else:
                    tell(code)

        partition = (replica.log.topic, replica.log.partition)
        self._route(_Question(transactional_id, producer_id, epoch, partition, add, self._env.now(), answered))

    def _route(self, question: _Question) -> None:
        topic = self._image.topics.get(STATE_TOPIC)
        leader = -1
        if topic is not None:
            leader = topic.partitions[partition_of(question.transactional_id, len(topic.partitions))].leader
        if leader < 0:
            self._decide(question, ErrorCode.COORDINATOR_NOT_AVAILABLE)
        else:
            self._turns.add(leader, [question])

    def _ask(self, broker: int, questions: list[_Question], over: Callable[[], None]) -> None:
        """Each transaction comes once in a request."""
        grouped: dict[tuple[str, int, int, bool], list[_Question]] = {}
        for question in questions:
            key = (question.transactional_id, question.producer_id, question.epoch, question.add)
            grouped.setdefault(key, []).append(question)
        asked: dict[str, list[_Question]] = {}
        rows: list[Message] = []
        later: list[_Question] = []
        for (transactional_id, producer_id, epoch, add), some in grouped.items():
            if transactional_id in asked:
                later += some
                continue
            asked[transactional_id] = some
            topics: dict[str, list[int]] = {}
            for question in some:
                topics.setdefault(question.partition[0], []).append(question.partition[1])
            rows.append(
                {
                    "transactional_id": transactional_id,
                    "producer_id": producer_id,
                    "producer_epoch": epoch,
                    "verify_only": not add,
                    "topics": [{"name": name, "partitions": numbers} for name, numbers in topics.items()],
                }
            )

        def told(answer: Message | None) -> None:
            codes: dict[tuple[str, Partition], int] = {}
            if answer is not None:
                for result in answer["results_by_transaction"]:
                    for topic in result["topic_results"]:
                        for row in topic["results_by_partition"]:
                            place = (topic["name"], row["partition_index"])
                            codes[result["transactional_id"], place] = row["partition_error_code"]
            for transactional_id, some in asked.items():
                for question in some:
                    code = codes.get((transactional_id, question.partition), ErrorCode.NETWORK_EXCEPTION)
                    self._decide(question, ErrorCode(code))
            over()
            for question in later:
                self._route(question)

        self._peers.ask(broker, Api.ADD_PARTITIONS_TO_TXN, VERSION, {"transactions": rows}, told)

    def _decide(self, question: _Question, code: ErrorCode) -> None:
        now = self._env.now()
        if code in _BUSY and now - question.since < PATIENCE:
            self._env.call_at(now + AGAIN, lambda: self._route(question))
        else:
            question.decided(code)

    def refusal(self, code: ErrorCode, version: int) -> KafkaError:
        """What a client of that version of Produce is told."""
        if code in _BUSY:
            # Not every client tries again after the true error.
            reason = f"Unable to verify the partition has been added to the transaction. Underlying error: {code.name}"
            return KafkaError(ErrorCode.NOT_ENOUGH_REPLICAS, reason)
        if code == ErrorCode.TRANSACTION_ABORTABLE and version < 11:
            return KafkaError(ErrorCode.INVALID_TXN_STATE, "Partition was not added to the transaction")
        return KafkaError(ErrorCode.INVALID_PRODUCER_EPOCH if code == ErrorCode.PRODUCER_FENCED else code)


def _last_marker(replica: PartitionReplica, producer_id: int) -> int:
    known = replica.log.producers.states.get(producer_id)
    return -1 if known is None else known.last_marker_offset

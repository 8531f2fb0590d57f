"""Sends transaction markers to partition leaders. Mirrors Kafka's ``TransactionMarkerChannelManager``.

The coordinator retries until every partition of the transaction has its marker.
"""

from collections.abc import Callable
from logging import getLogger

from quorate.common.environment import Environment
from quorate.servers.kafka.coordinator.broker_client import BrokerClient, RequestBatcher
from quorate.servers.kafka.coordinator.transaction.metadata import TopicPartition
from quorate.servers.kafka.metadata.image import MetadataImage
from quorate.servers.kafka.protocol import Api, ErrorCode, Message
from quorate.servers.kafka.timings import MARKER_BACKOFF

log = getLogger(__name__)

VERSION = 2
"""The version of WriteTxnMarkers to send. It carries the transaction version (KIP-1228)."""
_FENCED = (ErrorCode.INVALID_PRODUCER_EPOCH, ErrorCode.TRANSACTION_COORDINATOR_FENCED)
"""The errors that mean that another coordinator or a later transaction has taken over."""


class PendingCompleteTxn:
    """A transaction whose markers are being written. ``done()`` is called when every partition has its marker."""

    def __init__(
        self,
        producer_id: int,
        epoch: int,
        commit: bool,
        coordinator_epoch: int,
        version: int,
        partitions: frozenset[TopicPartition],
        done: Callable[[], None],
    ) -> None:
        self.producer_id = producer_id
        self.epoch = epoch
        self.commit = commit
        self.coordinator_epoch = coordinator_epoch
        self.version = version
        self.missing = set(partitions)
        self.done = done
        self.finished = False
        """True if nothing more must be sent. The shard sets it when the coordinator moves."""


Task = tuple[PendingCompleteTxn, TopicPartition]


class TransactionMarkerChannel:
    """Routes markers to the partition leaders, in batches, and retries failures."""

    def __init__(self, env: Environment, image: MetadataImage, peers: BrokerClient) -> None:
        self._env = env
        self._image = image
        self._peers = peers
        self._batcher: RequestBatcher[Task] = RequestBatcher(env, self._send_request)

    def send(self, pending: PendingCompleteTxn) -> None:
        """Send the markers. ``pending.done`` may be called within this call."""
        if not pending.missing:
            pending.finished = True
            pending.done()
            return
        self._route([(pending, partition) for partition in sorted(pending.missing)])

    def _route(self, tasks: list[Task]) -> None:
        """Queue each marker for the leader of its partition."""
        retries: list[Task] = []
        for pending, partition in tasks:
            if pending.finished:
                continue
            state = self._image.partition(*partition)
            if state is None:
                self._written(pending, partition)
            elif state.leader < 0:
                retries.append((pending, partition))
            else:
                self._batcher.add(state.leader, (pending, partition))
        self._retry(retries)

    def _retry(self, tasks: list[Task]) -> None:
        if tasks:
            self._env.call_at(self._env.now() + MARKER_BACKOFF, lambda: self._route(tasks))

    def _send_request(self, broker: int, tasks: list[Task], done: Callable[[], None]) -> None:
        grouped: dict[int, tuple[PendingCompleteTxn, dict[str, list[int]]]] = {}
        for pending, (topic, number) in tasks:
            grouped.setdefault(id(pending), (pending, {}))[1].setdefault(topic, []).append(number)
        markers = [
            {
                "producer_id": pending.producer_id,
                "producer_epoch": pending.epoch,
                "transaction_result": pending.commit,
                "topics": [{"name": topic, "partition_indexes": numbers} for topic, numbers in topics.items()],
                "coordinator_epoch": pending.coordinator_epoch,
                "transaction_version": pending.version,
            }
            for pending, topics in grouped.values()
        ]
        transactions = [pending for pending, _ in grouped.values()]

        def on_response(response: Message | None) -> None:
            if response is None:
                self._retry(tasks)
            else:
                self._handle_response(transactions, response)
            done()

        self._peers.send(broker, Api.WRITE_TXN_MARKERS, VERSION, {"markers": markers}, on_response)

    def _handle_response(self, transactions: list[PendingCompleteTxn], response: Message) -> None:
        """Process a response, whose markers are in the order of the request."""
        retries: list[Task] = []
        for pending, row in zip(transactions, response["markers"], strict=True):
            for topic in row["topics"]:
                for partition in topic["partitions"]:
                    topic_partition = (topic["name"], partition["partition_index"])
                    code = partition["error_code"]
                    if code == ErrorCode.NONE:
                        self._written(pending, topic_partition)
                    elif code in _FENCED:
                        log.info(
                            "the transaction marker of producer %d was rejected by %s-%d: %s",
                            pending.producer_id,
                            *topic_partition,
                            ErrorCode(code).name,
                        )
                        pending.finished = True
                    else:
                        retries.append((pending, topic_partition))
        self._retry(retries)

    def _written(self, pending: PendingCompleteTxn, partition: TopicPartition) -> None:
        pending.missing.discard(partition)
        if not pending.missing and not pending.finished:
            pending.finished = True
            pending.done()

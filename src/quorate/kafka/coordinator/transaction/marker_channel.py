"""How the end of a transaction reaches its partitions: the coordinator has each one's leader write a marker, and asks again until all have one."""

from collections.abc import Callable
from logging import getLogger

from quorate.common.environment import MILLISECOND, Environment
from quorate.kafka.coordinator.broker_client import Peers, Turns
from quorate.kafka.coordinator.transaction.metadata import Partition
from quorate.kafka.metadata.image import MetadataImage
from quorate.kafka.protocol import Api, ErrorCode, Message

log = getLogger(__name__)

VERSION = 2
"""Of WriteTxnMarkers: it tells the transaction's version (KIP-1228)."""
AGAIN = 50 * MILLISECOND
"""Until the next attempt for a partition that has no leader, or whose leader cannot write."""
_FENCED = (ErrorCode.INVALID_PRODUCER_EPOCH, ErrorCode.TRANSACTION_COORDINATOR_FENCED)
"""Another coordinator, or a later transaction, has taken over."""


class Ending:
    """The end of one transaction. ``missing``: the partitions without a marker; ``done()`` is called when there are none."""

    __slots__ = ("commit", "coordinator_epoch", "done", "epoch", "missing", "over", "producer_id", "version")

    def __init__(
        self,
        producer_id: int,
        epoch: int,
        commit: bool,
        coordinator_epoch: int,
        version: int,
        partitions: frozenset[Partition],
        done: Callable[[], None],
    ) -> None:
        self.producer_id = producer_id
        self.epoch = epoch
        self.commit = commit
        self.coordinator_epoch = coordinator_epoch
        self.version = version
        self.missing = set(partitions)
        self.done = done
        self.over = False
        """Nothing more is to be sent: set it when the coordinator moves."""


Task = tuple[Ending, Partition]


class Markers:
    def __init__(self, env: Environment, image: MetadataImage, peers: Peers) -> None:
        self._env = env
        self._image = image
        self._peers = peers
        self._turns: Turns[Task] = Turns(self._ask)

    def send(self, ending: Ending) -> None:
        """``done`` may be called at once."""
        if not ending.missing:
            ending.over = True
            ending.done()
            return
        self._route([(ending, partition) for partition in sorted(ending.missing)])

    def _route(self, tasks: list[Task]) -> None:
        """To the leader of each partition."""
        routed: dict[int, list[Task]] = {}
        later: list[Task] = []
        for ending, partition in tasks:
            if ending.over:
                continue
            state = self._image.partition(*partition)
            if state is None:
                self._written(ending, partition)
            elif state.leader < 0:
                later.append((ending, partition))
            else:
                routed.setdefault(state.leader, []).append((ending, partition))
        for broker, some in routed.items():
            self._turns.add(broker, some)
        self._again(later)

    def _again(self, tasks: list[Task]) -> None:
        if tasks:
            self._env.call_at(self._env.now() + AGAIN, lambda: self._route(tasks))

    def _ask(self, broker: int, tasks: list[Task], over: Callable[[], None]) -> None:
        grouped: dict[int, tuple[Ending, dict[str, list[int]]]] = {}
        for ending, (topic, number) in tasks:
            grouped.setdefault(id(ending), (ending, {}))[1].setdefault(topic, []).append(number)
        markers = [
            {
                "producer_id": ending.producer_id,
                "producer_epoch": ending.epoch,
                "transaction_result": ending.commit,
                "topics": [{"name": topic, "partition_indexes": numbers} for topic, numbers in topics.items()],
                "coordinator_epoch": ending.coordinator_epoch,
                "transaction_version": ending.version,
            }
            for ending, topics in grouped.values()
        ]
        endings = [ending for ending, _ in grouped.values()]

        def told(answer: Message | None) -> None:
            if answer is None:
                self._again(tasks)
            else:
                self._take(endings, answer)
            over()

        self._peers.ask(broker, Api.WRITE_TXN_MARKERS, VERSION, {"markers": markers}, told)

    def _take(self, endings: list[Ending], answer: Message) -> None:
        """Markers are answered in the order of the request."""
        later: list[Task] = []
        for ending, row in zip(endings, answer["markers"], strict=True):
            for topic in row["topics"]:
                for partition in topic["partitions"]:
                    place = (topic["name"], partition["partition_index"])
                    code = partition["error_code"]
                    if code == ErrorCode.NONE:
                        self._written(ending, place)
                    elif code in _FENCED:
                        log.info(
                            "the end of a transaction of producer %d was refused by %s-%d: %s",
                            ending.producer_id,
                            *place,
                            ErrorCode(code).name,
                        )
                        ending.over = True
                    else:
                        later.append((ending, place))
        self._again(later)

    def _written(self, ending: Ending, partition: Partition) -> None:
        ending.missing.discard(partition)
        if not ending.missing and not ending.over:
            ending.over = True
            ending.done()

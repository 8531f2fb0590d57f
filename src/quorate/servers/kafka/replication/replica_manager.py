"""All replicas of this broker. Mirrors Kafka's ``ReplicaManager`` and ``AlterPartitionManager``.

The replicas follow the cluster's metadata: logs are created and deleted, and each replica leads or follows as the image
says.
"""

from collections.abc import Callable, Iterable, Sequence
from itertools import islice
from logging import getLogger

from quorate.common.environment import Environment, Timer
from quorate.common.time_units import MILLISECOND
from quorate.servers.kafka.config.topic_configs import TopicSettings
from quorate.servers.kafka.log.directory import LogDirectory
from quorate.servers.kafka.metadata.image import BROKER, TOPIC, MetadataDelta, MetadataImage, TopicImage
from quorate.servers.kafka.metadata.interfaces import MetadataSource
from quorate.servers.kafka.metadata.partition_state import DAMAGED, RECORDS_LOST, PartitionState
from quorate.servers.kafka.metadata.position import pack_position_file
from quorate.servers.kafka.network.counters import BrokerTopicStats
from quorate.servers.kafka.network.purgatory import Purgatory
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message
from quorate.servers.kafka.replication.contract import ProposeIsr
from quorate.servers.kafka.replication.log_dirs import LogDirManager
from quorate.servers.kafka.replication.partition import Partition
from quorate.servers.kafka.replication.replica import PartitionReplica
from quorate.servers.kafka.timings import CONTROLLER_TIMEOUT

log = getLogger(__name__)

_SETTLE_POLL = 50 * MILLISECOND
_PROPOSALS_PER_REQUEST = 500
"""The controller decides a request in one turn of its event loop."""
_UPDATES_PER_TURN = 32
"""The number of partitions to update in one turn of the event loop. That is a few milliseconds of work."""


class ReplicaManager:
    """Keeps the broker's replicas in line with the metadata, and sends their ISR changes to the controller.

    ``settings(topic)`` returns a topic's current configs. ``broker_epoch()`` returns the epoch of this process's
    registration, or -1 before it.

    The fetcher manager sets two callbacks. ``follow`` gets each replica whose role may have changed. ``stored`` gets
    each follower whose file has all the records that it received.
    """

    def __init__(
        self,
        env: Environment,
        broker: int,
        metadata: MetadataSource,
        directories: Sequence[LogDirectory],
        settings: Callable[[str], TopicSettings],
        lag_time: int,
        safeguards: bool = True,
    ) -> None:
        self.env = env
        self.broker = broker
        self.safeguards = safeguards
        """``quorate.safeguards``. Without them, known sequence numbers mark a retry whatever its records are."""
        self.image: MetadataImage = metadata.image
        self.log_dirs = LogDirManager(self, directories, metadata.controllers)
        self.deadlines = Purgatory(env)
        self.broker_epoch: Callable[[], int] = lambda: -1
        self.follow: Callable[[PartitionReplica], None] = lambda replica: None
        self.stored: Callable[[PartitionReplica], None] = lambda replica: None
        self.recovered: Callable[[], None] = lambda: None
        """Called when a replica begins to serve as the leader later than the metadata change that elected it."""
        self.all: dict[tuple[str, int], PartitionReplica] = {}
        self.traffic = BrokerTopicStats()
        self.isr_shrinks = 0
        """The number of ISR shrinks that this broker proposed and the controller applied. Likewise ``isr_expands``."""
        self.isr_expands = 0
        self.isr_failures = 0
        """The number of ISR changes that failed."""
        self._metadata = metadata
        self._controllers = metadata.controllers
        self._settings = settings
        self._lag_time = lag_time
        self._proposals: list[tuple[PartitionReplica, ProposeIsr, int]] = []
        """The proposals for the next AlterPartition, each with the change in the size of the ISR."""
        self._registered = False
        self.opened = False
        """True once this process has looked at all of its partitions, and so knows which records it has lost."""
        self._due: dict[tuple[str, int], None] = {}
        """The partitions that may not match the image yet."""
        self._scheduled = False
        self.stopped = False
        self._detached: dict[tuple[str, int], PartitionReplica] = {}
        """The replicas that are briefly not served during a move. The leader's follower state and proposal survive."""
        self._timer: Timer | None = env.call_at(env.now() + lag_time // 2, self._tick)

    # ---- lookups for handlers

    def get(self, topic: str, partition: int, *, suspended: bool = False) -> PartitionReplica:
        """Return a replica that this broker leads.

        With ``suspended``, also one in the last step of a move, for appends.

        Raises:
            KafkaError: UNKNOWN_TOPIC_OR_PARTITION, NOT_LEADER_OR_FOLLOWER, KAFKA_STORAGE_ERROR.
        """
        replica = self.find(topic, partition)
        if replica is None and suspended:
            replica = self._detached.get((topic, partition))
        if replica is not None and replica.partition.leading:
            return replica
        return self._missing(topic, partition, replica)

    def any(self, topic: str, partition: int) -> PartitionReplica:
        """Return a replica on this broker, leader or follower. Raises KafkaError as ``get`` does."""
        replica = self.find(topic, partition)
        return replica if replica is not None else self._missing(topic, partition, None)

    def find(self, topic: str, partition: int) -> PartitionReplica | None:
        """Return the replica on this broker, or None. A replica with a pending metadata update is updated first."""
        key = (topic, partition)
        if key in self._due:
            self._update(key)
        return self.all.get(key)

    def _missing(self, topic: str, partition: int, replica: PartitionReplica | None) -> PartitionReplica:
        """Raise the KafkaError that explains why the replica is not available."""
        state = self.image.partition(topic, partition)
        if replica is None and state is None:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
        if replica is None and state is not None and self.log_dirs.is_offline(state):
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR)
        raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)

    # ---- metadata changes

    def metadata_changed(self, image: MetadataImage, delta: MetadataDelta) -> None:
        """Update the replicas that the change affects.

        Nothing happens until this process's registration is in the image. Before that, the controller may mistake it
        for the previous process, and assume that it still has all of that one's records.
        """
        self.log_dirs.deleted_topics.update(delta.deleted)
        if self.stopped or not (self._registered or self._is_registered()):
            return
        self._write_position()
        if delta.is_snapshot or not self._registered:
            self._registered = True
            self._replace(image)
            return
        due = self._due
        self.traffic.drop([gone.name for gone in delta.deleted.values() if gone.name not in image.topics])
        for gone in delta.deleted.values():
            due.update(dict.fromkeys((gone.name, number) for number in range(len(gone.partitions))))
        for name, numbers in delta.topics.items():
            due.update(dict.fromkeys((name, number) for number in sorted(numbers)))
        if delta.brokers:
            due.update(dict.fromkeys(key for key, replica in self.all.items() if replica.partition.leading))
        for type_, name in delta.configs:
            if type_ == BROKER:
                due.update(dict.fromkeys(self.all))
            elif type_ == TOPIC and name in image.topics:
                due.update(dict.fromkeys((name, number) for number in range(len(image.topics[name].partitions))))
        self._update_some()

    def _write_position(self) -> None:
        content = pack_position_file(self._metadata.position)
        for directory in self.log_dirs.all:
            directory.write_position(content)

    def _is_registered(self) -> bool:
        own = self.image.brokers.get(self.broker)
        return own is not None and own.epoch == self.broker_epoch()

    def when_settled(self, done: Callable[[], None]) -> None:
        """Call ``done`` when every log belongs to a replica and has the image's settings; never after ``stop``."""
        if self.stopped:
            return
        if self._registered and not self._due and not self._detached:
            done()
        else:
            self.env.call_at(self.env.now() + _SETTLE_POLL, lambda: self.when_settled(done))

    def drop_offline(self) -> None:
        """Stop serving and fetching the replicas in failed log directories. Their files stay."""
        for replica in [each for each in self.all.values() if each.log.volume.error is not None]:
            self._drop(replica, KafkaError(ErrorCode.KAFKA_STORAGE_ERROR))

    def _replace(self, image: MetadataImage) -> None:
        """Check every partition, because the whole image is new."""
        self.traffic.drop([name for name in self.traffic.topics if name not in image.topics])
        for directory in self.log_dirs.all:
            self._due.update(dict.fromkeys((*directory.logs, *directory.missing)))
        for topic in image.topics.values():
            self._due.update(dict.fromkeys((topic.name, number) for number in range(len(topic.partitions))))
        self._update_some()

    def _update_some(self) -> None:
        """Update some partitions to the image. The event loop serves requests and heartbeats before the next ones."""
        due = self._due
        if len(due) > _UPDATES_PER_TURN and not self._scheduled:
            self._scheduled = True
            self.env.call_soon(self._update_more)
        for key in [*islice(due, _UPDATES_PER_TURN)]:
            if key in due:
                self._update(key)
        self.opened = self.opened or not due
        if not due and not self._detached:
            self.log_dirs.deleted_topics.clear()

    def _update_more(self) -> None:
        self._scheduled = False
        if not self.stopped:
            self._update_some()

    def _update(self, key: tuple[str, int]) -> None:
        """Create, update or remove the partition's replica, as the image says."""
        del self._due[key]
        if key in self._detached or key in self.log_dirs.promoting:
            return  # ``attach`` or ``refresh`` will update it.
        topic = self.image.topics.get(key[0])
        if topic is not None and key[1] < len(topic.partitions):
            self._partition_changed(topic, key[1])
        else:
            self._remove(key)

    def _remove(self, key: tuple[str, int]) -> None:
        """Remove this broker's replica of the partition."""
        replica = self.all.get(key)
        if replica is not None:
            self._drop(replica, KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION))
            topic = self.image.topic_ids.get(replica.log.topic_id)
            if self._is_registered() and (topic is None or self.broker not in topic.partitions[key[1]].replicas):
                # The same metadata that assigned the replica to this process has removed it.
                self.log_dirs.delete(replica.log)
        self.log_dirs.discard(key)

    def replace_log(self, replica: PartitionReplica) -> None:
        """Set a follower's rejoined log aside, and let it begin with an empty one."""
        directory = self.log_dirs.of(replica.log)
        if self.stopped or replica.gone or directory is None or directory.offline or not replica.log.rejoined:
            return
        self._drop(replica, KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER))
        directory.set_aside(replica.log, "this broker has rejoined, and copies the leader's log instead")
        self.refresh((replica.log.topic, replica.log.partition))

    def refresh(self, key: tuple[str, int]) -> None:
        """Open the partition's replica, which has another log now."""
        if not self.stopped:
            self._due[key] = None
            self._update_some()
            self.recovered()

    def detach(self, replica: PartitionReplica) -> None:
        """Stop serving the partition until ``attach``, because its log is about to be replaced."""
        self._detached[replica.log.topic, replica.log.partition] = replica
        replica.suspend()
        self._drop(replica, KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER))

    def attach(self, name: str, number: int) -> None:
        """Serve a detached partition again, and resume its held writes if it still leads in the same epoch."""
        old = self._detached.pop((name, number))
        if self.stopped:
            old.resume(None)
            return
        leader_epoch = old.partition.leader_epoch
        state = self.image.partition(name, number)
        if state is None or self.broker not in state.replicas:
            self.log_dirs.discard((name, number))
            old.resume(None)
            return
        topic = self.image.topics[name]
        same_topic = topic.id == old.log.topic_id
        self._partition_changed(topic, number, old.partition if same_topic else None)
        old.successor = self.all.get((name, number)) if same_topic else None
        still_leads = old.partition.leading and old.partition.leader_epoch == leader_epoch
        old.resume(old.successor if still_leads else None)
        self.recovered()

    def _drop(self, replica: PartitionReplica, error: KafkaError) -> None:
        del self.all[replica.log.topic, replica.log.partition]
        replica.gone = True
        replica.abandon(error)
        self.follow(replica)

    def _partition_changed(self, topic: TopicImage, number: int, attached: Partition | None = None) -> None:
        state = topic.partitions[number]
        replica = self.all.get((topic.name, number))
        if self.broker not in state.replicas:
            self._remove((topic.name, number))
            return
        if replica is not None and replica.log.topic_id != topic.id:
            self._remove((topic.name, number))
            replica = None
        if replica is None:
            try:
                replica = self._open(topic, number, attached)
            except KafkaError as error:
                # The directory's failure was already logged, and this line repeats at each change of the partition.
                log.info("cannot open the replica of %s-%d: %s", topic.name, number, error)
                return
        self._apply_state(replica, state)

    def _apply_state(self, replica: PartitionReplica, state: PartitionState) -> None:
        if state is not replica.partition.state and (directory := self.log_dirs.of(replica.log)) is not None:
            directory.sync_position()
        # Settings and state change together: the min.insync.replicas of one image is unsafe with the ISR of another.
        settings = self._settings(replica.log.topic)
        replica.log.settings, replica.partition.settings = settings.log, settings.replication
        replica.state_changed(state)
        self.follow(replica)
        self.log_dirs.placed(replica, state)

    def _open(self, topic: TopicImage, number: int, partition: Partition | None) -> PartitionReplica:
        """Open or create the log, and build its replica. Raises KafkaError if its directory has failed."""
        found = self.log_dirs.open(topic.name, number, topic.id, topic.partitions[number])
        if partition is None:
            partition = Partition(self.broker, self._settings(topic.name).replication, found)
        else:
            partition.moved(found)
        replica = self.all[topic.name, number] = PartitionReplica(self, found, partition)
        return replica

    # ---- AlterPartition

    def propose(self, replica: PartitionReplica, proposal: ProposeIsr) -> None:
        """Queue an ISR change. The changes of one turn of the event loop share their AlterPartition requests."""
        if not self._proposals:
            self.env.call_soon(self._send_alter_partition)
        state = replica.partition.state
        self._proposals.append((replica, proposal, 0 if state is None else len(proposal.isr) - len(state.isr)))

    def _send_alter_partition(self) -> None:
        proposals = self._proposals[:_PROPOSALS_PER_REQUEST]
        del self._proposals[:_PROPOSALS_PER_REQUEST]
        more = bool(self._proposals)
        own_epoch = self.broker_epoch()
        by_topic: dict[bytes, list[Message]] = {}
        for replica, proposal, _ in proposals:
            by_topic.setdefault(replica.log.topic_id, []).append(
                {
                    "partition_index": replica.log.partition,
                    "leader_epoch": proposal.leader_epoch,
                    "new_isr_with_epochs": [
                        {"broker_id": broker, "broker_epoch": own_epoch if broker == self.broker else epoch}
                        for broker, epoch in proposal.isr
                    ],
                    "leader_recovery_state": RECORDS_LOST if proposal.lost else DAMAGED if proposal.damaged else 0,
                    "partition_epoch": proposal.partition_epoch,
                }
            )
        message: Message = {
            "broker_id": self.broker,
            "broker_epoch": own_epoch,
            "topics": [{"topic_id": topic_id, "partitions": rows} for topic_id, rows in by_topic.items()],
        }

        def on_response(response: Message | KafkaError) -> None:
            if more:
                self.env.call_soon(self._send_alter_partition)
            self._on_alter_partition(proposals, response)

        self._controllers.request(Api.ALTER_PARTITION, message, on_response, CONTROLLER_TIMEOUT)

    def _on_alter_partition(
        self, proposals: Iterable[tuple[PartitionReplica, ProposeIsr, int]], response: Message | KafkaError
    ) -> None:
        error = response.code if isinstance(response, KafkaError) else ErrorCode(response["error_code"])
        rows: dict[tuple[bytes, int], Message] = {}
        if not isinstance(response, KafkaError):
            for topic in response["topics"]:
                for row in topic["partitions"]:
                    rows[topic["topic_id"], row["partition_index"]] = row
        now = self.env.now()
        for replica, proposal, growth in proposals:
            outcome = _outcome(rows.get((replica.log.topic_id, replica.log.partition)), error)
            if not isinstance(outcome, PartitionState):
                self.isr_failures += 1
            elif growth > 0:
                self.isr_expands += 1
            elif growth < 0:
                self.isr_shrinks += 1
            replica.partition.on_alter_partition(now, proposal, outcome)
            replica.current().drain()

    def _tick(self) -> None:
        now = self.env.now()
        for replica in list(self.all.values()):
            if replica.partition.leading:
                replica.tick()
        self._timer = self.env.call_at(now + self._lag_time // 2, self._tick)

    def stop(self) -> None:
        """Stop the timers, and fail all waiting requests."""
        self.stopped = True
        if self._timer is not None:
            self._timer.cancel()
        for replica in self.all.values():
            replica.abandon(KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER))
        self.deadlines.close()


def _outcome(row: Message | None, error: ErrorCode) -> PartitionState | ErrorCode:
    if row is None:
        return error or ErrorCode.UNKNOWN_SERVER_ERROR
    if row["error_code"]:
        return ErrorCode(row["error_code"])
    return PartitionState(
        row["leader_id"],
        row["leader_epoch"],
        row["partition_epoch"],
        tuple(row["isr"]),
        (),
        recovering=bool(row["leader_recovery_state"]),
    )

"""The replication of one broker, on virtual disks. The test plays the metadata log, the controller and the leaders."""

from collections.abc import Callable
from typing import Any, NamedTuple, cast

from tests.servers.unit.kafka.client_requests import batch, values
from tests.support.kafka_logs import VirtualTime

from lab.simulation.engine.disk.device import VirtualDisk
from lab.simulation.engine.disk.files import VirtualFiles
from lab.simulation.engine.scheduler import RandomStream, Scheduler
from quorate.common.environment import Connection, Handler
from quorate.common.time_units import MILLISECOND
from quorate.errors import StorageError
from quorate.servers.kafka.config.replication import ReplicationSettings
from quorate.servers.kafka.config.server import Listener, ServerConfig
from quorate.servers.kafka.config.topic_configs import TopicSettings
from quorate.servers.kafka.log.damage import Damage
from quorate.servers.kafka.log.directory import LogDirectory
from quorate.servers.kafka.log.file_names import LOG
from quorate.servers.kafka.log.meta_properties import MetaProperties
from quorate.servers.kafka.log.partition import LogAppendInfo, PartitionLog
from quorate.servers.kafka.log.settings import LogConfig
from quorate.servers.kafka.metadata.image import BrokerRegistration, Endpoint, MetadataDelta, MetadataImage, TopicImage
from quorate.servers.kafka.metadata.interfaces import MetadataSource, ResponseCallback
from quorate.servers.kafka.metadata.partition_state import UNASSIGNED, PartitionState
from quorate.servers.kafka.metadata.position import MetadataPosition
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message
from quorate.servers.kafka.protocol.batches import set_log_fields
from quorate.servers.kafka.protocol.replica_fetch import ReplicaFetch, SentRow, read_request, write_response
from quorate.servers.kafka.replication.replica import PartitionReplica
from quorate.servers.kafka.replication.replica_fetcher import ReplicaFetcherManager
from quorate.servers.kafka.replication.replica_manager import ReplicaManager

LAG_MS = 1000
DIRECTORY_IDS = (b"1" * 16, b"2" * 16)
_BODY_OFFSET = 14 + len("broker-1-fetcher-0") + 1
"""The size of a follower's request up to its body."""


class ControllerRequest(NamedTuple):
    message: Message
    respond: ResponseCallback


class Link:
    """A connection from the broker's fetcher to a leader. ``fetches`` has all requests so far."""

    def __init__(self, env: Network, host: str, handler: Handler) -> None:
        self.host = host
        self.open = True
        self.fetches: list[ReplicaFetch] = []
        self.unanswered: list[int] = []
        self.handler = handler
        self._env = env
        env.call_soon(lambda: handler.connected(cast(Connection, self)))

    def write(self, data: bytes) -> None:
        self.unanswered.append(int.from_bytes(data[8:12]))
        self.fetches.append(read_request(data, _BODY_OFFSET))

    def abort(self) -> None:
        self.open = False
        self._env.call_soon(lambda: self.handler.closed("aborted"))


class Network(VirtualTime):
    def __init__(self, scheduler: Scheduler) -> None:
        super().__init__(scheduler, scheduler.now)
        self.links: list[Link] = []

    def connect(self, host: str, port: int, handler: Handler, timeout: int) -> None:
        self.links.append(Link(self, host, handler))


class Broker:
    """Broker 1 of three. The epoch of each broker is ten times its id. ``configs`` apply to every topic."""

    def __init__(self, directories: int = 1, **configs: Any) -> None:
        self.scheduler = Scheduler()
        self.configs = {name.replace("_", "."): value for name, value in configs.items()}
        self.min_isr = 1
        self.files = [VirtualFiles(RandomStream(number, "files"), "data") for number in range(directories)]
        self.disks = [VirtualDisk(self.scheduler, RandomStream(1, "disk"), each, MILLISECOND) for each in self.files]
        self.image = MetadataImage("cluster")
        self.position = MetadataPosition()
        self.controllers = self
        self.delta = MetadataDelta()
        self._created = 0
        for broker in (1, 2, 3):
            self.register(broker, 10 * broker)
        self.start()

    # ---- the process

    def start(self, publish: bool = True) -> None:
        self.env = Network(self.scheduler)
        self.requests: dict[Api, list[ControllerRequest]] = {Api.ALTER_PARTITION: [], Api.ASSIGN_REPLICAS_TO_DIRS: []}
        self.directories = [self._open(disk, id_) for disk, id_ in zip(self.disks, DIRECTORY_IDS, strict=False)]
        source = cast(MetadataSource, self)
        self.replicas = ReplicaManager(self.env, 1, source, self.directories, self._settings, LAG_MS * MILLISECOND)
        self.replicas.broker_epoch = lambda: 10
        self.recoveries: list[int] = []
        self.replicas.recovered = lambda: self.recoveries.append(self.scheduler.now)
        config = ServerConfig(
            1, listeners=[Listener("PLAINTEXT", "b1", 9092)], voters={9: ("c", 9093)}, log_dirs=["data"]
        )
        self.fetchers = ReplicaFetcherManager(self.env, config, self.replicas)
        if publish:
            self.publish()

    def _open(self, disk: VirtualDisk, directory_id: bytes) -> LogDirectory:
        disk.open(lambda call: call())
        identity = MetaProperties(1, "cluster", directory_id)
        directory = LogDirectory(self.env, disk, identity, lambda topic: LogConfig(self.configs), lambda reason: None)
        results: list[StorageError | None] = []
        directory.open(results.append)
        self.until(lambda: bool(results))
        return directory

    def _settings(self, topic: str) -> TopicSettings:
        return TopicSettings(LogConfig(self.configs), ReplicationSettings(self.min_isr, LAG_MS * MILLISECOND))

    def stop(self) -> None:
        """Shut down cleanly."""
        self.fetchers.stop()
        self.replicas.stop()
        results: list[StorageError | None] = []
        for directory in self.directories:
            directory.close(10, results.append)
        self.until(lambda: len(results) == len(self.directories))
        self.crash()

    def crash(self, power_lost: bool = False) -> None:
        self.env.alive = False
        for disk in self.disks:
            disk.crash(power_lost)

    def fail(self, directory: int) -> None:
        self.directories[directory].fail(StorageError("the disk is gone"))

    # ---- time

    def until(self, condition: Callable[[], object]) -> None:
        end = self.scheduler.now + 5000 * MILLISECOND
        while not condition():
            assert self.scheduler.now < end, "the condition was not met within 5 s"
            assert self.scheduler.step()

    def advance(self, milliseconds: float = 15) -> None:
        """Advance the time. The default is enough for a write, and less than any backoff."""
        done: list[None] = []
        self.scheduler.after(int(milliseconds * MILLISECOND), done.append, None)
        while not done:
            self.scheduler.step()

    # ---- the metadata and the controller

    def register(self, broker: int, epoch: int, fenced: bool = False) -> None:
        listeners = {"PLAINTEXT": Endpoint(f"b{broker}", 9092)}
        self.image.brokers[broker] = BrokerRegistration(broker, epoch, bytes(16), listeners, None, (), {})
        self.image.brokers[broker].fenced = fenced
        self.delta.brokers.add(broker)

    def assign(
        self,
        leader: int = 1,
        epoch: int = 0,
        isr: tuple[int, ...] = (1, 2),
        replicas: tuple[int, ...] = (1, 2, 3),
        *,
        number: int = 0,
        directory: bytes = UNASSIGNED,
        publish: bool = True,
    ) -> None:
        """Create or change a partition of the topic ``t``."""
        if "t" not in self.image.topics:
            self._created += 1
            topic = TopicImage("t", bytes([self._created]) * 16, [])
            self.image.topics["t"] = self.image.topic_ids[topic.id] = topic
        states = self.image.topics["t"].partitions
        version = states[number].partition_epoch + 1 if number < len(states) else 0
        directories = (directory,) * len(replicas)
        states[number : number + 1] = [PartitionState(leader, epoch, version, isr, replicas, directories=directories)]
        self.delta.topics.setdefault("t", set()).add(number)
        if publish:
            self.publish()

    def delete_topic(self, publish: bool = True) -> None:
        topic = self.image.topics.pop("t")
        self.delta.deleted[topic.id] = self.image.topic_ids.pop(topic.id)
        if publish:
            self.publish()

    def publish(self, snapshot: bool = False) -> None:
        delta, self.delta = MetadataDelta() if snapshot else self.delta, MetadataDelta()
        delta.is_snapshot = snapshot
        self.position = self.position._replace(offset=self.position.offset + 1)
        self.replicas.metadata_changed(self.image, delta)

    def request(
        self, api: Api, message: Message, callback: ResponseCallback, timeout: int, client: object = None
    ) -> None:
        self.requests[api].append(ControllerRequest(message, callback))

    # ---- the replicas

    @property
    def replica(self) -> PartitionReplica:
        return self.replicas.any("t", 0)

    @property
    def log(self) -> PartitionLog:
        return self.replica.log

    def append(self, value: str | bytes = "x", acks: int = 1, client: bool = True) -> list[int | str]:
        """Begin a write with a timeout of 300 ms. The list gets its offset, or the name of its error."""
        results: list[int | str] = []

        def done(result: LogAppendInfo | KafkaError) -> None:
            results.append(result.code.name if isinstance(result, KafkaError) else result.first_offset)

        data = batch(value) if isinstance(value, str) else value
        self.replicas.get("t", 0, suspended=True).append(data, acks, 300 * MILLISECOND, done, client=client)
        return results

    def fill(self, *records: str) -> None:
        for value in records:
            self.until(self.append(value).__len__)

    def acknowledge(self, offset: int, follower: int = 2, log_start: int = 0, number: int = 0) -> None:
        """Pass a follower's fetch position to the leader."""
        replica = self.replicas.get("t", number)
        replica.partition.on_fetch(self.env.now(), follower, 10 * follower, offset, -1, -1, log_start)
        replica.drain()

    def damage(self, log: PartitionLog) -> None:
        log.report(Damage(log.segments.all[0].path, 0, 0, 1, "a bit has flipped"))

    def folders(self, directory: int = 0) -> list[str]:
        """Return the partition directories, without the random part of their names."""
        return sorted(name[:3] + name[36:] for name in self.files[directory].list("") if name.startswith("t-"))

    def stored(self, directory: int = 0) -> list[str]:
        """Return the record values in the files of partition 0."""
        names = sorted(name for name in self.files[directory].list("t-0") if name.endswith(LOG))
        return [value for name in names for value in values(self.disks[directory].read(f"t-0/{name}"))]

    # ---- the leaders

    @property
    def link(self) -> Link:
        """The only open connection."""
        (link,) = [each for each in self.env.links if each.open]
        return link

    def respond(self, *rows: SentRow[bytes], error: int = 0, session: int = 1, wait_ms: float = 15) -> None:
        """Respond to the oldest request."""
        topics = {self.image.topics["t"].id: rows}
        self.link.handler.received(b"".join(write_response(self.link.unanswered.pop(0), error, session, topics)))
        if wait_ms:
            self.advance(wait_ms)

    def positions(self) -> dict[int, int]:
        """Return the fetch offsets of the last request, by partition."""
        return {each[0]: each[2] for _, rows in self.link.fetches[-1].topics for each in rows}

    def forgotten(self) -> list[int]:
        return [number for _, number in self.link.fetches[-1].forgotten]


def row(
    records: bytes = b"",
    *,
    number: int = 0,
    error: ErrorCode = ErrorCode.NONE,
    high_watermark: int = 0,
    log_start: int = 0,
    diverging: tuple[int, int] | None = None,
) -> SentRow[bytes]:
    return number, error, high_watermark, log_start, diverging, records


def stored_batch(offset: int, *records: str, epoch: int = 0) -> bytes:
    """Return a batch as a leader has stored it."""
    data = bytearray(batch(*records))
    set_log_fields(data, 0, offset, epoch)
    return bytes(data)

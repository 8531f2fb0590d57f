"""The cluster's metadata as of one index of its log: what every broker acts on.

There is one image in a process. The state machine changes it in place and then tells its listeners what has changed; nobody else changes it.
Between two changes it is whole: what a listener reads agrees with the rest.
"""

from typing import Protocol

from quorate.kafka.metadata.acls import Acl
from quorate.kafka.metadata.partition_state import MIGRATING, UNASSIGNED, PartitionState

TOPIC = 2
BROKER = 4
BROKER_LOGGER = 8
CLIENT_METRICS = 16
GROUP = 32
"""Types of config resources, as in DescribeConfigs."""

NO_LEADER = -1


class Endpoint:
    """Where a broker's listener is reached. ``protocol``: PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL."""

    __slots__ = ("host", "port", "protocol")

    def __init__(self, host: str, port: int, protocol: str = "PLAINTEXT") -> None:
        self.host = host
        self.port = port
        self.protocol = protocol


class BrokerRegistration:
    """A registered broker.

    ``epoch`` is new at every registration; ``incarnation`` (16 bytes) is drawn by the broker's process. ``listeners``: by name, without the
    controllers'. ``directories``: ids (16 bytes) of its log directories that work. A fenced broker leads nothing and is in no ISR; one that is
    shutting down may still lead until its partitions have moved.
    """

    __slots__ = (
        "cordoned",
        "directories",
        "epoch",
        "features",
        "fenced",
        "id",
        "incarnation",
        "listeners",
        "rack",
        "shutting_down",
    )

    def __init__(
        self,
        id: int,
        epoch: int,
        incarnation: bytes,
        listeners: dict[str, Endpoint],
        rack: str | None,
        directories: tuple[bytes, ...],
        features: dict[str, tuple[int, int]],
    ) -> None:
        self.id = id
        self.epoch = epoch
        self.incarnation = incarnation
        self.listeners = listeners
        self.rack = rack
        self.directories = directories
        self.cordoned: tuple[bytes, ...] = ()
        """Of ``directories``, those that get no new replicas."""
        self.features = features
        """The least and greatest level of each feature that it supports."""
        self.fenced = True
        self.shutting_down = False

    def copy(self) -> "BrokerRegistration":
        """For a change: those in an image are never changed."""
        made = BrokerRegistration(
            self.id, self.epoch, self.incarnation, self.listeners, self.rack, self.directories, self.features
        )
        made.cordoned, made.fenced, made.shutting_down = self.cordoned, self.fenced, self.shutting_down
        return made

    @property
    def active(self) -> bool:
        """Whether it may join an ISR and lead."""
        return not self.fenced and not self.shutting_down

    def is_online(self, state: PartitionState) -> bool:
        """False if its replica of the partition is in a log directory that has failed or is gone."""
        directory = state.directory_of(self.id)
        return directory in (MIGRATING, UNASSIGNED) or directory in self.directories


class TopicImage:
    """``id``: 16 bytes, never used again. ``partitions``: by their numbers."""

    __slots__ = ("id", "name", "partitions")

    def __init__(self, name: str, id: bytes, partitions: list[PartitionState]) -> None:
        self.name = name
        self.id = id
        self.partitions = partitions


class MetadataImage:
    __slots__ = (
        "acls",
        "brokers",
        "cluster_id",
        "configs",
        "features",
        "features_epoch",
        "next_producer_id",
        "offset",
        "quotas",
        "scram",
        "topic_ids",
        "topics",
    )

    def __init__(self, cluster_id: str) -> None:
        self.cluster_id = cluster_id
        self.offset = -1
        """Of the last record of the metadata log that this image contains; -1 for none."""
        self.brokers: dict[int, BrokerRegistration] = {}
        """Registered ones, fenced or not."""
        self.topics: dict[str, TopicImage] = {}
        self.topic_ids: dict[bytes, TopicImage] = {}
        self.configs: dict[tuple[int, str], dict[str, str]] = {}
        """What was set dynamically, by type and name of the resource (``TOPIC``, ``BROKER``, …). A broker's name is its number; "" stands for all brokers."""
        self.features: dict[str, int] = {}
        """Finalized levels; a level of 0 is left out."""
        self.features_epoch = 0
        self.next_producer_id = 0
        self.quotas: dict[tuple[tuple[str, str | None], ...], dict[str, float]] = {}
        """Of clients, by entity: sorted pairs of type (``user``, ``client-id``, ``ip``) and name, None for the default."""
        self.scram: dict[tuple[str, int], tuple[bytes, bytes, bytes, int]] = {}
        """By user and mechanism (1: SCRAM-SHA-256, 2: SCRAM-SHA-512): salt, stored key, server key, iterations."""
        self.acls: dict[bytes, Acl] = {}
        """By their ids, which only the metadata log knows."""

    def copy(self) -> "MetadataImage":
        """One that can be changed without this one."""
        made = MetadataImage(self.cluster_id)
        made.offset = self.offset
        made.brokers = dict(self.brokers)
        made.topics = {name: TopicImage(name, topic.id, list(topic.partitions)) for name, topic in self.topics.items()}
        made.topic_ids = {topic.id: topic for topic in made.topics.values()}
        made.configs = dict(self.configs)
        made.features = dict(self.features)
        made.features_epoch = self.features_epoch
        made.next_producer_id = self.next_producer_id
        made.quotas = dict(self.quotas)
        made.scram = dict(self.scram)
        made.acls = dict(self.acls)
        return made

    def replace_with(self, other: "MetadataImage") -> None:
        """Contain what ``other`` does, which is used no more."""
        for name in self.__slots__:
            setattr(self, name, getattr(other, name))

    def partition(self, topic: str, partition: int) -> PartitionState | None:
        found = self.topics.get(topic)
        return found.partitions[partition] if found is not None and 0 <= partition < len(found.partitions) else None

    def config(self, type: int, name: str) -> dict[str, str]:
        """The dynamic settings of one resource; not to be changed."""
        return self.configs.get((type, name), {})

    def broker_epoch(self, broker: int) -> int | None:
        """Of a broker that may be in an ISR; None of any other."""
        found = self.brokers.get(broker)
        return found.epoch if found is not None and found.active else None


class MetadataDelta:
    """What one batch of entries has changed. ``everything``: the image was replaced by a snapshot, and the rest is not filled in."""

    __slots__ = ("acls", "brokers", "configs", "deleted", "features", "is_snapshot", "quotas", "scram", "topics")

    def __init__(self) -> None:
        self.is_snapshot = False
        self.topics: dict[str, set[int]] = {}
        """The partitions that are new or changed, by topic."""
        self.deleted: dict[bytes, TopicImage] = {}
        """Topics that are gone, by id. A topic of the same name may be in ``topics``: it is another one."""
        self.brokers: set[int] = set()
        """Registered, unregistered, fenced or unfenced ones, and those whose addresses changed."""
        self.configs: set[tuple[int, str]] = set()
        self.features = False
        self.quotas = False
        self.acls = False
        self.scram: set[str] = set()
        """Users whose credentials changed."""

    def __bool__(self) -> bool:
        return (
            self.is_snapshot
            or self.features
            or self.quotas
            or self.acls
            or bool(self.topics or self.deleted or self.brokers or self.configs or self.scram)
        )


class MetadataListener(Protocol):
    def metadata_changed(self, image: MetadataImage, delta: MetadataDelta) -> None:
        """Called once for a batch of entries, when all of it is in ``image``."""

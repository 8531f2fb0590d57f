"""The cluster's metadata at one offset of the metadata log (Kafka's ``MetadataImage`` and ``MetadataDelta``).

A process has one image. Only the state machine modifies it, in place, and then notifies the listeners of the changes.
Between two updates the image is consistent.
"""

from typing import Protocol

from quorate.servers.kafka.metadata.acls import AclTable
from quorate.servers.kafka.metadata.partition_state import MIGRATING, UNASSIGNED, PartitionState

TOPIC = 2
BROKER = 4
BROKER_LOGGER = 8
CLIENT_METRICS = 16
GROUP = 32
"""The config resource types of DescribeConfigs."""
QuotaEntity = tuple[tuple[str, str | None], ...]
"""The types and names of the clients that a quota applies to, sorted by type. None is the name in a default quota."""

NO_LEADER = -1


class Endpoint:
    """The address of a broker's listener. ``protocol`` is PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL."""

    def __init__(self, host: str, port: int, protocol: str = "PLAINTEXT") -> None:
        self.host = host
        self.port = port
        self.protocol = protocol


class BrokerRegistration:
    """A registered broker.

    A fenced broker leads no partition and is in no ISR. A broker in controlled shutdown may still lead until its
    partitions have moved. A registration in an image is never modified, only replaced.

    Attributes:
        epoch: The broker epoch, which is new at every registration.
        incarnation: 16 random bytes that the broker's process chooses.
        listeners: The endpoints by listener name, without the controller listeners.
        directories: The ids (16 bytes each) of the broker's online log directories.
    """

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
        """The subset of ``directories`` that gets no new replicas."""
        self.features = features
        """The lowest and highest supported level of each feature."""
        self.fenced = True
        self.shutting_down = False

    @property
    def active(self) -> bool:
        """Whether the broker may join an ISR and become a leader."""
        return not self.fenced and not self.shutting_down

    def is_online(self, state: PartitionState) -> bool:
        """Return False if the broker's replica of the partition is in a failed or missing log directory."""
        directory = state.directory_of(self.id)
        return directory in self.directories or directory in (MIGRATING, UNASSIGNED)


class TopicImage:
    """A topic. ``id`` has 16 bytes and is never reused. ``partitions`` is indexed by partition number."""

    def __init__(self, name: str, id: bytes, partitions: list[PartitionState]) -> None:
        self.name = name
        self.id = id
        self.partitions = partitions


def folded_name(topic: str) -> str:
    """Normalize a topic name. Names with the same result may collide in metrics or a case-insensitive file system."""
    return topic.lower().replace(".", "_")


class MetadataImage:
    """The cluster's metadata."""

    def __init__(self, cluster_id: str) -> None:
        self.cluster_id = cluster_id
        self.offset = -1
        """The offset of the last metadata record that the image contains, or -1."""
        self.brokers: dict[int, BrokerRegistration] = {}
        """All registered brokers, including fenced ones."""
        self.topics: dict[str, TopicImage] = {}
        self.topic_ids: dict[bytes, TopicImage] = {}
        self.similar_names: dict[str, tuple[str, ...]] = {}
        """The topic names by ``folded_name``."""
        self.reassigning: set[tuple[str, int]] = set()
        """The partitions with a reassignment in progress, by topic name and number."""
        self.configs: dict[tuple[int, str], dict[str, str]] = {}
        """The dynamic settings, by resource type (``TOPIC``, ``BROKER``, …) and name.

        A broker's name is its id. The empty name stands for all brokers.
        """
        self.features: dict[str, int] = {}
        """The finalized feature levels. Features at level 0 are omitted."""
        self.features_epoch = 0
        self.kraft_epoch = 0
        """The epoch that Apache Kafka's quorum had reached when the metadata was imported, or 0 without an import."""
        self.kraft_offset = -1
        """The offset of the last imported record, or -1."""
        self.next_producer_id = 0
        self.quotas: dict[QuotaEntity, dict[str, float]] = {}
        """The client quotas by entity.

        An entity is a sorted tuple of pairs of type (``user``, ``client-id``, ``ip``) and name. None is the default
        name.
        """
        self.scram: dict[tuple[str, int], tuple[bytes, bytes, bytes, int]] = {}
        """Salt, stored key, server key and iterations, by user and mechanism (1: SCRAM-SHA-256, 2: SCRAM-SHA-512)."""
        self.acls = AclTable()
        """The ACL entries by id. These ids appear only in the metadata log."""

    def copy(self) -> MetadataImage:
        """Return a copy that can be modified independently."""
        clone = MetadataImage(self.cluster_id)
        clone.offset = self.offset
        clone.brokers = dict(self.brokers)
        clone.topics = {name: TopicImage(name, topic.id, list(topic.partitions)) for name, topic in self.topics.items()}
        clone.topic_ids = {topic.id: topic for topic in clone.topics.values()}
        clone.similar_names = dict(self.similar_names)
        clone.reassigning = set(self.reassigning)
        clone.configs = dict(self.configs)
        clone.features = dict(self.features)
        clone.features_epoch = self.features_epoch
        clone.kraft_epoch, clone.kraft_offset = self.kraft_epoch, self.kraft_offset
        clone.next_producer_id = self.next_producer_id
        clone.quotas = dict(self.quotas)
        clone.scram = dict(self.scram)
        clone.acls = self.acls.copy()
        return clone

    def replace_with(self, other: MetadataImage) -> None:
        """Take over the contents of ``other``, which must not be used afterwards."""
        vars(self).update(vars(other))

    def topic_name(self, topic_id: bytes) -> str | None:
        found = self.topic_ids.get(topic_id)
        return found.name if found is not None else None

    def partition(self, topic: str, partition: int) -> PartitionState | None:
        found = self.topics.get(topic)
        return found.partitions[partition] if found is not None and 0 <= partition < len(found.partitions) else None

    def config(self, type: int, name: str) -> dict[str, str]:
        """Return the dynamic settings of one resource. The caller must not modify them."""
        return self.configs.get((type, name), {})

    def broker_epoch(self, broker: int) -> int | None:
        """Return the epoch of a broker that may be in an ISR, or None for any other broker."""
        found = self.brokers.get(broker)
        return found.epoch if found is not None and found.active else None


class MetadataDelta:
    """The changes made by one batch of log entries.

    If ``is_snapshot`` is set, a snapshot has replaced the image, and the other fields are not filled in.
    """

    def __init__(self) -> None:
        self.is_snapshot = False
        self.topics: dict[str, set[int]] = {}
        """The new and changed partitions, by topic."""
        self.deleted: dict[bytes, TopicImage] = {}
        """The deleted topics, by id. A topic with the same name in ``topics`` is a new topic."""
        self.brokers: set[int] = set()
        """The brokers that were registered, unregistered, fenced or unfenced, or whose addresses changed."""
        self.configs: set[tuple[int, str]] = set()
        self.features = False
        self.quotas = False
        self.acls = False
        self.scram: set[str] = set()
        """The users whose credentials changed."""

    def __bool__(self) -> bool:
        return (
            self.is_snapshot
            or self.features
            or self.quotas
            or self.acls
            or bool(self.topics or self.deleted or self.brokers or self.configs or self.scram)
        )


class MetadataListener(Protocol):
    """A component that is notified of metadata changes (Kafka's ``MetadataPublisher``)."""

    def metadata_changed(self, image: MetadataImage, delta: MetadataDelta) -> None:
        """Handle a batch of entries. This is called once, after the whole batch is applied to ``image``."""

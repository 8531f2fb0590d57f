"""The results of the Kafka client. Times are in milliseconds since the Unix epoch."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

Headers = Sequence[tuple[str, bytes | None]]
"""A record's headers in order. A name may repeat. Bytes of a name that are not UTF-8 are lone surrogates."""


@dataclass(frozen=True)
class Broker:
    """A broker that is registered and not fenced. ``address`` is its advertised ``host:port``."""

    id: int
    address: str
    rack: str | None


@dataclass(frozen=True)
class ClusterInfo:
    """A cluster's id, and its brokers in the order of their ids."""

    id: str | None
    brokers: list[Broker]


@dataclass(frozen=True)
class Partition:
    """A partition.

    Attributes:
        id: The partition's number.
        leader: The id of its leader, or None if it has none.
        replicas: The ids of the brokers that have a replica.
        isr: The ids of the in-sync replicas.
        start_offset: The first offset, or None if the leader did not report it.
        end_offset: The high watermark, which is the offset after the last record that consumers can read, or None if
            the leader did not report it.
    """

    id: int
    leader: int | None
    replicas: list[int]
    isr: list[int]
    start_offset: int | None = None
    end_offset: int | None = None


@dataclass(frozen=True)
class Topic:
    """A topic, with its partitions in order. ``id`` is its UUID as Kafka's tools print it."""

    name: str
    id: str
    internal: bool
    partitions: list[Partition]

    @property
    def replication_factor(self) -> int:
        return len(self.partitions[0].replicas) if self.partitions else 0

    @property
    def records(self) -> int | None:
        """The number of retained offsets, or None if it is unknown.

        With compaction or transactions, the topic has fewer records than offsets.
        """
        total = 0
        for partition in self.partitions:
            if partition.start_offset is None or partition.end_offset is None:
                return None
            total += partition.end_offset - partition.start_offset
        return total


@dataclass(frozen=True)
class TopicSetting:
    """A topic's setting. ``value`` is None if it is secret. ``overridden`` is true if it is set on the topic itself."""

    name: str
    value: str | None
    overridden: bool


@dataclass(frozen=True, slots=True)
class NewRecord:
    """A record to produce. A value of None is a tombstone. The default timestamp is the current time."""

    value: bytes | None
    key: bytes | None = None
    headers: Headers = ()
    partition: int | None = None
    timestamp: int | None = None


@dataclass(frozen=True, slots=True)
class Record:
    """A record in a topic.

    Attributes:
        topic: The topic's name.
        partition: The partition's number.
        offset: The record's offset in that partition.
        timestamp: The record's time, in milliseconds since the Unix epoch.
        key: The key, or None.
        value: The value. None is a tombstone.
        headers: Pairs of a name and a value.
    """

    topic: str
    partition: int
    offset: int
    timestamp: int
    key: bytes | None
    value: bytes | None
    headers: Headers

    @property
    def size(self) -> int:
        """The total length of the key, the value and the headers."""
        headers = sum(len(name) + len(value or b"") for name, value in self.headers)
        return len(self.key or b"") + len(self.value or b"") + headers


@dataclass(frozen=True)
class SearchResult:
    """The result of one step of a search.

    Attributes:
        records: The records that match.
        scanned: The number of records that were examined.
        positions: The next offset of each partition in which the search has advanced.
        remaining: The number of offsets that are left, or 0 if the search has reached the end.
        reached: The time of the next record to examine, or None if none has been fetched.
    """

    records: list[Record]
    scanned: int
    positions: dict[int, int]
    remaining: int
    reached: int | None


@dataclass(frozen=True)
class GroupMember:
    """A member of a group. ``assignment`` has its partitions by topic."""

    id: str
    instance_id: str | None
    client_id: str
    host: str
    assignment: dict[str, list[int]]


@dataclass(frozen=True)
class GroupOffset:
    """A group's position in a partition of a topic in which it has an assignment or a committed offset.

    ``lag`` is the high watermark minus the committed offset. Without a committed offset, all retained records count.
    ``lag`` is None if the leader did not report its offsets.
    """

    topic: str
    partition: int
    committed: int | None
    end_offset: int | None
    lag: int | None
    member_id: str | None


@dataclass(frozen=True)
class Group:
    """A group.

    Attributes:
        type: The group protocol: "classic", "consumer" (KIP-848), "share" or "streams". The members of the last two
            are not listed.
        state: Kafka's name of the state, such as "Stable" or "Empty".
        coordinator: The id of the broker that coordinates it.
    """

    id: str
    type: str
    state: str
    assignor: str
    coordinator: int
    members: list[GroupMember]
    offsets: list[GroupOffset]

    @property
    def lag(self) -> int | None:
        """The total lag of its partitions. None if it has none, or if the lag of one is unknown."""
        lags = [offset.lag for offset in self.offsets]
        return None if not lags or None in lags else sum(lag or 0 for lag in lags)


@dataclass(frozen=True)
class OffsetReset:
    """The change of a group's offset in one partition. ``previous_offset`` is None if it had not committed one."""

    topic: str
    partition: int
    previous_offset: int | None
    new_offset: int


ResetTarget = Literal["earliest", "latest", "offset", "time", "shift"]
"""The ways to choose the new offsets of a group. See ``KafkaClient.reset_offsets``."""

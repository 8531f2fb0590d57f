"""The rules that Quorate's Kafka clients share: request versions, retries, and the partition of a key.

The clients are ``quorate.cluster.inspection.kafka`` and the Kafka participant of ``quorate.transactions``. They also
share ``sasl_client``. Each has its own sockets, because the first runs on an event loop and the second must also work
without one.
"""

import struct
from typing import Final

from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message

RETRIABLE: Final = frozenset(
    {
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.LEADER_NOT_AVAILABLE,
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.REQUEST_TIMED_OUT,
        ErrorCode.BROKER_NOT_AVAILABLE,
        ErrorCode.REPLICA_NOT_AVAILABLE,
        ErrorCode.NETWORK_EXCEPTION,
        ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
        ErrorCode.COORDINATOR_NOT_AVAILABLE,
        ErrorCode.NOT_COORDINATOR,
        ErrorCode.NOT_ENOUGH_REPLICAS,
        ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND,
        ErrorCode.NOT_CONTROLLER,
        ErrorCode.CONCURRENT_TRANSACTIONS,
        ErrorCode.KAFKA_STORAGE_ERROR,
        ErrorCode.LISTENER_NOT_FOUND,
        ErrorCode.FENCED_LEADER_EPOCH,
        ErrorCode.UNKNOWN_LEADER_EPOCH,
        ErrorCode.OFFSET_NOT_AVAILABLE,
        ErrorCode.THROTTLING_QUOTA_EXCEEDED,
        ErrorCode.UNKNOWN_TOPIC_ID,
    }
)
"""The errors after which a client sends the request again, with fresh metadata."""
_BACKOFF: Final = 2 * MILLISECOND
_BACKOFF_MAX: Final = 250 * MILLISECOND

BrokerVersions = dict[int, tuple[int, int]]
"""The oldest and newest version that a broker supports, by API key."""


def next_backoff(previous: float) -> float:
    """Return the seconds to wait before a retry. ``previous`` is the previous delay, or 0 before the first retry."""
    return min(previous * 2, _BACKOFF_MAX / SECOND) or _BACKOFF / SECOND


def broker_versions(response: Message) -> BrokerVersions:
    """Return the versions in a response to ApiVersions. Every broker understands version 0 of that request."""
    return {row["api_key"]: (row["min_version"], row["max_version"]) for row in response["api_keys"]}


def choose_version(versions: BrokerVersions, api: Api, oldest: int, newest: int) -> int:
    """Return the newest version of a request that both sides support.

    Args:
        versions: The broker's versions.
        api: The request.
        oldest: The oldest version that the client can send.
        newest: The newest version that the client can send.

    Raises:
        KafkaError: They have no version in common.
    """
    broker_oldest, broker_newest = versions.get(api, (0, -1))
    if broker_newest < oldest or broker_oldest > newest:
        supported = f"versions {broker_oldest} to {broker_newest}" if broker_newest >= 0 else "no version"
        expected = f"version {newest}" if oldest == newest else f"one of {oldest} to {newest}"
        message = f"the broker supports {supported} of {api.name}, expected {expected}"
        raise KafkaError(ErrorCode.UNSUPPORTED_VERSION, message)
    return min(newest, broker_newest)


def partition_for(key: bytes, partitions: int) -> int:
    """Return a key's partition, as Kafka's Java producer chooses it: 32-bit MurmurHash2 without its sign bit."""
    factor, mask = 0x5BD1E995, 0xFFFFFFFF
    whole = len(key) & ~3
    state = 0x9747B28C ^ len(key)
    for (word,) in struct.iter_unpack("<I", key[:whole]):
        word = word * factor & mask
        state = (state * factor ^ (word ^ word >> 24) * factor) & mask
    if whole < len(key):
        state = (state ^ int.from_bytes(key[whole:], "little")) * factor & mask
    state = (state ^ state >> 13) * factor & mask
    return ((state ^ state >> 15) & 0x7FFFFFFF) % partitions

"""The records of offsets and classic groups in ``__consumer_offsets``, in Kafka's format.

Every key and value begins with its version as an int16, and a key's version is the record type. A record without a
value is a tombstone. Offsets are written with every commit, so their records have a hand-written codec
(``OffsetCommitKey`` 1, ``OffsetCommitValue`` 4). Group records use the schemas of ``protocol``. Other record types
belong to other kinds of groups, and are not handled here.
"""

from struct import Struct

from quorate.errors import RemoteProtocolError
from quorate.servers.kafka.coordinator.group.offsets import CommittedOffset, Key
from quorate.servers.kafka.protocol import Message, pack, unpack
from quorate.servers.kafka.protocol.varints import pack_uvarint, read_uvarint

OFFSETS = (0, 1)
"""The key versions of an offset. ``GROUP`` is the key version of a classic group."""
GROUP = 2

_SHORT = Struct(">h")
_SHORTS = Struct(">hh")
_PARTITION = Struct(">i")
_VERSION = 4
"""The version of ``OffsetCommitValue`` that Kafka 4.4 writes."""
_VALUE = Struct(">hqi")
_TAIL = Struct(">qBBB16s")
"""The commit timestamp, and one tagged field (tag 0, 16 bytes) with the topic id."""
_UNTAGGED = Struct(">qB")


def offset_key(key: Key) -> bytes:
    group, topic, partition = key
    first, second = group.encode(), topic.encode()
    return b"".join(
        (
            _SHORTS.pack(1, len(first)),
            first,
            _SHORT.pack(len(second)),
            second,
            _PARTITION.pack(partition),
        )
    )


def offset_value(offset: CommittedOffset) -> bytes:
    if offset.expiry_time >= 0:
        return pack(
            "OffsetCommitValue",
            1,
            {
                "offset": offset.offset,
                "metadata": offset.metadata,
                "commit_timestamp": offset.commit_time,
                "expire_timestamp": offset.expiry_time,
            },
        )
    metadata = offset.metadata.encode()
    return b"".join(
        (
            _VALUE.pack(_VERSION, offset.offset, offset.leader_epoch),
            pack_uvarint(len(metadata) + 1),
            metadata,
            _TAIL.pack(offset.commit_time, 1, 0, 16, offset.topic_id)
            if offset.topic_id
            else _UNTAGGED.pack(offset.commit_time, 0),
        )
    )


def group_key(group: str) -> bytes:
    name = group.encode()
    return _SHORTS.pack(GROUP, len(name)) + name


def group_value(value: Message) -> bytes:
    return pack("GroupMetadataValue", 3, value)


def key_version(key: bytes) -> int:
    """Return the version that a key or value begins with. Raises RemoteProtocolError if it is too short."""
    if len(key) < _SHORT.size:
        raise RemoteProtocolError(f"record's key too short: {len(key)} bytes, need {_SHORT.size}")
    version: int = _SHORT.unpack_from(key)[0]
    return version


def read_group_key(key: bytes) -> str:
    """Return the group id in a group's key. Raises RemoteProtocolError if it is malformed."""
    return _text(key, _SHORT.size)[0]


def read_offset_key(key: bytes) -> Key:
    """Decode an ``OffsetCommitKey``. Raises RemoteProtocolError if it is malformed."""
    group, at = _text(key, _SHORT.size)
    topic, at = _text(key, at)
    if at + _PARTITION.size > len(key):
        raise RemoteProtocolError(f"offset commit key is truncated at byte {len(key)}, in the partition field")
    return group, topic, _PARTITION.unpack_from(key, at)[0]


def read_offset_value(value: bytes) -> CommittedOffset:
    """Decode an ``OffsetCommitValue``. Raises RemoteProtocolError if it is malformed."""
    if key_version(value) == _VERSION and len(value) >= _VALUE.size + _TAIL.size:
        _, offset, leader_epoch = _VALUE.unpack_from(value)
        size, at = read_uvarint(value, _VALUE.size)
        end = at + size - 1
        if size and end + _TAIL.size == len(value):
            commit_time, count, tag, length, topic_id = _TAIL.unpack_from(value, end)
            if (count, tag, length) == (1, 0, 16):
                metadata = str(value[at:end], "utf-8", "replace")
                return CommittedOffset(offset, leader_epoch, metadata, commit_time, topic_id=topic_id)
    fields = unpack(("OffsetCommitValue",), value)[2]
    topic_id = fields["topic_id"]
    return CommittedOffset(
        fields["offset"],
        fields["leader_epoch"],
        fields["metadata"],
        fields["commit_timestamp"],
        fields["expire_timestamp"],
        topic_id if any(topic_id) else b"",
    )


def _text(data: bytes, at: int) -> tuple[str, int]:
    start = at + _SHORT.size
    if start > len(data):
        raise RemoteProtocolError(f"record's key ends at byte {len(data)}, need {start}")
    end = start + _SHORT.unpack_from(data, at)[0]
    if not start <= end <= len(data):
        raise RemoteProtocolError(f"string at byte {at} of a record's key ends at byte {end} of {len(data)}")
    try:
        return str(data[start:end], "utf-8"), end
    except UnicodeDecodeError:
        raise RemoteProtocolError(f"string at byte {at} of a record's key is not UTF-8") from None

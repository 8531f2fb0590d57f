"""Topics in Fetch requests and responses: names, or from version 13 ids (16 bytes)."""

from collections.abc import Sequence
from itertools import groupby

from quorate.errors import RemoteProtocolError
from quorate.kafka.protocol.varints import STRING_MAX, check_limit, pack_compact, read_uvarint

BY_ID = 13


def by_topic(topics: Sequence[str | bytes]) -> list[tuple[str | bytes, int]]:
    """Return each run of equal topics with its length."""
    if len(topics) == 1:
        return [(topics[0], 1)]
    return [(topic, len(list(group))) for topic, group in groupby(topics)]


def pack_topic(topic: str | bytes) -> bytes:
    return topic if isinstance(topic, bytes) else pack_compact(topic)


def read_topic(version: int, data: bytes, at: int) -> tuple[str | bytes, int]:
    return (data[at : at + 16], at + 16) if version >= BY_ID else read_string(data, at)


def read_string(data: bytes, at: int) -> tuple[str, int]:
    size, at = read_uvarint(data, at)
    if not size:
        raise RemoteProtocolError("Fetch has a null name, expected a string")
    check_limit(STRING_MAX, size - 1, "bytes in a name of Fetch")
    end = at + size - 1
    return data[at:end].decode(), end

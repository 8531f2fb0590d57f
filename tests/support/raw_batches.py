"""Record batches assembled from raw fields, so that any field can be wrong under a valid checksum."""

import struct

from crc32c import crc32c

from quorate.servers.kafka.protocol.compression import compress
from quorate.servers.kafka.protocol.varints import pack_varint


def record(delta: int, time: int = 0, key: bytes = b"\2k", value: bytes = b"\2v", headers: bytes = b"\0") -> bytes:
    """Return one record. ``delta`` and ``time`` are relative to the batch, and the other fields are already encoded."""
    body = b"\0" + pack_varint(time) + pack_varint(delta) + key + value + headers
    return pack_varint(len(body)) + body


def framed(records: bytes, count: int, time: int, codec: int = 0, max_timestamp: int | None = None) -> bytearray:
    """Return a batch whose header claims ``count`` records and has the base timestamp ``time``."""
    newest = time if max_timestamp is None else max_timestamp
    checked = struct.pack(">hiqqqhii", codec, count - 1, time, newest, -1, -1, -1, count) + compress(codec, records)
    return bytearray(struct.pack(">qiibI", 0, len(checked) + 9, -1, 2, crc32c(checked)) + checked)


LENGTHS = {
    "a record that claims too few bytes": (b"\x0e" + record(0)[1:], 1),
    "a record that claims too many bytes": (b"\x12" + record(0)[1:] + record(1), 2),
}
MALFORMED = {
    **LENGTHS,
    "fewer records than the header says": (record(0), 2),
    "more records than the header says": (record(0) + record(1), 1),
    "a byte after the last record": (record(0) + b"\0", 1),
    "a record that is cut short": (record(0)[:-2], 1),
    "a key beyond the record": (record(0, key=b"\x40k"), 1),
    "a value beyond the record": (record(0, value=b"\xc0\x01v"), 1),
    "a negative number of headers": (record(0, headers=b"\1"), 1),
    "a missing header": (record(0, headers=b"\4\2a\2b"), 1),
    "a header without a name": (record(0, headers=b"\2\1\2b"), 1),
    "a key length of more than 32 bits": (record(0, key=pack_varint(-(1 << 40))), 1),
    "an endless varint": (record(0, key=b"\xff" * 12), 1),
}
"""The records of invalid batches, and the number of records that their headers claim."""

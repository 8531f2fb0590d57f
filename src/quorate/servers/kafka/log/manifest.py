"""The manifest of a partition's directory: a checksummed record of what the other files must contain.

Kafka's formats cannot show that a segment is missing, shortened or replaced by an old copy, and its indexes and
checkpoints have no checksums. The manifest adds the facts that reveal such damage, and it moves with the directory.

The file has a line with the CRC-32C of the rest (eight hex digits), and a line of JSON: ``version`` and the fields of
``Manifest``. It is empty until the recovery point moves. Its values take precedence over the checkpoints. Its version
also covers Quorate's other files in the directory.

``quorate-epoch.deleted`` has ``i32`` the last batch's leader epoch, ``i64`` that epoch's start, ``i64`` the end of the
last gap between offsets, and ``u32 CRC-32C``. It is written before a batch that changes these values.
"""

import json
from struct import Struct
from typing import Final, NamedTuple

from quorate import formats
from quorate.servers.kafka.log.file_names import MANIFEST
from quorate.servers.kafka.log.segment import LogSegment
from quorate.servers.kafka.protocol.checksum import crc32c

_VERSION: Final = 0
_EVIDENCE: Final = Struct(">iqq")


class SegmentSummary(NamedTuple):
    """The summary of one segment. ``size`` is in bytes, ``end`` is its end offset, and ``max_time`` is in ms."""

    base: int
    size: int
    end: int
    max_time: int
    max_time_offset: int
    index_entries: int
    time_entries: int
    aborted_crc: int


class Manifest(NamedTuple):
    """The content of the manifest. The field names are JSON keys. An empty file means the defaults: a new log."""

    start_offset: int = 0
    recovery_point: int = 0
    """The log is synced before this offset, which starts a segment or is the end of ``synced_prefix``."""
    cleaned_offset: int = -1
    """The log is compacted up to this offset, or -1 if it was never compacted."""
    written_from: int = 0
    """Quorate wrote the log from this offset on, so each segment from there ends where the next one starts."""
    expected_end: int = -1
    """If not -1, records were lost from the end of the log, which reached at least this offset."""
    unresolved: tuple[int, int] = (0, 0)
    """The offset range in which the outcome of transactions is unknown, because their markers may be lost."""
    epochs: tuple[tuple[int, int], ...] = ()
    """The leader epochs, each with its start offset."""
    segments: tuple[SegmentSummary, ...] = ()
    epochs_from: int = 0
    """Leader epochs are not verified before this offset. Up to it, they may decrease from one batch to the next."""
    rewriting: bool = False
    """Whether compaction or salvage may have replaced segments, so that their sizes differ from ``segments``."""
    lacks_records: bool = False
    """See ``LogHealth.lacks_records``."""

    @property
    def synced_prefix(self) -> SegmentSummary | None:
        """The part of the last listed segment that is before the recovery point, or None if there is none."""
        last = self.segments[-1] if self.segments else None
        return last if last is not None and last.base < self.recovery_point == last.end else None


def summarize(segment: LogSegment) -> SegmentSummary:
    return SegmentSummary(
        segment.base_offset,
        segment.size,
        segment.end,
        *segment.highest_time(),
        segment.saved_entries,
        segment.saved_times,
        segment.aborted_crc,
    )


def pack_manifest(manifest: Manifest) -> bytes:
    body = json.dumps({"version": _VERSION, **manifest._asdict()}, separators=(",", ":")).encode() + b"\n"
    return b"%08x\n%s" % (crc32c(body), body)


def pack_evidence(written_epoch: int, epoch_start: int, gaps_end: int) -> bytes:
    """Return the content of the file ``WRITTEN_EPOCH``."""
    body = _EVIDENCE.pack(written_epoch, epoch_start, gaps_end)
    return body + crc32c(body).to_bytes(4)


def unpack_evidence(content: bytes) -> tuple[int, int, int] | None:
    """Decode the file ``WRITTEN_EPOCH``, or return None if it is damaged."""
    body, crc = content[:-4], content[-4:]
    return _EVIDENCE.unpack(body) if len(body) == _EVIDENCE.size and crc == crc32c(body).to_bytes(4) else None


def unpack_manifest(content: bytes, path: str = MANIFEST) -> Manifest | None:
    """Decode a manifest, or return None if it is damaged. Raises NewerFormatError, which names ``path``."""
    if not content:
        return Manifest()
    crc, _, body = content.partition(b"\n")
    if not body or crc != b"%08x" % crc32c(body):
        return None
    fields = json.loads(body)
    formats.check_version(path, fields.pop("version"), _VERSION)
    fields["unresolved"] = tuple(fields["unresolved"])
    fields["epochs"] = tuple(map(tuple, fields["epochs"]))
    fields["segments"] = tuple(SegmentSummary(*row) for row in fields["segments"])
    return Manifest(**fields)

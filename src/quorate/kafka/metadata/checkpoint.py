"""An image as a snapshot file of Apache Kafka's ``__cluster_metadata``, from which its controllers go on.

The file's name is its id: the offset behind the last record that it stands for, and the leader epoch of that record. Its content is record batches: a control record that begins it, the image's records, and a control record that ends it.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice

from quorate.consensus.paxos.messages import proposer_of, round_of
from quorate.kafka.metadata.image import MetadataImage
from quorate.kafka.metadata.records import VERSIONS
from quorate.kafka.metadata.snapshot import records_of
from quorate.kafka.protocol.batches import CONTROL, Record, build
from quorate.kafka.protocol.messages import pack, pack_metadata

_HEADER, _FOOTER = 3, 4
"""Types of control records."""
_BATCH_RECORDS = 500
"""Records in one batch."""
_RANKS = 16


def name_of(end: int, epoch: int) -> str:
    return f"{end:020d}-{epoch:010d}.checkpoint"


def epoch_of(ballot: int, sids: Sequence[int]) -> int:
    """The leader epoch that stands for a ballot. The snapshot with the greatest epoch, and then the greatest offset, is of the log that ours would have adopted."""
    leader = proposer_of(ballot)
    rank = sids.index(leader) if leader in sids else _RANKS - 1
    return round_of(ballot) * _RANKS + min(rank, _RANKS - 1)


def checkpoint(image: MetadataImage, epoch: int, now_ms: int) -> Iterator[bytes]:
    offset = 0

    def packed(records: Iterable[tuple[bytes | None, bytes]], attributes: int = 0) -> bytes:
        nonlocal offset
        found = [Record(key, value, now_ms) for key, value in records]
        batch = build(found, base_offset=offset, leader_epoch=epoch, attributes=attributes)
        offset += len(found)
        return batch

    def control(kind: int, name: str, **fields: int) -> bytes:
        # these values have no version before them
        value = pack(name, 0, {"version": 0, **fields})[2:]
        return packed([(bytes(2) + kind.to_bytes(2), value)], CONTROL)

    yield control(_HEADER, "SnapshotHeaderRecord", last_contained_log_timestamp=now_ms)
    left = records_of(image)
    while group := [*islice(left, _BATCH_RECORDS)]:
        yield packed((None, pack_metadata(name, VERSIONS.get(name, 0), message)) for name, message in group)
    yield control(_FOOTER, "SnapshotFooterRecord")

"""The export of an image as a snapshot file of ``__cluster_metadata``, from which Apache Kafka's controllers can start.

The file name is the snapshot id: the offset after the last record that it covers, and that record's leader epoch. The
file holds record batches: a header control record, the image's records, and a footer control record.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import NamedTuple

from quorate.servers.consensus.paxos.messages import proposer_of, round_of
from quorate.servers.kafka.metadata.image import MetadataImage
from quorate.servers.kafka.metadata.records import VERSIONS
from quorate.servers.kafka.metadata.snapshot import records_of
from quorate.servers.kafka.protocol.batches import CONTROL, Record, build
from quorate.servers.kafka.protocol.messages import pack, pack_metadata

_HEADER, _FOOTER, _KRAFT_VERSION, _VOTERS = 3, 4, 5, 6
"""The types of the control records."""
_BATCH_RECORDS = 500
"""The maximum number of records in a batch."""
_RANKS = 16


class Voter(NamedTuple):
    """A controller of a dynamic quorum (KIP-853): its address, and the id of its metadata directory."""

    host: str
    port: int
    directory_id: bytes


def name_of(end: int, epoch: int) -> str:
    """Return the name of the snapshot file with this end offset and leader epoch."""
    return f"{end:020d}-{epoch:010d}.checkpoint"


BOOTSTRAP = name_of(0, 0)
"""The snapshot that formatting writes."""


def epoch_of(ballot: int, sids: Sequence[int]) -> int:
    """Return the leader epoch that represents a Paxos ballot.

    Kafka picks the snapshot with the highest epoch, and then the highest offset. With this mapping, that snapshot comes
    from the log that Quorate's controllers would have adopted.
    """
    leader = proposer_of(ballot)
    rank = sids.index(leader) if leader in sids else _RANKS - 1
    return round_of(ballot) * _RANKS + min(rank, _RANKS - 1)


def checkpoint(
    image: MetadataImage, epoch: int, now_ms: int, voters: Mapping[int, Voter] | None = None, listener: str = ""
) -> Iterator[bytes]:
    """Yield the record batches of the snapshot file. A dynamic quorum has ``voters``, which serve on ``listener``."""
    offset = 0

    def packed(records: Iterable[tuple[bytes | None, bytes]], attributes: int = 0) -> bytes:
        nonlocal offset
        found = [Record(key, value, now_ms) for key, value in records]
        batch = build(found, base_offset=offset, leader_epoch=epoch, attributes=attributes)
        offset += len(found)
        return batch

    def control(kind: int, name: str, **fields: object) -> tuple[bytes, bytes]:
        # These values have no version prefix.
        return bytes(2) + kind.to_bytes(2), pack(name, 0, {"version": 0, **fields})[2:]

    first = [control(_HEADER, "SnapshotHeaderRecord", last_contained_log_timestamp=now_ms)]
    if voters:
        rows = [
            {
                "voter_id": node,
                "voter_directory_id": voter.directory_id,
                "endpoints": [{"name": listener, "host": voter.host, "port": voter.port}],
                "kraft_version_feature": {"min_supported_version": 0, "max_supported_version": 1},
            }
            for node, voter in voters.items()
        ]
        first += [
            control(_KRAFT_VERSION, "KRaftVersionRecord", kraft_version=1),
            control(_VOTERS, "VotersRecord", voters=rows),
        ]
    yield packed(first, CONTROL)
    left = records_of(image)
    while group := [*islice(left, _BATCH_RECORDS)]:
        yield packed((None, pack_metadata(name, VERSIONS.get(name, 0), message)) for name, message in group)
    yield packed([control(_FOOTER, "SnapshotFooterRecord")], CONTROL)

"""Finding batches in the files of a log that runs.

What is recent is found at once (``segment``). For older batches the index tells where to begin, and the headers in the file tell the rest; the disk is read beside other work.
"""

from array import array
from collections.abc import Callable, Generator
from typing import Any, Final

from quorate.errors import StorageError
from quorate.kafka.log.files import LogFiles
from quorate.kafka.log.names import INDEX, path_of
from quorate.kafka.log.segment import INDEX_ENTRY, Segment, boundary, nearest, unpack_index
from quorate.kafka.log.volume import Result, Step, Steps
from quorate.kafka.protocol import ErrorCode, KafkaError
from quorate.kafka.protocol.batches import HEADER, HEADER_SIZE, LENGTH_END
from quorate.storage.disk import File, ReadDone

_CHUNK: Final = 8192
"""Bytes read to look for a batch. An index entry is hardly ever more than half of it away."""
_EMPTY: Final = array("i")


class Slice:
    """Whole batches as they are in ``file``, ``length`` bytes from ``position``. ``length`` 0: there are none, and ``file`` is not to be used."""

    __slots__ = ("file", "length", "position")

    def __init__(self, file: File, position: int, length: int) -> None:
        self.file = file
        self.position = position
        self.length = length


class _NoFile:
    def read(self, offset: int, length: int, done: ReadDone) -> None:
        raise AssertionError("nothing is to be read of an empty slice")

    def peek(self, offset: int, length: int) -> None:
        return None


NOTHING: Final = Slice(_NoFile(), 0, 0)


def steady(log: LogFiles, look: Callable[[], Generator[Step, Any, Result]]) -> Generator[Step, Any, Result]:
    """Look for something in the files, until no segment was cut, compacted or deleted meanwhile. Raises KafkaError."""
    while not log.gone:
        if log.changing:
            yield log.volume.submit()  # comes back when what was submitted before is done
            continue
        cuts = log.cuts
        try:
            found = yield from look()
        except (StorageError, KafkaError) as error:
            if cuts != log.cuts or log.gone:
                continue
            if isinstance(error, KafkaError):
                raise
            log.volume.fail(error)
            raise log.volume.failure() from None
        if cuts == log.cuts:
            return found
    raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)


def find(
    log: LogFiles,
    offset: int,
    max_bytes: int,
    below: int,
    done: Callable[[Slice | KafkaError], None],
    at_least_one: bool,
) -> Steps:
    """As PartitionLog.read, for batches that are not recent."""
    found: Slice | KafkaError
    try:
        found = yield from steady(log, lambda: _find(log, offset, max_bytes, below, at_least_one))
    except KafkaError as error:
        found = error
    done(found)


def _find(log: LogFiles, offset: int, max_bytes: int, below: int, at_least_one: bool) -> Generator[Step, Any, Slice]:
    if offset < log.segments[0].base:
        raise KafkaError(ErrorCode.OFFSET_OUT_OF_RANGE)
    below = min(below, log.written_offset)
    for number in range(log.segment_of(offset), len(log.segments)):
        segment = log.segments[number]
        following = log.segments[number + 1].base if number + 1 < len(log.segments) else log.end_offset
        if segment.base >= below:
            break
        stop = segment.size  # of what is written: the log may grow while we look
        position, end = yield from locate(log, segment, offset)
        if position == end:
            continue  # compaction has left nothing between the offset and the next segment
        if below < following:
            stop, _ = yield from locate(log, segment, below)
        limit = position + max_bytes
        if stop > limit:
            stop = _last_end(log, segment, limit, position)
            if stop == position and (end <= limit or at_least_one):
                stop = end
        if stop <= position:
            break
        return Slice(log.volume.disk.file(segment.path), position, stop - position)
    return NOTHING


def locate(log: LogFiles, segment: Segment, offset: int) -> Generator[Step, Any, tuple[int, int]]:
    """(position of the batch that has ``offset``, or of the next one, and where that ends); twice the end of what is written if there is none in this segment."""
    if offset >= segment.recent_from:
        position = segment.find(offset)
        return position, segment.find_end(position)
    offsets, positions = yield from _index(log, segment, offset - segment.base)
    position = nearest(offsets, positions, offset - segment.base)
    while position < segment.size:
        data = yield log.volume.read(segment.path, position, _CHUNK)
        if len(data) < HEADER_SIZE:
            break  # it was cut, or this is the end of what is written
        at = 0
        while at + HEADER_SIZE <= len(data):
            header = HEADER.unpack_from(data, at)
            size = header[1] + LENGTH_END
            if size < HEADER_SIZE:
                return position + at, position + at  # another file has this name now
            if header[0] + header[6] >= offset:
                return position + at, position + at + size
            at += size
        position += at
    return position, position


def _index(log: LogFiles, segment: Segment, relative: int) -> Generator[Step, Any, tuple["array[int]", "array[int]"]]:
    """Offsets and positions of index entries, of which one is near the offset."""
    if not segment.saved or segment.unsettled or (segment.offsets and segment.offsets[0] < relative):
        return segment.offsets, segment.spots
    volume = log.volume
    found = volume.indexes.get(segment)
    if found is not None and (len(found[0]) >= segment.saved or found[0][-1] >= relative):
        volume.indexes.move_to_end(segment)
        return found
    path = path_of(segment.folder, segment.base, INDEX)
    if not volume.disk.exists(path):
        return _EMPTY, _EMPTY  # its first entries are still to be carried out
    content = yield volume.read(path, 0, segment.saved * INDEX_ENTRY.size)
    found = unpack_index(content)
    if found[0]:
        volume.keep(segment, *found)
    return found


def _last_end(log: LogFiles, segment: Segment, limit: int, above: int) -> int:
    """The last known end of a batch up to ``limit``; ``above`` if none is known beyond that."""
    known = [segment.positions, segment.spots]
    if segment in log.volume.indexes:
        known.append(log.volume.indexes[segment][1])
    for positions in known:
        if positions and positions[0] <= limit:
            return boundary(positions, limit, above)
    return above

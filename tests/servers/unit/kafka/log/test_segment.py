"""Tests for the in-memory state and the index entries of one segment."""

from quorate.common.disk import Write
from quorate.servers.kafka.log.file_names import INDEX, TIME_INDEX
from quorate.servers.kafka.log.segment import INDEX_ENTRY, TIME_ENTRY, LogSegment


def segment_of(*times: int) -> LogSegment:
    """Return a segment at offset 100 with batches of two offsets and ten bytes. Every second one is indexed."""
    segment = LogSegment("t-0", 100, 15)
    for number, time in enumerate(times):
        segment.add(101 + 2 * number, 10, time)
    return segment


def test_indexed_batches_are_no_longer_recent() -> None:
    segment = segment_of(5, 9, 7, 9)
    assert segment.highest_time() == (9, 103)
    segment.index_oldest(2)
    assert ([*segment.last_offsets], [*segment.positions], [*segment.times]) == ([105, 107], [20, 30], [7, 9])
    assert (segment.recent_from, segment.end, segment.batch_count, segment.highest_time()) == (104, 108, 4, (9, 103))
    assert [segment.find(offset) for offset in (104, 106, 108)] == [20, 30, 40]
    assert [segment.end_before(position) for position in (20, 30, 40)] == [104, 106, 108]


def test_indexes_have_kafkas_entries_however_they_are_saved() -> None:
    segment, files = segment_of(5, 9, 7, 9, 8, 3, 11, 12), {INDEX: b"", TIME_INDEX: b""}
    for count in (3, 2, 2, None):
        segment.index_oldest(count or 0)
        for operation in segment.save() if count else segment.finish():
            if isinstance(operation, Write):
                suffix = operation.path[24:]
                assert operation.offset == len(files[suffix])
                files[suffix] += b"".join(operation.data)
    assert [*INDEX_ENTRY.iter_unpack(files[INDEX])] == [(5, 20), (9, 40), (13, 60)]
    assert [*TIME_ENTRY.iter_unpack(files[TIME_INDEX])] == [(9, 3), (11, 13), (12, 15)]
    assert segment.save() == []


def test_time_entries_that_the_file_already_has_are_not_written_again() -> None:
    segment = segment_of(1, 2, 3, 4, 5, 6)
    segment.index_oldest(6)
    segment.restore_times(1, 3)
    assert (segment.saved_times, [*map(TIME_ENTRY.unpack, segment.unsaved_times)]) == (1, [(5, 9)])
    segment.restore_times(3, 6)
    segment.finish()
    assert segment.saved_times == 3

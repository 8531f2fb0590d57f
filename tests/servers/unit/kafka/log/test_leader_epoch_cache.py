"""Tests for the start offsets of leader epochs."""

import pytest

from quorate.servers.kafka.log.leader_epoch_cache import LeaderEpochCache

ENTRIES = [(2, 10), (4, 20), (6, 30)]


@pytest.mark.parametrize(
    ("epoch", "start", "expected"),
    [
        (6, 35, ENTRIES),
        (6, 25, [*ENTRIES[:2], (6, 25)]),
        (7, 35, [*ENTRIES, (7, 35)]),
        (7, 30, [*ENTRIES[:2], (7, 30)]),
        (4, 35, [(2, 10), (4, 35)]),
        (1, 0, [(1, 0)]),
    ],
)
def test_new_entry_replaces_those_that_conflict_with_it(
    epoch: int, start: int, expected: list[tuple[int, int]]
) -> None:
    cache = LeaderEpochCache(ENTRIES)
    cache.assign(epoch, start)
    assert (cache.entries(), cache.saved) == (expected, expected == ENTRIES)
    assert (cache.latest, cache.latest_start) == expected[-1]


def test_epoch_ends_where_the_next_known_one_starts() -> None:
    cache = LeaderEpochCache(ENTRIES)
    found = [cache.end_of(epoch, 40) for epoch in (-1, 1, 2, 3, 6, 7)]
    assert found == [(-1, -1), (1, 10), (2, 20), (2, 20), (6, 40), (-1, -1)]
    assert [cache.epoch_of(offset) for offset in (9, 10, 19, 20, 99)] == [-1, 2, 2, 4, 6]
    assert [cache.next_start(offset, 40) for offset in (9, 10, 30)] == [10, 20, 40]


def test_empty_cache_knows_no_epoch() -> None:
    cache = LeaderEpochCache()
    assert (cache.latest, cache.latest_start, cache.end_of(-1, 5), cache.end_of(0, 5)) == (-1, 0, (-1, -1), (-1, -1))


@pytest.mark.parametrize(("end", "kept", "latest"), [(31, 3, 6), (30, 2, 4), (0, 0, -1)])
def test_truncation_removes_the_epochs_without_records(end: int, kept: int, latest: int) -> None:
    cache = LeaderEpochCache(ENTRIES)
    cache.truncate_from_end(end)
    assert (cache.entries(), cache.latest, cache.saved) == (ENTRIES[:kept], latest, kept == 3)


@pytest.mark.parametrize(
    ("start", "expected"),
    [(5, ENTRIES), (10, ENTRIES), (15, [(2, 15), *ENTRIES[1:]]), (20, ENTRIES[1:]), (35, [(6, 35)])],
)
def test_first_epoch_starts_at_the_log_start_offset(start: int, expected: list[tuple[int, int]]) -> None:
    cache = LeaderEpochCache(ENTRIES)
    cache.truncate_from_start(start)
    assert (cache.entries(), cache.saved) == (expected, expected == ENTRIES)

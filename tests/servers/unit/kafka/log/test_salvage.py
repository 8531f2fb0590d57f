"""Tests for the batches with which a salvage replaces damaged records."""

import pytest
from tests.servers.unit.kafka.log.log_bench import SIZE, Bench, append, end_transaction, path, produce

from quorate.servers.kafka.log.file_names import ABORTED, CLEANED
from quorate.servers.kafka.log.integrity.salvage import salvage
from quorate.servers.kafka.protocol.batches import batches


def layout(bench: Bench) -> list[tuple[int, int, int]]:
    """Return the offset, record count and leader epoch of each batch."""
    return [(each.base_offset, each.count, each.leader_epoch) for each in bench.all_batches(bench.log())]


def test_intact_log_is_left_as_it_is() -> None:
    bench = Bench()
    log = bench.filled(2, 0)
    before = bench.files.file(path(0))
    bench.run(salvage(log))
    assert (bench.bases(), bench.bases(".damaged"), bench.bases(CLEANED)) == ([0, 2], [], [])
    assert bench.files.file(path(0)) is before


@pytest.mark.parametrize("rest", [0, 1])
def test_lost_range_keeps_the_start_of_each_epoch_and_its_last_offset(
    rest: int, caplog: pytest.LogCaptureFixture
) -> None:
    bench = Bench()
    log = bench.log()
    for epoch, count in enumerate((3, 3, 1 + rest)):
        append(log, count, epoch)
    bench.settle()
    bench.content(0)[SIZE : 7 * SIZE] = bytes(6 * SIZE)
    damaged = bytes(bench.content(0))
    bench.run(salvage(log))
    assert (bench.manifest().recovery_point, bench.manifest().segments[0].size) == (7 + rest, len(bench.content(0)))
    assert layout(bench) == [(0, 1, 0), (3, 0, 1), (6, 0, 2), *[(7, 1, 2)] * rest]
    assert [bench.disk.read(name) for name in bench.files.files if name.endswith(".damaged")] == [damaged]
    assert "offsets 1 to 6 are lost" in caplog.text


def test_only_lost_abort_markers_are_written_again() -> None:
    bench = Bench()
    log = bench.log()
    for producer in (1, 2, 3):
        produce(log, producer, transactional=True)
    end_transaction(log, 1, abort=True)
    append(log)
    end_transaction(log, 2, abort=True)
    append(log)
    end_transaction(log, 3, abort=True)
    bench.settle()
    positions, aborted = [at for at, _ in batches(bytes(bench.content(0)))], bytes(bench.content(0, ABORTED))
    bench.content(0)[positions[4] : positions[7]] = bytes(positions[7] - positions[4])
    bench.run(salvage(log))
    found = [(each.base_offset, each.control, each.producer_id) for each in bench.all_batches(log)[3:]]
    assert found == [(3, True, 1), (4, False, -1), (5, True, 2), (6, False, -1), (7, True, 3)]
    assert bench.content(0, ABORTED) == aborted

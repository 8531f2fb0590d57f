"""Tests that read the transaction index while the write of its newest entry is still pending."""

from functools import partial

from tests.servers.unit.kafka.log.cleaner_helpers import run_cleaner, write
from tests.support.kafka_logs import START_MS, LogBench

from quorate.servers.kafka.log.read_committed import read_committed
from quorate.servers.kafka.log.reader import FileSlice
from quorate.servers.kafka.protocol.batches import CONTROL, TRANSACTIONAL, Record, build


def abort_without_waiting(bench: LogBench, producer: int) -> None:
    log = bench.log()
    header = {"producer_id": producer, "producer_epoch": 0}
    data = build([Record(b"a", b"aborted", START_MS)], attributes=TRANSACTIONAL, base_sequence=0, **header)
    log.append_as_leader(data, 0, START_MS)
    marker = build([Record(bytes(4), bytes(6), START_MS)], attributes=TRANSACTIONAL | CONTROL, **header)
    log.append_as_leader(marker, 0, START_MS, client=False)


def test_read_committed_fetch_succeeds_during_an_abort() -> None:
    bench = LogBench()
    write(bench, Record(b"a", b"kept", START_MS))
    abort_without_waiting(bench, 7)
    aborted: list[tuple[int, int]] = []
    found = bench.wait(partial(read_committed, bench.log(), aborted, 0, 1000, 1))
    assert isinstance(found, FileSlice)
    assert (aborted, bench.failures) == ([], [])


def test_compaction_succeeds_during_an_abort() -> None:
    for delay in range(0, 20_000_000, 250_000):
        bench = LogBench(cleanup_policy="compact", segment_bytes=400)
        for _ in range(3):
            write(bench, Record(b"a", b"x" * 100, START_MS))
        bench.settle(100)
        bench.env.call_at(bench.env.now() + delay, partial(abort_without_waiting, bench, 7))
        assert run_cleaner(bench), delay
        assert not bench.failures

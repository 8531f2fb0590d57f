"""Helpers that write to a log and compact it."""

from tests.support.kafka_logs import LogBench

from quorate.servers.kafka.log.cleaner.cleaner import clean_if_dirty, dirty_ratio
from quorate.servers.kafka.protocol.batches import Record, build


def run_cleaner(bench: LogBench) -> bool:
    """Run one cleaner pass and return whether it compacted a log."""

    def clean() -> object:
        now = bench.env.wall_ms()
        return clean_if_dirty(max(bench.directory.logs.values(), key=lambda log: dirty_ratio(log, now)), now)

    def operation(done: object) -> None:
        def steps() -> object:
            done((yield from clean()))  # type: ignore[operator, misc]  # clean() returns a generator.

        bench.directory._volume.run(steps())  # type: ignore[arg-type]  # steps() is a generator.

    return bool(bench.wait(operation))


def write(bench: LogBench, *records: Record, attributes: int = 0, **header: int) -> None:
    log = bench.log()
    log.append_as_leader(build(records, attributes=attributes, **header), 0, bench.env.wall_ms())
    bench.settle(5)
    log.high_watermark = log.written_offset

"""Measure one broker's CPU time per produced record, for each value of ``quorate.produce.validation``.

Run ``python -m benchmarks.kafka.validation``. The client sends prebuilt batches over one connection with acks=1 and
five requests in flight.
"""

import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from random import Random

from tests.support.kafka import OURS, Cluster
from tests.support.kafka_wire import Wire
from tests.support.processes import wait_until

from quorate.kafka.protocol import Api, encode_request
from quorate.kafka.protocol.batches import Record, build
from quorate.kafka.protocol.compression import LZ4, NAMES, NONE

MODES = ("headers", "records")
LOADS = (
    (1, 100, NONE),
    (10, 100, NONE),
    (150, 100, NONE),
    (5000, 100, NONE),
    (15, 1024, NONE),
    (500, 1024, NONE),
    (50, 10_240, NONE),
    (150, 100, LZ4),
    (500, 1024, LZ4),
)
"""The loads, as (records per batch, bytes per record, codec)."""
ROUNDS = 9
PIPELINE = 5


def produce_frame(count: int, size: int, codec: int) -> bytes:
    random, now = Random(1), int(time.time() * 1000)
    values = [random.randbytes(size // 4) * 4 for _ in range(count)]
    batch = build([Record(None, value, now + index // 100) for index, value in enumerate(values)], attributes=codec)
    topics = [{"name": "t", "partition_data": [{"index": 0, "records": batch}]}]
    return encode_request(Api.PRODUCE, 9, 1, "benchmark", {"acks": 1, "timeout_ms": 30_000, "topic_data": topics})[4:]


def cpu_ns(pid: int) -> int:
    return sum(int(path.read_text().split()[0]) for path in Path(f"/proc/{pid}/task").glob("*/schedstat"))


def cost(pid: int, wire: Wire, frame: bytes) -> float:
    """Return the CPU time per request in nanoseconds."""
    bursts = max(2, min(200, 2_000_000 // len(frame)))
    before = cpu_ns(pid)
    for _ in range(bursts):
        for _ in range(PIPELINE):
            wire.send_frame(frame)
        for _ in range(PIPELINE):
            (topic,) = wire.response("Produce", 9)["responses"]
            assert topic["partition_responses"][0]["error_code"] == 0, topic
    return (cpu_ns(pid) - before) / (bursts * PIPELINE)


def start(stack: ExitStack, mode: str) -> tuple[int, Wire]:
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    node = stack.enter_context(Cluster(OURS, folder, 1, {"quorate.produce.validation": mode})).node(1)
    wire = stack.enter_context(Wire(node.host, node.port))
    request = {"topics": [{"name": "t"}], "allow_auto_topic_creation": True}
    wait_until(lambda: not wire.request("Metadata", 9, **request)["topics"][0]["error_code"], 30, "the topic exists")
    return node.process.pid, wire


def main() -> None:
    with ExitStack() as stack:
        brokers = [start(stack, mode) for mode in MODES]
        print("| batch | `headers`, µs per record | `records`, µs per record | throughput with `records` |")
        print("| --- | ---: | ---: | ---: |")
        for count, size, codec in LOADS:
            frame = produce_frame(count, size, codec)
            rounds = [[cost(*broker, frame) / count / 1000 for broker in brokers] for _ in range(ROUNDS)]
            fast, full = map(min, zip(*rounds, strict=True))
            name = f"{count:,} × {size:,} B" + (f", {NAMES[codec]}" if codec else "")
            print(f"| {name} | {fast:.2f} | {full:.2f} | {fast / full - 1:+.0%} |")


if __name__ == "__main__":
    main()

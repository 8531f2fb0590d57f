"""A real broker handles batches without a maximum timestamp, as Sarama sends them, in each validation mode."""

import os
from pathlib import Path

import pytest
from tests.servers.compat.kafka.cases.harness import NOW, Harness, codes, topic
from tests.support.kafka import OURS, Cluster
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.raw_batches import framed, record

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("mode", "malformed"), [("records", (87,)), ("headers", ())])
def test_timestamps_are_correct_in_both_modes(mode: str, malformed: tuple[int, ...], tmp_path: Path) -> None:
    settings = {
        "quorate.produce.validation": mode,
        "log.retention.check.interval.ms": "100",
        "log.initial.task.delay.ms": "0",
    }
    with Cluster(OURS, tmp_path, 1, settings) as cluster:
        harness = Harness(cluster)

        def offset(name: str, timestamp: int) -> int:
            found: int = harness.offsets(name, timestamp)["topics"][0]["partitions"][0]["offset"]
            return found

        assert codes(harness.create(topic("t", 1, 1), topic("timeless", 1, 1))) == ()
        wait_until(lambda: offset("t", -1) == offset("timeless", -1) == 0, TIMEOUT_S, "the topics have leaders")
        for codec in range(5):
            data = framed(record(0) + record(1, time=1), 2, NOW + 2 * codec, codec, max_timestamp=-1)
            assert codes(harness.produce("t", data)) == ()
        assert [offset("t", NOW + index) for index in range(10)] == list(range(10))
        assert codes(harness.produce("t", framed(record(0), 2, NOW))) == malformed

        assert codes(harness.produce("timeless", framed(record(0), 1, -1))) == ()
        os.utime(cluster.node(1).folder / "data" / "timeless-0" / f"{0:020}.log", (0, 0))
        wait_until(lambda: offset("timeless", -2) == 1, TIMEOUT_S, "the segment without timestamps has expired")
        assert offset("t", -2) == 0
        harness.close()

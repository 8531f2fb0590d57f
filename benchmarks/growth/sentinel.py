"""The growth of one sentinel with the number of monitored masters.

Each master is an idle Redis server of its own, without replicas. There are no other sentinels.
"""

import time
from pathlib import Path

from tests.support.processes import wait_until
from tests.support.redis import OURS, SentinelNode, pairs

from benchmarks.growth.measurement import TIMEOUT_S, Measurement
from benchmarks.sentinel.footprint import Masters

UNIT = "masters"
SIZES = (10, 100, 1_000)
_POLL_S = 0.1


def measure(measurement: Measurement, folder: Path) -> None:
    names = [f"m{number}" for number in range(measurement.size)]
    sentinel = SentinelNode(folder / "sentinel", OURS)
    measurement.attach(sentinel.process)

    def wait_for_all(flag: str, present: bool) -> None:
        def reached() -> bool:
            time.sleep(_POLL_S)
            flags = [pairs(master)["flags"] for master in sentinel.execute("SENTINEL", "MASTERS")]
            return all((flag in one) == present for one in flags)

        wait_until(reached, TIMEOUT_S, f"the flag {flag} of all masters")

    def for_each(commands: list[tuple[str | int, ...]]) -> None:
        with sentinel.client(socket_timeout=TIMEOUT_S) as client:
            for command in commands:
                client.execute_command("SENTINEL", *command)

    try:
        with Masters(folder, measurement.size) as masters:
            sentinel.start()
            for_each([("DEBUG", "DEFAULT-DOWN-AFTER", 3000)])
            with measurement.phase("filling, with a save each"):
                for_each(
                    [("MONITOR", name, host, masters.port, 1) for name, host in zip(names, masters.hosts, strict=True)]
                )
                wait_for_all("disconnected", False)
            measurement.record_memory()
            with measurement.restarting(sentinel.process):
                sentinel.serving()
                wait_for_all("disconnected", False)
            with measurement.phase("resetting all"):
                for_each([("RESET", "*")])
                wait_for_all("disconnected", False)
            with measurement.phase("all masters fail"):
                masters.__exit__()
                wait_for_all("o_down", True)
        with measurement.phase("removing all"):
            for_each([("REMOVE", name) for name in names])
    finally:
        sentinel.kill()

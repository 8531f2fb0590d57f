"""Every service runs until each of its background jobs has shown its effect several times.

``make test-faults`` runs a slice of those in ``IN_CI``. ``make soak ARGS="tests/servers/faults/longlife -s"`` runs a
slice of the others, and all side by side for an hour.
"""

import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from tests.servers.faults.longlife.harness import Run, Workload
from tests.servers.faults.longlife.kafka import Kafka
from tests.servers.faults.longlife.kv import Store
from tests.servers.faults.longlife.registry import Registry
from tests.servers.faults.longlife.sentinel import Sentinel
from tests.servers.faults.longlife.transactions import Transactions
from tests.servers.faults.longlife.zookeeper import ZooKeeper
from tests.support import soaking

WORKLOADS: list[type[Workload]] = [Kafka, ZooKeeper, Store, Registry, Sentinel, Transactions]
IN_CI = (ZooKeeper, Sentinel)
"""The two cheapest services, as a check of the harness."""


@pytest.mark.parametrize(
    "kind", [pytest.param(kind, marks=() if kind in IN_CI else pytest.mark.soak) for kind in WORKLOADS]
)
def test_background_jobs_keep_the_data_and_leak_nothing(
    kind: type[Workload], tmp_path: Path, report: list[str]
) -> None:
    run = Run(kind, tmp_path)
    try:
        run.execute()
    finally:
        report += run.report()


@pytest.mark.soak
@pytest.mark.chaos
def test_all_services_in_parallel(tmp_path: Path, report: list[str]) -> None:
    runs = [Run(kind, tmp_path / kind.__name__, soaking.seconds(0)) for kind in WORKLOADS]

    def passes(run: Run) -> bool:
        try:
            run.execute()
        except Exception:
            # Print immediately, because the other services keep running.
            print(*run.report(), traceback.format_exc(), sep="\n", flush=True)  # noqa: T201
            return False
        return True

    with ThreadPoolExecutor(len(runs)) as threads:
        passed = list(threads.map(passes, runs))
    report += [line for run in runs for line in run.report()]
    failed = [kind.__name__ for kind, ok in zip(WORKLOADS, passed, strict=True) if not ok]
    assert not failed, f"the output has the details; the servers' logs are in {tmp_path}"

"""Quorate's sentinels recover from ordinary operations wherever the original does.

The same sequence of operations runs side by side under the original, the default mode and strict mode. A deployment has
recovered when it has one writable master with all replicas attached. Strict mode must lose no confirmed write. It may
ask for SENTINEL RECOVER instead of recovering only as ``Deployment.settle`` describes.

CI runs one sequence from which the original is known to recover, without the original.
``make soak`` also runs random sequences with the sentinels' default timers, and compares the times. QUORATE_SEED sets
its first seed. A seed repeats the operations, but not their timing.
"""

import time
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import count
from pathlib import Path

import pytest
from tests.servers.compat.sentinel.recovery.deployment import ERRORS, Deployment, Recovery, StuckError
from tests.servers.compat.sentinel.recovery.operations import AFTER_STALL, PERSISTENCE, Sequence, generate
from tests.support import soaking
from tests.support.processes import WaitTimeoutError
from tests.support.redis import OURS, REDIS, REDIS_8, STRICT, VALKEY, why_no

SEEDS = (37820, 132865, 171151)
CI_SEED = 132865
SHORT_TIMERS = {"info-period": 1000, "publish-period": 500, "tilt-period": 2000}
TOLERANCE_SECONDS = {OURS: 3.0, STRICT: 8.0}
"""Replicas connect and sentinels poll once per second, so equal recoveries can differ by seconds. Strict sentinels may
also have to elect a leader, and they commit each change of the in-sync set before they attach a replica."""


@dataclass(frozen=True)
class Run:
    """The outcome of a sequence in one deployment."""

    kind: str
    recoveries: list[Recovery]
    stuck: str
    """The reason why the sequence was not finished, or an empty string."""
    history: list[str]


@pytest.fixture(autouse=True)
def all_servers() -> None:
    if reason := why_no(REDIS) or why_no(REDIS_8) or why_no(VALKEY):
        pytest.skip(reason)


def run(sequence: Sequence, deployment: Deployment) -> Run:
    stuck = ""
    with deployment.running():
        try:
            deployment.settle("the deployment is new")
            for step in sequence.steps:
                deployment.await_confirmed_write()
                step.operation(deployment, *step.arguments)
        except (StuckError, WaitTimeoutError, *ERRORS) as error:
            stuck = str(error) or repr(error)
            deployment.history += deployment.describe()
    return Run(deployment.kind, deployment.recoveries, stuck, deployment.history)


def run_all(sequence: Sequence, folder: Path, timers: Mapping[str, int], *kinds: str) -> list[Run]:
    """Run the sequence under each kind of sentinel, side by side."""
    deployments = [
        Deployment(folder / kind, kind, sequence.servers, PERSISTENCE[sequence.persistence], timers) for kind in kinds
    ]
    with ThreadPoolExecutor(len(deployments)) as pool:
        return list(pool.map(lambda deployment: run(sequence, deployment), deployments))


def divergences(original: Run, ours: Run, timed: bool) -> Iterator[str]:
    if ours.stuck and (not original.stuck or len(original.recoveries) > len(ours.recoveries)):
        yield f"is stuck where the original recovers: {ours.stuck}"
    for recovery in ours.recoveries:
        if recovery.lost and ours.kind == STRICT:
            yield f"has lost {recovery.lost} confirmed writes: {recovery.situation}"
    # The first entry is the set-up.
    for expected, found in zip(original.recoveries[1:], ours.recoveries[1:], strict=False) if timed else ():
        late = not found.manual and found.seconds > expected.seconds + TOLERANCE_SECONDS[ours.kind]
        if late or (found.situation == AFTER_STALL and found.full_syncs > expected.full_syncs):
            yield f"needs {found}, and the original {expected}: {found.situation}"


def check(sequence: Sequence, folder: Path, timed: bool, report: list[str]) -> None:
    original, *modes = runs = run_all(sequence, folder, {} if timed else SHORT_TIMERS, sequence.servers, OURS, STRICT)
    lines = [f"{folder.name}: {sequence}"]
    longest = max(runs, key=lambda one: len(one.recoveries))
    for index, recovery in enumerate(longest.recoveries):
        cells = [f"{one.kind} {one.recoveries[index]}" for one in runs if index < len(one.recoveries)]
        lines.append(f"  {recovery.situation}: {'; '.join(cells)}")
    lines += [f"  {one.kind} is stuck: {one.stuck}" for one in runs if one.stuck]
    report += lines
    assert original.recoveries, f"the original did not start: {original.stuck}"
    failures = [
        "\n  ".join([f"{ours.kind} {'; '.join(found)}", *ours.history])
        for ours in modes
        if (found := list(divergences(original, ours, timed)))
    ]
    assert not failures, "\n".join([*failures, *lines, f"The logs are in {folder}"])


@pytest.mark.timeout(600)
def test_both_modes_recover(tmp_path: Path) -> None:
    for ours in run_all(generate(CI_SEED, 3), tmp_path, SHORT_TIMERS, OURS, STRICT):
        details = "\n  ".join([ours.kind, *ours.history, f"The logs are in {tmp_path}"])
        assert not ours.stuck, details
        assert ours.kind != STRICT or not any(recovery.lost for recovery in ours.recoveries), details


@pytest.mark.soak
@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", SEEDS)
def test_both_modes_recover_where_the_original_does(seed: int, tmp_path: Path, report: list[str]) -> None:
    check(generate(seed, 3), tmp_path / f"seed-{seed}", False, report)


@pytest.mark.soak
@pytest.mark.chaos
def test_both_modes_recover_no_later_than_the_original(tmp_path: Path, report: list[str]) -> None:
    end = time.monotonic() + soaking.seconds(0)
    for seed in count(soaking.seed()):
        check(generate(seed, 6), tmp_path / f"seed-{seed}", True, report)
        if time.monotonic() > end:
            break

"""ZooKeeper ensembles and their clients under faults. See ``support.simulation_seeds``."""

import os
import subprocess
import sys

import pytest
from tests.support.matrices import few_or_many
from tests.support.simulation_seeds import passed

from lab.simulation.zookeeper.run import SIMULATION

pytestmark = pytest.mark.slow

PROBES = (
    "Append",
    "InstallSnapshot",
    "StoreAcceptedEpoch",
    "StoreCurrentEpoch",
    "Truncate",
    "start",
    "refused to start on a damaged disk",
    "stopped by its disk",
    "looking: member ",
    "looking: no message from the leader in syncLimit (serving)",
    "looking: the leader cannot be reached",
    "looking: the connection to the leader was lost",
    "looking: the elected member is looking for a leader again",
    "looking: too few voters still support this leader",
    "looking: too few voters are connected",
    "looking: a reconfig has changed the leader",
    "looking: a reconfig has changed this member's role",
    *[f"reconfig: {what}" for what in ("OK", "BAD_VERSION", "RECONFIG_IN_PROGRESS", "groups", "all voters replaced")],
    *[f"fault: {fault}" for fault in SIMULATION.faults],
)
"""The probes that a batch of seeds must hit to be meaningful."""


@few_or_many("seeds", 20, 40)
def test_fixed_seeds_keep_invariants_and_hit_all_probes(seeds: int) -> None:
    totals = passed("zab", range(1, seeds + 1))
    assert totals.seeds == seeds
    assert [name for name in PROBES if name not in totals.probes] == []
    assert totals.operations > 20 * seeds
    assert totals.commits > 20 * seeds


def test_local_sessions_and_read_only_mode_keep_invariants() -> None:
    totals = passed(
        "zab", range(1, 7), local_sessions=True, read_only=True, voters=3, tick=2_000_000_000, duration=120_000_000_000
    )
    assert "read-only" in totals.probes


@few_or_many("seeds", range(1, 5), range(5, 13))
def test_members_that_compare_histories_and_lists_find_no_false_conflict(seeds: range) -> None:
    assert passed("zab", seeds, terms=True).commits


@pytest.mark.parametrize("seeds", [1, pytest.param(12, marks=pytest.mark.soak)])
def test_trace_is_independent_of_hash_seed(seeds: int) -> None:
    program = (
        "from lab.simulation.zookeeper.run import SIMULATION\n"
        "from zlib import crc32\n"
        f"for seed in range({seeds}):\n"
        "    traced = SIMULATION.run(seed, None, True)\n"
        "    assert traced.digest == SIMULATION.run(seed).digest, 'a trace changes the run'\n"
        "    print(traced.digest, crc32(repr(traced.trace).encode()), traced.events)\n"
    )
    outputs = []
    for hash_seed in ("1", "4242"):
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": os.pathsep.join(sys.path)}
        run = subprocess.run(
            [sys.executable, "-c", program], env=environment, capture_output=True, text=True, check=True
        )
        outputs.append(run.stdout)
    assert outputs[0] == outputs[1]
    assert len(set(outputs[0].splitlines())) == seeds

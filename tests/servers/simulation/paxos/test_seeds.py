"""The key-value store on Paxos groups under faults. See ``support.simulation_seeds``."""

import os
import subprocess
import sys

import pytest
from tests.support.matrices import few_or_many
from tests.support.simulation_seeds import passed

from lab.simulation.paxos.run import SIMULATION

pytestmark = pytest.mark.slow

PROBES = (
    "start",
    "leads",
    "snapshot adopted",
    "snapshot sent in pieces",
    "stopped by its disk",
    "added: True",
    "added: False",
    "removed: True",
    "handed over: True",
    "disk replaced",
    "lock taken",
    "lease left to end",
    "lease lost",
    "amnesia: empty",
    "amnesia: old",
    "amnesia: one empty",
    "stopped by another history",
    *[f"fault: {fault}" for fault in SIMULATION.faults],
)
"""The probes that a batch of seeds must hit to be meaningful."""


@few_or_many("seeds", 36, 60)
def test_fixed_seeds_keep_invariants_and_hit_all_probes(seeds: int) -> None:
    totals = passed("paxos", range(1, seeds + 1))
    assert totals.seeds == seeds
    assert [name for name in PROBES if name not in totals.probes] == []
    assert totals.operations > 50 * seeds
    assert totals.commits > 20 * seeds


@few_or_many("seeds", range(1, 3), range(3, 11))
def test_eager_groups_keep_invariants(seeds: range) -> None:
    for seed in seeds:
        assert not SIMULATION.run(seed, {"eager": True}).failure, f"seed {seed}"


@few_or_many("seeds", range(1, 3), range(3, 9))
def test_catch_up_in_the_smallest_steps_keeps_invariants(seeds: range, monkeypatch: pytest.MonkeyPatch) -> None:
    """The simulation's entries are too small to be split otherwise, so no fault would fall between two steps."""
    monkeypatch.setattr("quorate.servers.consensus.paxos.leader._SYNC_BYTES", 1)
    monkeypatch.setattr("quorate.servers.consensus.paxos.host._FRAME_BYTES", 1)
    monkeypatch.setattr("quorate.servers.consensus.paxos.group._APPLY_BYTES", 1)
    monkeypatch.setattr("quorate.servers.kv.store.mvcc._RECLAIM_CHANGES", 1)
    for seed in seeds:
        assert not SIMULATION.run(seed).failure, f"seed {seed}"


@pytest.mark.parametrize("seeds", [1, pytest.param(8, marks=pytest.mark.soak)])
def test_trace_is_independent_of_hash_seed(seeds: int) -> None:
    program = (
        "from lab.simulation.paxos.run import SIMULATION\n"
        "from zlib import crc32\n"
        f"for seed in range(1, {seeds + 1}):\n"
        "    traced = SIMULATION.run(seed, None, True)\n"
        "    assert traced.digest == SIMULATION.run(seed).digest, 'a trace changes the run'\n"
        "    repeated = SIMULATION.run(seed, traced.options)\n"
        "    assert not repeated.failure, 'replaying the recorded options fails'\n"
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

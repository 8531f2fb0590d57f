"""The full build produces the same simulation events as the interpreted sources."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from tests.support.processes import ROOT

MODULES = {
    "zab": "quorate.servers.zookeeper.server.server",
    "paxos": "quorate.servers.kv.store.state_machine",
    "intents": "quorate.servers.kv.store.intents",
    "kafka": "quorate.servers.kafka.log.partition",
}
"""One compiled module that each protocol's simulation uses."""
SEEDS = {"zab": 12, "paxos": 12, "intents": 12, "kafka": 40}
"""The number of seeds. Kafka's first twelve include the faulty peer and damaged disks, as its ``test_seeds`` checks."""


def run(build: str, protocol: str, seed: int, trace: Path) -> str:
    """Run one seed and return its output. The events are written to ``trace``."""
    command = [sys.executable, "-m", "lab", "simulate", protocol, "--seed", str(seed), "--trace-json", str(trace)]
    done = subprocess.run(
        command,
        env={**os.environ, "QUORATE_BUILD": build},
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=True,
    )
    return done.stdout


@pytest.mark.soak  # the compiler takes minutes
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("protocol", MODULES)
def test_compiled_build_produces_same_events(protocol: str, tmp_path: Path) -> None:
    subprocess.run(["make", "compile"], cwd=ROOT, check=True)
    where = [sys.executable, "-c", f"import lab, {MODULES[protocol]} as module; print(module.__file__)"]
    found = subprocess.run(where, env={**os.environ, "QUORATE_BUILD": "full"}, cwd=ROOT, capture_output=True, text=True)
    assert found.stdout.rstrip().endswith(".so")
    trace = tmp_path / "trace.json"
    for seed in range(1, SEEDS[protocol] + 1):
        output = run("interpreted", protocol, seed, trace)
        events = trace.read_bytes()
        assert run("full", protocol, seed, trace) == output
        assert trace.read_bytes() == events, f"seed {seed}"

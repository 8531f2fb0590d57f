"""The simulations detect planted bugs. Otherwise a passing simulation would prove nothing."""

import functools
import json
import warnings

import pytest
from tests.servers.mutation.bugs import bugs
from tests.servers.mutation.search import RUNS_MAX, SEEDS, SEEDS_FILE, find_seed

from lab.simulation.protocols import load

MINIMUM_DETECTED = {"zab": 55, "paxos": 20}
STRIDE = 16
"""CI plants every sixteenth bug of each simulation, and ``make soak`` the others."""


@functools.cache
def failure_without_bug(protocol: str, seed: int, options: str) -> str:
    """Many bugs share their seed and options, which are given as JSON."""
    return load(protocol).run(seed, json.loads(options)).failure


@pytest.mark.parametrize(
    ("protocol", "name"),
    [
        pytest.param(protocol, name, marks=pytest.mark.soak if number % STRIDE else ())
        for protocol in SEEDS
        for number, name in enumerate(SEEDS[protocol])
    ],
)
def test_planted_bug_is_detected(protocol: str, name: str) -> None:
    bug, recorded = bugs(protocol)[name], SEEDS[protocol][name]
    seed = find_seed(protocol, name)
    assert seed is not None, f"not detected in {RUNS_MAX} runs: {bug.description}"
    if seed != recorded:
        warnings.warn(f"{name}: seed {seed} detects it, {recorded} no longer does; see {SEEDS_FILE}", stacklevel=1)
    failure = failure_without_bug(protocol, seed, json.dumps(bug.options(seed)))
    assert not failure, f"seed {seed} also fails without the bug: {failure}"


@pytest.mark.parametrize("protocol", MINIMUM_DETECTED)
def test_enough_bugs_are_detected(protocol: str) -> None:
    assert bugs(protocol).keys() >= SEEDS[protocol].keys()
    assert len(SEEDS[protocol]) >= MINIMUM_DETECTED[protocol]


@pytest.mark.parametrize("protocol", SEEDS)
def test_every_patch_is_applied_and_reverted(protocol: str) -> None:
    for bug in bugs(protocol).values():
        before = [vars(patch.owner)[patch.attribute] for patch in bug.patches]
        with bug.applied():
            during = [vars(patch.owner)[patch.attribute] for patch in bug.patches]
            assert all(was is not now for was, now in zip(before, during, strict=True)), bug.name
        assert [vars(patch.owner)[patch.attribute] for patch in bug.patches] == before, bug.name

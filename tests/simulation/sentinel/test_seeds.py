"""Production sentinels over simulated Redis servers under faults. See ``support.simulating``."""

import pytest
from tests.support.simulating import found_again, passed

from quorate.simulation.sentinel.run import SIMULATION

FIXED = 12

PROBES = (
    "+odown",
    "+elected-leader",
    "+promoted-slave",
    "+slave-reconf-done",
    "+config-update-from",
    "+convert-to-slave",
    "+reboot",
    "fault: isolated",
    "fault: liar",
    "fault: switchover",
    "fault: stranger",
    "lost what was acknowledged",
)
"""What a batch of seeds must have come across, or it shows little."""


def test_fixed_seeds_keep_every_promise_and_come_across_everything() -> None:
    totals = passed("sentinel", range(1, FIXED + 1))
    assert totals.seeds == FIXED
    assert [name for name in PROBES if name not in totals.probes] == []
    assert totals.operations > 100 * FIXED


@pytest.mark.parametrize("seed", [1, 3])
def test_a_master_that_is_given_by_name_under_resolver_faults(seed: int) -> None:
    result = SIMULATION.run(seed, {"hostnames": True, "enabled": ["resolver", "crash", "reset"], "faults": 20})
    assert not result.failure
    assert "fault: resolver" in result.probes


def test_runs_that_once_failed() -> None:
    found_again("sentinel")


def test_one_seed_gives_one_run() -> None:
    traced = SIMULATION.run(2, None, True)
    assert traced.digest == SIMULATION.run(2).digest, "a trace changes the run"

"""A few fixed seeds of every simulation. The ``test_seeds.py`` of each protocol has many more, in `make test-slow`."""

import pytest
from tests.support.soaking import FIXED_SEED

from quorate.simulation.protocols import PROTOCOLS, load


@pytest.mark.parametrize("seed", range(FIXED_SEED, FIXED_SEED + 3))
@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_seed_violates_no_invariant(protocol: str, seed: int) -> None:
    assert not load(protocol).run(seed).failure

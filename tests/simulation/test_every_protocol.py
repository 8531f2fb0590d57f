"""A fixed seed of every simulation. The ``test_seeds.py`` of each protocol has many more, in `make test-slow`."""

import pytest
from tests.support.soaking import FIXED_SEED

from quorate.simulation.protocols import PROTOCOLS, load


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_fixed_seed_violates_no_invariant(protocol: str) -> None:
    assert not load(protocol).run(FIXED_SEED).failure

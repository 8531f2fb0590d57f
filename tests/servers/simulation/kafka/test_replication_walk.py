"""Runs the replicas of one partition and a model of the controller through random events in any order.

No acknowledged record may be lost, and all replicas must end up in sync and equal.
"""

import pytest
from tests.support.replication_model import Walk

pytestmark = pytest.mark.slow

STEPS = 500


@pytest.mark.parametrize("brokers", [2, 3])
def test_nothing_acknowledged_is_lost(brokers: int) -> None:
    acknowledged = 0
    for seed in range(60):
        walk = Walk(seed, brokers)
        try:
            for _ in range(STEPS):
                walk.step()
            walk.settle()
        except Exception as error:
            raise AssertionError(f"seed {seed}: {error}: {', '.join(walk.history[-40:])}") from error
        acknowledged += len(walk.cluster.acknowledged)
    assert acknowledged > 500

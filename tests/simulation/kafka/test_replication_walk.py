"""Replicas of one partition, a model of the controller, and all that can happen, in any order: nothing that was acknowledged is lost, and in the end all
replicas are in sync and equal."""

import pytest
from tests.support.replication_model import Walk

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
            raise AssertionError(f"seed {seed}: {error}: {', '.join(walk.told[-40:])}") from error
        acknowledged += len(walk.cluster.acknowledged)
    assert acknowledged > 500

"""The random operator on whole deployments (tests/support/random_operator).

To repeat a failure, add the sequence from its note to ``SEQUENCES``.
"""

import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from random import Random

import pytest
from tests.support import soaking
from tests.support.random_operator.compose_folder import ComposeFolder
from tests.support.random_operator.compose_stacks import STACKS
from tests.support.random_operator.datacenter import Datacenter
from tests.support.random_operator.deployment import Deployment
from tests.support.random_operator.machine import possible_step
from tests.support.random_operator.system import System
from tests.support.random_operator.up_folder import UpFolder

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="needs prlimit and several loopback addresses"),
]

DEPLOYMENTS: dict[str, Callable[[Path, System], Deployment]] = {"datacenter": Datacenter, "up": UpFolder}
DEPLOYMENTS |= {f"compose-{name}": partial(ComposeFolder, stack=stack) for name, stack in STACKS.items()}
SEQUENCES = [
    ("datacenter", "replace"),
    ("datacenter", "save; rebuild"),
    ("up", "restart"),
    ("up", "fill; failover; free"),
    ("up", "wipe 1; lose 2; lose 3; wipe_with_sentinels 1"),
]
STEPS = 8
SEQUENCE_S = 90.0
"""The usual duration of a random sequence."""


@pytest.mark.soak
@pytest.mark.timeout(1200)
@pytest.mark.parametrize(("name", "sequence"), SEQUENCES)
def test_sequence_of_a_known_fault(name: str, sequence: str, tmp_path: Path) -> None:
    with DEPLOYMENTS[name](tmp_path, System()) as deployment:
        deployment.replay(sequence)


@pytest.mark.soak
@pytest.mark.chaos
@pytest.mark.parametrize("name", DEPLOYMENTS)
def test_random_sequences(name: str, tmp_path_factory: pytest.TempPathFactory) -> None:
    for seed in range(soaking.rounds(2, SEQUENCE_S)):
        choice = Random(seed)
        with DEPLOYMENTS[name](tmp_path_factory.mktemp(name), System()) as deployment:
            for _ in range(STEPS):
                deployment.apply(possible_step(deployment.possible(), choice))

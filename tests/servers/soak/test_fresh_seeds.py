"""Fresh seeds of every simulation, for ``make soak``."""

import pytest
from tests.support import soaking
from tests.support.simulation_seeds import fresh

from lab.simulation.protocols import PROTOCOLS

SECONDS = 300.0


@pytest.mark.soak
@pytest.mark.chaos
@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_fresh_seeds(protocol: str, report: list[str]) -> None:
    report.append(fresh(protocol, soaking.seconds(SECONDS)))

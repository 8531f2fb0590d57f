"""``quorate explore`` gives the same verdicts in front of the originals as on Quorate's servers."""

import shlex
import sys
from pathlib import Path

import pytest
from tests.explore.support.scenarios import QUICK, explore, server
from tests.support.processes import ROOT
from tests.support.upstream import original

pytestmark = [pytest.mark.soak, pytest.mark.timeout(1200)]


def test_redis_is_reset_by_the_command(tmp_path: Path) -> None:
    with original("redis", tmp_path / "redis", brokers=1) as servers:
        reset = shlex.join(
            [sys.executable, "-I", str(ROOT / "tests/explore/support/scenario_app.py"), "call", "FLUSHALL"]
        )
        output = explore(server(tmp_path, "count", QUICK), 1, f"--upstream={servers}", f"--reset={reset}")
    assert "1 finding from 1 race and 4 faults" in output


@pytest.mark.parametrize("findings", [1, 0], ids=["bug", "twin"])
def test_kafka_needs_no_reset(tmp_path: Path, findings: int) -> None:
    scenario = ROOT / "examples/recipes/kafka_offset_ahead_of_work.toml"
    with original("kafka", tmp_path / "kafka", brokers=1) as servers:
        explore(scenario, findings, f"--upstream={servers}", FIXED=str(1 - findings))

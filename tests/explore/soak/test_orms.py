"""The search finds two lost updates of docs/fix/libraries.md on MySQL, and accepts that page's fixes."""

from pathlib import Path

import pytest
from tests.explore.support.scenarios import explore
from tests.servers.compat.sentinel.clients.building import MAVEN, NPM, build
from tests.support.processes import QUICK_JAVA

pytestmark = [pytest.mark.soak, pytest.mark.timeout(1200), pytest.mark.usefixtures("mysql_on_path")]

PROGRAMS = Path(__file__).with_name("orms")
# Unless it is given a path, Prisma downloads its schema engine, which only migrations use.
GENERATE = ["env", "CHECKPOINT_DISABLE=1", "PRISMA_SCHEMA_ENGINE_BINARY=/usr/bin/true", "npx", "prisma", "generate"]
BUILDS = {
    "prisma": ([*NPM, "--ignore-scripts"], GENERATE),
    "mybatis": (MAVEN, ["javac", "-cp", "jars/*", "Deposit.java"]),
}
SERVERS = {"prisma": "node deposit.js", "mybatis": f"java {' '.join(QUICK_JAVA)} -cp '.:jars/*' Deposit"}


@pytest.fixture(scope="module", params=BUILDS)
def scenario(request: pytest.FixtureRequest, worker_id: str) -> Path:
    orm: str = request.param
    text = f"""
        services = ["mysql"]
        schema = "python '{PROGRAMS / "schema.py"}'"
        apps.web = "{SERVERS[orm]} $PORT"
        actions.deposit = "curl -fsS -XPOST $WEB/deposit"
    """
    folder = build(orm, *BUILDS[orm], name=f"orms-{worker_id}", files={"explore.toml": text}, source=PROGRAMS)
    return folder / "explore.toml"


def test_lost_update_is_found(scenario: Path) -> None:
    assert "balance is 110, expected 120" in explore(scenario, 1, "--jobs=1", FIXED="0")


def test_fix_passes(scenario: Path) -> None:
    explore(scenario, 0, "--jobs=1", FIXED="1")

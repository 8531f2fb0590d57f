"""The search names each bug of the corpus and of the Spring recipes, and finds nothing in their fixes.

Each finding is also kept as a test, which must fail on the bug and pass on the fix.
"""

import subprocess
import sys
from pathlib import Path

import pytest
from tests.explore.support.corpus import CORPUS, copy_of
from tests.explore.support.scenarios import EXPECTED_FINDINGS, doubts_of, explore, findings_of
from tests.support.processes import PACKAGES, ROOT

PROGRAMS = {("corpus", name): CORPUS for name in EXPECTED_FINDINGS["corpus"]}
PROGRAMS |= {("recipes", name): ROOT / "examples/recipes" for name in EXPECTED_FINDINGS["recipes"] if "/" in name}
PROGRAMS |= {("examples", name): ROOT / "examples" for name in EXPECTED_FINDINGS["examples"]}

pytestmark = [pytest.mark.soak, pytest.mark.usefixtures("mysql_on_path", "mysql_client")]


@pytest.mark.timeout(3600)
@pytest.mark.parametrize(("group", "name"), PROGRAMS)
def test_the_findings_are_those_of_the_table(tmp_path: Path, group: str, name: str) -> None:
    scenario = copy_of(name, tmp_path, PROGRAMS[group, name])
    packages = PACKAGES
    if name == "cacheops_slow_reader":
        packages = str(tmp_path / "site-packages")
        install = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--target", packages]
        subprocess.run([*install, "django-cacheops==7.2", "funcy==2.1"], check=True)
    if name == "spring_shop/explore":
        subprocess.run(["mvn", "-q", "-DskipTests", "package"], cwd=scenario.parent, check=True)
    findings = findings_of(scenario, "--jobs=1", FIXED="0", PYTHONPATH=packages)
    for number in range(1, len(findings) + 1):
        explore(scenario, 0, f"--keep={number}")
    doubts = []
    if name == "spring_shop/explore":
        # The order of the experiments decides whether two of its bugs are reported again, with other damage.
        repeated = {"partial_write, rank 4, OrderService.java:50", "write_skew, rank 1, OrderService.java:67"}
        findings = sorted(set(findings) - repeated)
        # Its twin still has Spring's empty response after a failed write.
        assert [row.partition(",")[0] for row in findings_of(scenario, "--jobs=1", FIXED="1")] == ["empty_success"]
    else:
        doubts = doubts_of(scenario, "--jobs=1", FIXED="1", PYTHONPATH=packages)
    assert (findings, doubts) == (EXPECTED_FINDINGS[group][name], EXPECTED_FINDINGS["doubts"].get(name, []))

    for kept in sorted(scenario.parent.glob("explore-tests/*")):
        if not kept.name.startswith("empty_success"):
            explore(f"--test={kept}", 1, "--jobs=1", FIXED="0", PYTHONPATH=packages)
            explore(f"--test={kept}", (0, 3) if doubts else 0, "--jobs=1", FIXED="1", PYTHONPATH=packages)

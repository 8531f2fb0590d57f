"""Each bug of the corpus is in the plan, and gets its anomaly, its rank and its line.

``--replay`` plans the whole search of the routes concerned, but performs only the experiment that exposes the bug.
``soak/test_corpus.py`` performs all experiments, and also searches the corrected twins.
"""

from pathlib import Path

import pytest
from tests.explore.support.corpus import CORPUS, copy_of, require_tools
from tests.explore.support.scenarios import EXPECTED_FINDINGS, findings_of

EXPECTED, REPLAYS = EXPECTED_FINDINGS["corpus"], EXPECTED_FINDINGS["replays"]


@pytest.mark.compat
@pytest.mark.parametrize("name", REPLAYS)
def test_the_known_experiments_expose_the_bugs(request: pytest.FixtureRequest, tmp_path: Path, name: str) -> None:
    scenario = copy_of(name, tmp_path)
    require_tools(scenario)
    if '"mysql"' in scenario.read_text():
        request.getfixturevalue("mysql_on_path")
    found = [row for each in REPLAYS[name] for row in findings_of(scenario, "--jobs=1", f"--replay={each}", FIXED="0")]
    assert sorted(found) == EXPECTED[name]


def test_each_program_has_its_findings_and_their_experiments() -> None:
    small = {path.stem for path in CORPUS.glob("*.toml")}
    assert EXPECTED.keys() == small | {"spring_shop/explore"}
    assert REPLAYS.keys() == small - {"cacheops_slow_reader"}  # Its library is installed only by `make soak`.

"""The manual lists the metrics of running servers, and the Prometheus and Grafana files in deploy/ use only those."""

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest
from scripts import metrics_reference
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT

pytestmark = pytest.mark.slow

RULES = ROOT / "deploy/prometheus"
DASHBOARD = ROOT / "deploy/grafana/quorate.json"
OF_PROMETHEUS = {"up"}
"""Prometheus generates this metric for each scrape target."""
WORDS = {"by", "without", "on", "ignoring", "group_left", "group_right", "and", "or", "unless", "offset", "bool"}


def names_in(expression: str) -> set[str]:
    """Return the metric names in a PromQL expression."""
    bare = re.sub(
        r"\{[^}]*\}|\[[^]]*\]|\b(?:by|without|on|ignoring|group_left|group_right) *\([^)]*\)", " ", expression
    )
    return {name for name in re.findall(r"\b[a-z_:][a-z0-9_:]*\b(?! *\()", bare) if name not in WORDS}


@pytest.fixture(scope="module")
def scrapes() -> dict[str, str]:
    return metrics_reference.scrape_servers()


@pytest.fixture(scope="module")
def shown(scrapes: dict[str, str]) -> set[str]:
    """The exported names, including those without samples."""
    return set(re.findall(r"^(?:# TYPE )?([a-z_:][a-z0-9_:]*)", "".join(scrapes.values()), re.MULTILINE))


def test_the_list_of_metrics_is_current(scrapes: dict[str, str]) -> None:
    committed = metrics_reference.PAGE.read_text(encoding="utf-8").splitlines()
    assert committed == metrics_reference.page(scrapes).splitlines(), "run python -m scripts.metrics_reference"
    for scrape in scrapes.values():
        assert len(metrics_reference.families(scrape)) == scrape.count("# TYPE ")


def test_alerts_use_existing_metrics(shown: set[str]) -> None:
    rules = re.findall(r"- alert: (\w+)\n +expr: (.+)\n", (RULES / "alerts.yml").read_text())
    assert len(rules) > 10
    for alert, expression in rules:
        if alert.startswith("Outbox"):
            continue  # tests/tools/integration/docs/test_outbox_guide.py has a relay.
        assert names_in(expression), alert
        assert not names_in(expression) - shown - OF_PROMETHEUS, alert


def test_dashboard_uses_existing_metrics(shown: set[str]) -> None:
    panels = [panel for panel in json.loads(DASHBOARD.read_text())["panels"] if panel["type"] != "row"]
    for panel in panels:
        for target in panel["targets"]:
            assert names_in(target["expr"]), panel["title"]
            assert not names_in(target["expr"]) - shown, panel["title"]


@pytest.mark.compat
def test_alerts_fire_when_they_should() -> None:
    own = ROOT / ".deps/prometheus/promtool"
    promtool = str(own) if Path(own).exists() else shutil.which("promtool")
    if promtool is None:
        pytest.skip("there is no promtool (scripts/deps/promtool)")
    for command in (["check", "rules", "alerts.yml"], ["test", "rules", "alerts-test.yml"]):
        done = subprocess.run([promtool, *command], cwd=RULES, capture_output=True, text=True, timeout=TIMEOUT_S)
        assert done.returncode == 0, done.stdout + done.stderr

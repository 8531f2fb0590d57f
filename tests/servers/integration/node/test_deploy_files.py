"""The Prometheus and Grafana files in deploy/ use only metrics that running servers export."""

import json
import re
import shutil
import subprocess
import urllib.request
from pathlib import Path

import pytest
from tests.support.clusters import running_cluster, zookeeper_spec
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT, free_ports

from quorate.testing import Sentinel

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


def names_at(port: int) -> set[str]:
    """Return the metric names exported at ``port``, including those without samples."""
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics") as response:
        text = response.read().decode()
    return set(re.findall(r"^(?:# TYPE )?([a-z_:][a-z0-9_:]*)", text, re.MULTILINE))


@pytest.fixture(scope="module")
def shown() -> set[str]:
    (sentinel_port,) = free_ports(1)
    sentinel = Sentinel(config={"metrics-port": sentinel_port})
    # A standalone server does not export the leader's metrics.
    with running_cluster(zookeeper=zookeeper_spec(3), kv=1, sentinel=sentinel, kafka=1) as cluster:
        admin, store = cluster.zookeeper.leader.ports["admin"], cluster.kv[1].ports["http"]
        ports = (admin, store, sentinel_port, cluster.kafka[1].ports["metrics"])
        return {name for port in ports for name in names_at(port)}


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

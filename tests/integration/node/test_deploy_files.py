"""The Prometheus and Grafana files in deploy/ use only metrics that running servers export."""

import json
import re
import shutil
import subprocess
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.support.ensembles import Ensemble
from tests.support.kafka import Cluster
from tests.support.kv_cluster import KvCluster
from tests.support.processes import ROOT, free_ports
from tests.support.redis import OURS, SentinelNode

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
def shown(tmp_path_factory: pytest.TempPathFactory) -> Iterator[set[str]]:
    folder = tmp_path_factory.mktemp("metrics")
    admin, sentinel_port, kafka_port = free_ports(3)
    settings = {"admin.enableServer": "true", "admin.serverAddress": "127.0.0.1", "admin.serverPort": str(admin)}
    # A one-member quorum exports the leader's metrics.
    ensemble = Ensemble(["quorate"], folder / "zookeeper", {**settings, "standaloneEnabled": "false"})
    member = ensemble.members[0]
    with member.config.open("a") as config:
        config.write(f"server.1=127.0.0.1:{member.quorum_port}:{member.election_port}\n")
    (folder / "kv").mkdir()
    lines = [f"sentinel metrics-port {sentinel_port}", "sentinel monitor m 127.0.0.1 1 1"]
    sentinel = SentinelNode(folder / "sentinel", OURS, lines)
    broker = Cluster("quorate", folder / "kafka", settings={"quorate.metrics.address": f"127.0.0.1:{kafka_port}"})
    with ensemble, KvCluster(folder / "kv", 1) as store, broker:
        sentinel.start()
        try:
            ports = (admin, int(store.http(1).rpartition(":")[2]), sentinel_port, kafka_port)
            yield {name for port in ports for name in names_at(port)}
        finally:
            sentinel.kill()


def test_alerts_use_existing_metrics(shown: set[str]) -> None:
    rules = re.findall(r"- alert: (\w+)\n +expr: (.+)\n", (RULES / "alerts.yml").read_text())
    assert len(rules) > 10
    for alert, expression in rules:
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
        pytest.skip("there is no promtool (scripts/promtool)")
    for command in (["check", "rules", "alerts.yml"], ["test", "rules", "alerts-test.yml"]):
        done = subprocess.run([promtool, *command], cwd=RULES, capture_output=True, text=True, timeout=60)
        assert done.returncode == 0, done.stdout + done.stderr

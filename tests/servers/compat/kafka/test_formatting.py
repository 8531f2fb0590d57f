"""Tests that ``kafka-storage format`` writes what Apache Kafka's tool writes, and that both servers start on either."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.servers.integration.kafka.cluster_helpers import configure, send_request
from tests.support.kafka import APACHE, CLUSTER_ID, OURS, Cluster, Node, Tools, why_no_apache
from tests.support.limits import TIMEOUT_S

from quorate.servers.kafka.protocol.batches import batches, records

pytestmark = [pytest.mark.compat, pytest.mark.slow, pytest.mark.skipif(bool(why_no_apache()), reason=why_no_apache())]

USERS = (
    *("--add-scram", 'SCRAM-SHA-256=[name=ann,password=secret,salt="N3E="]'),
    *("--add-scram", 'SCRAM-SHA-512=[name=bob,iterations=8192,salt="N3E=",saltedpassword="YCE="]'),
)
QUORUMS = ("static", "--standalone", "--initial-controllers")


@pytest.fixture(scope="module")
def tools(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Tools]:
    with Tools(Cluster(APACHE, tmp_path_factory.mktemp("unused"))) as running:
        yield running


def format_with(tool: str, node: Node, quorum: str, tools: Tools) -> None:
    address = f"{node.host}:{node.controller_port}"
    options = ["format", "--cluster-id", CLUSTER_ID, "--config", str(node.config), *USERS]
    if quorum != "static":
        configure(node, {"controller.quorum.voters": None, "controller.quorum.bootstrap.servers": address})
        options += [quorum] if quorum == "--standalone" else [quorum, f"1@{address}:abcdefghijklmnopqrstuw"]
    if tool == APACHE:
        tools.run("kafka.tools.StorageTool", *options)
    else:
        command = [sys.executable, "-m", "quorate", "tool", "kafka-storage", *options]
        subprocess.run(command, check=True, timeout=TIMEOUT_S)


def test_bootstrap_snapshot_has_the_records_of_apaches(tmp_path: Path, tools: Tools) -> None:
    [node] = Cluster(OURS, tmp_path).nodes
    found = {}
    for tool in (OURS, APACHE):
        format_with(tool, node, "--initial-controllers", tools)
        data = next(node.folder.rglob("*.checkpoint")).read_bytes()
        values = [bytes(each.value or b"") for at, batch in batches(data) for each in records(data, at, batch, 1 << 20)]
        found[tool] = {*values[1:]}  # The header has the time.
        assert "directory.id=abcdefghijklmnopqrstuw" in (node.folder / "metadata/meta.properties").read_text()
        node.folder.rename(tmp_path / tool)
    assert found[OURS] <= found[APACHE]
    assert all(b".version" in value for value in found[APACHE] - found[OURS]), "only unsupported features are missing"


@pytest.mark.soak
@pytest.mark.parametrize("quorum", QUORUMS)
@pytest.mark.parametrize(("tool", "server"), [(OURS, APACHE), (APACHE, OURS), (OURS, OURS)])
def test_server_starts_on_either_tools_format(
    tmp_path: Path, tools: Tools, tool: str, server: str, quorum: str
) -> None:
    cluster = Cluster(server, tmp_path)
    [node] = cluster.nodes
    node.formats = False
    format_with(tool, node, quorum, tools)
    with cluster:
        users = send_request(node, "DescribeUserScramCredentials", 0, users=None)["results"]
        assert {row["user"] for row in users} == {"ann", "bob"}
        assert send_request(node, "Metadata", 9, topics=[])["cluster_id"] == CLUSTER_ID

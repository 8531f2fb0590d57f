"""``quorate status``, the console, the metrics and the supervisor agree on real clusters with a cut-off member."""

import json
from pathlib import Path

import pytest
from tests.support.clusters import running_cluster
from tests.support.console import Ui, get
from tests.support.ensembles import OURS, THEIRS, Ensemble
from tests.support.kafka import APACHE
from tests.support.kafka import Cluster as KafkaCluster
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate.cli.main import main
from quorate.testing.members import Service

pytestmark = pytest.mark.slow

WAIT = ("--wait", str(TIMEOUT_S))


def serving(capsys: pytest.CaptureFixture[str], *arguments: str) -> tuple[int, list[bool]]:
    capsys.readouterr()
    code = main(["status", "--json", "--timeout", "10", *arguments])
    return code, [json.loads(line)["serving"] for line in capsys.readouterr().out.splitlines()]


@pytest.mark.parametrize(
    ("name", "metrics"),
    [
        ("kafka", "metrics"),
        ("kv", "http"),
        pytest.param("zookeeper", "admin", marks=pytest.mark.soak),
        pytest.param("registry", "", marks=pytest.mark.soak),
    ],
)
def test_a_cut_off_leader_is_red_everywhere(name: str, metrics: str, capsys: pytest.CaptureFixture[str]) -> None:
    with running_cluster(**{name: 3}) as cluster:
        service: Service = getattr(cluster, name)
        assert serving(capsys, *WAIT, *service.addresses) == (0, [True] * 3)
        leader = service.leader
        others = [address for address in service.addresses if address != leader.address]
        service.cut(leader)
        wait_until(lambda: leader.role == "electing", TIMEOUT_S, "the supervisor knows")
        assert serving(capsys, "--members-only", leader.address) == (1, [False])
        assert serving(capsys, *WAIT, *others) == (0, [True] * 2)
        if metrics:
            assert "\nquorate_ready 0" in get(f"http://127.0.0.1:{leader.ports[metrics]}/metrics").text
        if name == "kafka":
            with Ui("--data-dir", cluster.data_dir) as ui:
                wait_until(lambda: "2 of 3 members serving" in get(ui.url).text, TIMEOUT_S, "the console knows")
                assert f"Partitioned by an injected fault: {leader.name}" in get(ui.url).text
        service.heal()
        assert serving(capsys, *WAIT, *service.addresses) == (0, [True] * 3)


@pytest.mark.soak
def test_apache_zookeeper(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with Ensemble([THEIRS, OURS, THEIRS], tmp_path / "a") as mixed, Ensemble([THEIRS], tmp_path / "b") as alone:
        assert serving(capsys, *WAIT, mixed.addresses) == (0, [True] * 3)
        assert serving(capsys, *WAIT, alone.addresses) == (0, [True])
        assert serving(capsys, mixed.addresses, alone.addresses) == (1, [True, True, True, False])


@pytest.mark.soak
def test_apache_kafka_without_a_quorum(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with KafkaCluster(APACHE, tmp_path, 2) as cluster:
        first, second = cluster.nodes
        assert serving(capsys, *WAIT, first.address, second.address) == (0, [True] * 2)
        second.kill()
        wait_until(lambda: serving(capsys, first.address) == (1, [False]), TIMEOUT_S, "the broker is red")

"""The states of the export to Apache Kafka, with real processes. Our own export stands in for Apache Kafka's files.

tests/servers/compat/kafka/test_takeover.py runs Apache Kafka on the result.
"""

import asyncio
import itertools
import shutil
from collections.abc import Sequence
from pathlib import Path

import pytest
from tests.servers.integration.kafka.cluster_helpers import configure
from tests.servers.integration.kafka.raw_requests import Topic
from tests.support.kafka import OURS, Cluster, Node
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate.common import properties
from quorate.common.disk import Operation
from quorate.common.settings import IgnoredSettings, from_properties
from quorate.errors import UsageError
from quorate.node.kafka import export as kafka_export
from quorate.node.kafka.export_state import require_no_export
from quorate.node.maintenance import rejoin
from quorate.runtime.disk.file_disk import FileDisk
from quorate.servers.kafka.config import parser
from quorate.servers.kafka.quorum.kraft_import import GUARD

pytestmark = pytest.mark.slow


class KilledError(Exception):
    pass


def folder(node: Node) -> Path:
    return node.folder / "metadata" / "__cluster_metadata-0"


def export(node: Node) -> Path:
    path = str(node.config)
    settings = [*from_properties(properties.read(path), path)]
    return Path(kafka_export.export(parser.build(settings, path, "localhost", {}, IgnoredSettings(False))))


def epoch(snapshot: Path) -> int:
    return int(snapshot.stem.partition("-")[2])


def refusal(node: Node) -> str:
    node.start()
    wait_until(lambda: not node.process.alive, TIMEOUT_S, "the node refuses to start")
    return node.log()


def fill(node: Node, name: str) -> None:
    assert Topic(node, name).create().produce(name.encode()) == 0


def assert_serves(cluster: Cluster, *names: str) -> None:
    cluster.start()
    cluster.serving()
    for name in names:
        topic = Topic(cluster.nodes[0], name)
        wait_until(lambda topic=topic: topic.fetch()["error_code"] == 0, TIMEOUT_S, f"{name} has a leader")  # type: ignore[misc]
        assert topic.record_keys() == [name.encode()]


def test_export_may_be_killed_at_each_step(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with Cluster(OURS, tmp_path) as cluster:
        [node] = cluster.nodes
        fill(node, "first")
        node.stop()
        # The snapshot has no voters, so a dynamic quorum could not start on it.
        static = node.config.read_text()
        configure(node, {"controller.quorum.voters": None, "controller.quorum.bootstrap.servers": "a:1"})
        with pytest.raises(UsageError, match="must name a majority of the controllers 1"):
            export(node)
        node.config.write_text(static)
        first = export(node)
        with pytest.raises(UsageError, match="Apache Kafka can start"):
            export(node)
        (folder(node) / "quorum-state").write_text('{"leaderId":-1,"leaderEpoch":101}')
        assert_serves(cluster, "first")
        fill(node, "second")
        node.stop()
        # The imported epoch is in Quorate's log, for controllers that never had this file.
        (folder(node) / "quorum-state").unlink()
        live = shutil.copytree(folder(node), tmp_path / "live")
        expected = export(node)
        content = expected.read_bytes()
        assert epoch(first) < 101 < epoch(expected)

        execute, left = kafka_export._execute, 0

        def interrupted(disk: FileDisk, loop: asyncio.AbstractEventLoop, operations: Sequence[Operation]) -> None:
            nonlocal left
            for operation in operations:
                if (left := left - 1) == 0:
                    raise KilledError
                execute(disk, loop, [operation])

        monkeypatch.setattr(kafka_export, "_execute", interrupted)
        for step in itertools.count(1):
            shutil.rmtree(folder(node))
            shutil.copytree(live, folder(node))
            left = step
            with pytest.raises(KilledError):
                export(node)
            if is_done := expected.exists():
                require_no_export(str(folder(node).parent))
            else:
                assert [*folder(node).glob("quorate-*.log")], "Apache Kafka must not start"
                with pytest.raises(UsageError, match="export to Apache Kafka is not finished"):
                    require_no_export(str(folder(node).parent))
                assert export(node) == expected
            assert {path: path.read_bytes() for path in folder(node).iterdir() if path.is_file()} == {expected: content}
            if is_done:
                break
        assert_serves(cluster, "first", "second")


def test_controller_that_has_offered_finishes_or_cancels_before_it_starts(tmp_path: Path) -> None:
    with Cluster(OURS, tmp_path, 2) as cluster:
        one, two = cluster.nodes
        offers = [folder(node) / "quorate" / "offers" for node in cluster.nodes]

        def offer() -> None:
            for node in cluster.nodes:
                node.kill()
                with pytest.raises(UsageError, match="the export is not finished"):
                    export(node)

        fill(one, "first")
        offer()
        for each in offers:
            shutil.rmtree(each)
        assert_serves(cluster, "first")
        fill(one, "second")
        offer()
        shutil.copytree(offers[1], offers[0], dirs_exist_ok=True)
        snapshot = export(one)
        assert "run quorate kafka --export again" in refusal(two)
        shutil.copytree(next(folder(one).glob("quorate-*/offers")), offers[1], dirs_exist_ok=True)
        assert export(two).read_bytes() == snapshot.read_bytes()
        assert_serves(cluster, "first", "second")


def test_two_histories_are_refused_until_the_operator_chooses(tmp_path: Path) -> None:
    with Cluster(OURS, tmp_path) as cluster:
        [node] = cluster.nodes
        fill(node, "first")
        node.stop()
        assert (folder(node) / GUARD).exists()
        ours = shutil.copytree(folder(node), tmp_path / "ours")
        assert_serves(cluster)
        fill(node, "second")
        node.stop()
        # As if Apache Kafka had run without an export, and had created the second topic.
        theirs = export(node)
        shutil.copytree(ours, folder(node), dirs_exist_ok=True)
        (folder(node) / "quorum-state").write_text(f'{{"leaderId":1,"leaderEpoch":{epoch(theirs)}}}')
        with pytest.raises(UsageError, match="two histories"):
            export(node)
        assert "two histories" in refusal(node)
        assert not [*node.folder.glob("data/*-stray")]

        rejoin.kafka_controller(str(node.config))
        assert theirs.exists()
        assert_serves(cluster, "first", "second")

"""Tests for the formatting of a Kafka node, and for its refusal of directories that are not formatted."""

import os
import re
import shlex
import shutil
import subprocess
import sys
from argparse import Namespace
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.servers.integration.kafka.cluster_helpers import configure
from tests.servers.integration.kafka.test_deletion_safety import RECORDS, create, read, startup_error
from tests.support.kafka import CLUSTER_ID, OURS, Cluster, Node
from tests.support.limits import TIMEOUT_S

from quorate.cli.commands import kafka
from quorate.cli.commands.tool import server
from quorate.cluster.data_dir import DataFolder
from quorate.cluster.services.table import ClusterOptions
from quorate.cluster.uniform import formatting
from quorate.common.settings import IgnoredSettings
from quorate.errors import UsageError
from quorate.node.kafka import directories
from quorate.node.maintenance import rejoin
from quorate.node.maintenance.format_kafka import format_kafka, load
from quorate.servers.consensus.paxos.host import JOINING
from quorate.servers.kafka.quorum.member import FOLDER

pytestmark = pytest.mark.slow

DYNAMIC: dict[str, object] = {"controller.quorum.voters": None, "controller.quorum.bootstrap.servers": "a:1,b:1"}
DIRECTORY = "abcdefghijklmnopqrstuw"


def files(folder: Path) -> dict[Path, bytes | None]:
    return {path: path.read_bytes() if path.is_file() else None for path in folder.rglob("*")}


def joins(node: Node) -> bool:
    return any(node.folder.rglob(JOINING))


def refusal(node: Node) -> str:
    """Return the message of a start that must fail, and must change nothing."""
    before = files(node.folder)
    message = startup_error(node)
    assert files(node.folder) == before
    return message


def follow(message: str) -> None:
    """Run the only command in a message."""
    (command,) = re.findall(r"`quorate (format .*?)`", message)
    subprocess.run([sys.executable, "-m", "quorate", *shlex.split(command)], check=True, timeout=TIMEOUT_S)


def storage(node: Node, options: str = "") -> None:
    server.storage(["format", "-t", CLUSTER_ID, "-c", str(node.config), *options.split()])


@pytest.fixture(autouse=True)
def keep_umask() -> Iterator[None]:
    before = os.umask(0o22)
    yield
    os.umask(before)


def test_node_refuses_unformatted_directories_and_its_commands_help(tmp_path: Path) -> None:
    cluster = Cluster(OURS, tmp_path)
    [node] = cluster.nodes
    node.formats = False
    data, second, volume = node.folder / "data", node.folder / "second", tmp_path / "volume"
    follow(refusal(node))
    with cluster:
        create(cluster, "orders", [1])
        node.stop()
        data.rename(volume)
        data.mkdir()
        assert f"{data} is not formatted. If a volume is not mounted, mount it." in refusal(node)
        volume.replace(data)
        configure(node, {"log.dirs": f"{data},{second}"})
        follow(refusal(node))
        node.start()
        cluster.serving()
        assert read(cluster, "orders") == RECORDS


def test_founders_and_joiners(tmp_path: Path) -> None:
    cluster = Cluster(OURS, tmp_path, 1, controllers=3)
    (founder, joiner, dynamic), [broker] = cluster.controllers, cluster.nodes
    summary = format_kafka(load(str(founder.config)), "", joins=False)
    cluster_id = directories.survey(load(str(founder.config))).cluster_id
    assert f"--new-cluster --cluster-id={cluster_id}`" in summary
    for node, given, is_joiner in ((joiner, "", True), (joiner, "ID", True), (broker, "", False)):
        with pytest.raises(UsageError, match="--cluster-id: expected"):
            format_kafka(load(str(node.config)), given, joins=is_joiner)
    format_kafka(load(str(joiner.config)), cluster_id, joins=True)
    configure(dynamic, DYNAMIC)
    assert "--join --cluster-id=" in format_kafka(load(str(dynamic.config)), "", joins=False)
    assert [joins(node) for node in cluster.controllers] == [False, True, False]


def test_one_bootstrap_server_does_not_make_a_controller_the_only_one(tmp_path: Path) -> None:
    node = Cluster(OURS, tmp_path, 3).node(1)
    configure(node, {**DYNAMIC, "controller.quorum.bootstrap.servers": "a:1"})
    config = load(str(node.config))
    with pytest.raises(UsageError, match="--join --cluster-id ID"):
        directories.survey(config).require_startable()
    format_kafka(config, "", joins=False)
    (node.folder / "data/orders-0").mkdir()
    (node.folder / "metadata/__cluster_metadata-0/quorate").mkdir()
    rejoin.kafka_controller(str(node.config))
    assert joins(node)
    directories.survey(config).require_startable()


def test_formatted_directory_is_never_overwritten(tmp_path: Path) -> None:
    node = Cluster(OURS, tmp_path, 3).node(1)
    node.format()
    config, before = load(str(node.config)), files(node.folder)
    for is_joiner in (False, True):
        with pytest.raises(UsageError, match="is already formatted"):
            format_kafka(config, "", joins=is_joiner)
    assert files(node.folder) == before
    shutil.rmtree(node.folder / "data")
    with pytest.raises(UsageError, match="use --join"):
        format_kafka(config, "", joins=False)
    with pytest.raises(UsageError, match=f"belongs to the cluster {CLUSTER_ID}"):
        format_kafka(config, "another", joins=True)
    format_kafka(config, "", joins=True)
    assert not joins(node), "a new log directory must not cost the controller its vote"


@pytest.mark.parametrize("lost", ["data/orders-0", "metadata/__cluster_metadata-0/quorate/log"])
def test_data_without_meta_properties_is_not_formatted(tmp_path: Path, lost: str) -> None:
    [node] = Cluster(OURS, tmp_path).nodes
    (node.folder / lost).mkdir(parents=True)
    with pytest.raises(UsageError, match="restore the file"):
        storage(node)
    assert not any(node.folder.rglob("meta.properties"))


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ("", "you must specify one of the following"),
        ("-s -N", "not allowed with"),
        ("-I 1@a:1", "invalid voter"),
        ("-I 1@a:1:short", "not a valid id"),
        (f"-I 1@a:1:{DIRECTORY},1@b:1:{DIRECTORY}", "more than once"),
        ("-N -S SCRAM-SHA-1=[name=a,password=hidden]", "is not supported"),
        ("-N -S SCRAM-SHA-256=[name=a,password=x,hidden]", "expected only name="),
        ("-N -S SCRAM-SHA-256=[password=hidden]", "must supply 'name'"),
        ("-N -S SCRAM-SHA-256=[name=a]", "must supply one of"),
        ("-N -S SCRAM-SHA-256=[name=a,saltedpassword=YCE=]", "must supply 'salt'"),
        ("-N -S SCRAM-SHA-256=[name=a,password=hidden,iterations=1]", "'iterations' value"),
    ],
)
def test_invalid_option_of_kafka_storage_changes_nothing(tmp_path: Path, options: str, expected: str) -> None:
    [node] = Cluster(OURS, tmp_path).nodes
    configure(node, DYNAMIC)
    with pytest.raises(UsageError, match=expected) as raised:
        storage(node, options)
    assert ("hidden" in str(raised.value), files(node.folder)) == (False, {})


@pytest.mark.parametrize(("prefix", "formats_rest"), [("KAFKA_", False), ("KAFKA_CFG_", True)])
def test_variables_format_as_their_image_does(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, prefix: str, formats_rest: bool
) -> None:
    monkeypatch.setenv(f"{prefix}LOG_DIRS", f"{tmp_path}/first,{tmp_path}/second")
    source = kafka._Source(Namespace(file=None, override=[], salvage=[]), IgnoredSettings())
    config = source.build(source.settings, IgnoredSettings())
    source.format(config)
    directories.survey(config).require_startable()
    shutil.rmtree(tmp_path / "second")
    source.format(config)
    assert (tmp_path / "second").exists() == formats_rest


def test_up_founds_a_cluster_only_if_no_member_has_metadata(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PARTITIONS", "2")
    settings = {
        "config.providers": "env",
        "config.providers.env.class": "org.apache.kafka.common.config.provider.EnvVarConfigProvider",
        "num.partitions": "${env:PARTITIONS}",
    }

    def start() -> tuple[str, list[bool]]:
        """Return the cluster id, and whether each member is a joiner."""
        folder = DataFolder(str(tmp_path), ClusterOptions(settings={"kafka": settings}))
        folder.choose_ports(3, None)
        folder.write(["kafka"])
        for number in (1, 2, 3):
            formatting.prepare(folder, "kafka", number)
        os.close(folder.lock)
        (cluster,) = {directories.survey(load(str(member / "server.properties"))).cluster_id for member in members}
        return cluster, [any(member.rglob(JOINING)) for member in members]

    members = [tmp_path / f"kafka/{number}" for number in (1, 2, 3)]
    first, joiners = start()
    assert (bool(first), joiners) == (True, [False] * 3)
    (members[2] / "data" / FOLDER / "journal").mkdir(parents=True)
    for member in members[:2]:
        shutil.rmtree(member)
    assert start() == (first, [True, True, False])
    shutil.rmtree(tmp_path / "kafka")
    second, joiners = start()
    assert (second in ("", first), joiners) == (False, [False] * 3)

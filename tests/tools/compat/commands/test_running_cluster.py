"""The commands find a running ``quorate up``, print JSON, and report an error in one line."""

from base64 import b64decode
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.support.commands import ESCAPES, Commands
from tests.support.processes import free_ports

from quorate.testing import Cluster, Kafka, Kv, Registry, ZooKeeper

PATIENT = ("--timeout", "120")


@pytest.fixture(scope="module")
def data_dir() -> Iterator[str]:
    with Cluster(kafka=1, zookeeper=1, kv=1, registry=1) as cluster:
        yield cluster.data_dir


@pytest.fixture
def quorate(data_dir: str, monkeypatch: pytest.MonkeyPatch) -> Commands:
    monkeypatch.setenv("QUORATE_DATA_DIR", data_dir)
    return Commands()


def test_kafka_and_zookeeper_are_found(quorate: Commands) -> None:
    patient = Commands(*PATIENT)
    patient.output("topic", "create", "found")
    assert patient.piped(b"a=1\nb=\nc=3", "topic", "produce", "found", "--key-separator", "=").startswith(b"produced 3")
    assert patient.output("topic", "consume", "found", "--key-separator", ":") == b"a:1\nb:\nc:3\n"
    assert patient.json("group", "list") == []
    assert {"path": "/zookeeper"} in patient.json("znode", "list")


def test_kv_and_registry_escape_stored_data_and_keep_it_in_json(quorate: Commands) -> None:
    patient = Commands(*PATIENT)
    patient.output("kv", "set", ESCAPES, f"{ESCAPES}\udcff")
    (item,) = patient.json("kv", "get", ESCAPES)
    assert (item["key"], b64decode(item["value_base64"])) == (ESCAPES, ESCAPES.encode() + b"\xff")
    assert patient.on_terminal("kv", "get", ESCAPES)[:-1].isprintable()
    assert patient.output("kv", "list", ESCAPES).decode().replace("\t", "")[:-1].isprintable()
    assert patient.json("kv", "delete", ESCAPES) == [{"key": ESCAPES, "deleted": True}]
    assert patient.json("registry", "register", "web", "--id", "web-1", "--tag", ESCAPES) == [{"id": "web-1"}]
    assert patient.output("registry", "list").decode().replace("\n", "").isprintable()
    assert patient.json("registry", "deregister", "web-1") == [{"id": "web-1", "deleted": True}]


def test_commands_about_the_cluster_print_json(quorate: Commands, tmp_path: Path) -> None:
    members = quorate.json("status", "--wait", "120")
    assert {(row["service"], row["serving"], row["problem"]) for row in members} == {
        (service, True, None) for service in ("zookeeper", "kv", "consul", "kafka")
    }
    assert {row["client"] for row in quorate.json("fault", "members")} == {row["address"] for row in members}
    assert {(row["id"], row["role"]) for row in quorate.json("member", "list")} == {(1, "leader")}
    assert [row["member"] for row in quorate.json("logs", "kafka", "-n", "1")] == ["kafka/1"]
    assert quorate.json("backup", "kv", str(tmp_path / "backup"))[0]["folder"] == str(tmp_path / "backup")


def test_credentials_of_the_running_cluster_are_used() -> None:
    kafka, zookeeper = Kafka(sasl="SCRAM-SHA-256", tls="mutual"), ZooKeeper(sasl=True, tls=True)
    with Cluster(kafka=kafka, zookeeper=zookeeper) as cluster:
        quorate = Commands("--data-dir", cluster.data_dir, *PATIENT)
        assert quorate.json("topic", "create", "secured") == [{"name": "secured", "created": True}]
        assert quorate.json("znode", "create", "/secured") == [{"path": "/secured"}]
    with Cluster(kv=Kv(tls=True), registry=Registry(token="management", tls=True)) as cluster:
        quorate = Commands("--data-dir", cluster.data_dir, *PATIENT)
        assert quorate.json("registry", "register", "web", "--id", "web-1") == [{"id": "web-1"}]
        assert quorate.json("kv", "set", "key", "value") == [{"key": "key", "version": 1}]


@pytest.mark.parametrize(("command", "service"), [("topic", "Kafka"), ("group", "Kafka"), ("znode", "ZooKeeper")])
def test_closed_port_is_reported_without_retries(command: str, service: str) -> None:
    address = f"127.0.0.1:{free_ports(1)[0]}"
    message = Commands("--address", address, *PATIENT).error(command, "list")
    assert message == f"cannot reach {service} at {address}: connection refused"


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["topic", "list", "--address", "nowhere"], "'nowhere' is not an address, expected HOST:PORT"),
        (["topic", "list", "--user", "alice"], "--user requires a password"),
        (["topic", "list", "--command-config", "/nowhere"], "/nowhere: cannot be read: no such file or directory"),
        (["topic", "consume", "t", "--since", "noon"], "expected for example 10m"),
        (["topic", "consume", "t", "--last", "1", "--offset", "1"], "not allowed with"),
        (["topic", "produce", "t", "--tombstone"], "--tombstone requires --key"),
        (["topic", "create", "é"], "is not a topic name"),
        (["topic", "alter", "t"], "there is nothing to alter"),
        (["topic", "alter", "t", "-c", "a=1", "--delete-config", "a"], "a is in both --config and --delete-config"),
        (["group", "reset", "g"], "--to-earliest --to-latest --to-offset --to-time --shift-by is required"),
        (["group", "reset", "g", "--to-time", ""], "expected for example 10m"),
        (["group", "reset", "g", "--shift-by", "x"], "expected a number such as 10 or -10"),
        (["group", "reset", "g", "--to-latest", "--topic", "t:"], "expected a number"),
        (["znode", "delete", "/", "-R"], "the root znode cannot be deleted"),
    ],
)
def test_usage_error(quorate: Commands, words: list[str], message: str) -> None:
    assert message in quorate.error(*words, status=2)

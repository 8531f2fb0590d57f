"""Starts real nodes from variables, overrides and older directories, and with configurations that must be refused."""

import re
import socket
import ssl
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
import trustme
from confluent_kafka import Consumer, KafkaError, Producer
from confluent_kafka.admin import AdminClient
from tests.support import kafka
from tests.support.kafka import APACHE, OURS, Cluster
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ServerProcess, free_ports, wait_until

HOST = "127.0.0.1"
API_VERSIONS = bytes.fromhex("0000000a 0012 0000 00000001 ffff")
COMMAND = [sys.executable, "-m", "quorate", "kafka"]


def with_variables(variables: Mapping[str, object]) -> list[str]:
    return ["env", *(f"{name}={value}" for name, value in variables.items())]


@contextmanager
def running(folder: Path, variables: Mapping[str, object], *arguments: str) -> Iterator[ServerProcess]:
    process = ServerProcess([*COMMAND, *arguments], folder / "node.log", with_variables(variables))
    process.start()
    try:
        wait_until(lambda: ": ready" in process.output() or not process.alive, TIMEOUT_S, "the node is ready")
        assert process.alive, process.output()
        yield process
    finally:
        process.kill()


def write(client: dict[str, Any], *, transactional: bool = False) -> None:
    errors: list[KafkaError | None] = []
    producer = Producer({**client, **({"transactional.id": "writer"} if transactional else {})})
    if transactional:
        producer.init_transactions(TIMEOUT_S)
        producer.begin_transaction()
    producer.produce("orders", b"first", on_delivery=lambda error, _: errors.append(error))
    producer.flush(TIMEOUT_S)
    assert errors == [None]
    if transactional:
        producer.commit_transaction(TIMEOUT_S)


def read_in_group(client: dict[str, Any]) -> bytes | None:
    consumer = Consumer({**client, "group.id": "readers", "auto.offset.reset": "earliest"})
    try:
        consumer.subscribe(["orders"])
        while (message := consumer.poll(TIMEOUT_S)) is not None and message.error() is not None:
            continue
        assert message is not None
        return message.value()
    finally:
        consumer.close()


def test_node_without_roles_serves_groups_and_transactions(tmp_path: Path) -> None:
    """Only the addresses and the directory differ from a start without variables, so that tests can run in parallel."""
    port, controller = free_ports(2)
    variables = {
        "KAFKA_LISTENERS": f"PLAINTEXT://{HOST}:{port},CONTROLLER://{HOST}:{controller}",
        "KAFKA_LOG_DIRS": tmp_path / "data",
        "KAFKA_PORT": "tcp://10.0.0.1:9092",
        "KAFKA_SERVICE_HOST": "10.0.0.1",
        "CLUSTER_ID": "any text",
    }
    with running(tmp_path, variables, "--strict-config", "--override", "group.initial.rebalance.delay.ms=0"):
        client: dict[str, Any] = {"bootstrap.servers": f"{HOST}:{port}"}
        write(client, transactional=True)
        assert read_in_group(client) == b"first"
        assert AdminClient(client).list_topics(timeout=TIMEOUT_S).cluster_id == "any text"


def test_bitnami_users_log_in_with_every_mechanism(tmp_path: Path) -> None:
    port, inside, controller = free_ports(3)
    (tmp_path / "passwords").write_text('first-"secret,second-secret\n')
    variables = {
        "KAFKA_CFG_NODE_ID": 0,
        "KAFKA_CFG_PROCESS_ROLES": "controller,broker",
        "KAFKA_CFG_CONTROLLER_QUORUM_VOTERS": f"0@{HOST}:{controller}",
        "KAFKA_CFG_LISTENERS": f"CLIENT://{HOST}:{port},INTERNAL://{HOST}:{inside},CONTROLLER://{HOST}:{controller}",
        "KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP": ",".join(
            f"{name}:SASL_PLAINTEXT" for name in ("CLIENT", "INTERNAL", "CONTROLLER")
        ),
        "KAFKA_CFG_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
        "KAFKA_CFG_INTER_BROKER_LISTENER_NAME": "INTERNAL",
        "KAFKA_CFG_SASL_MECHANISM_CONTROLLER_PROTOCOL": "PLAIN",
        "KAFKA_CFG_SASL_MECHANISM_INTER_BROKER_PROTOCOL": "SCRAM-SHA-512",
        "KAFKA_CFG_LOG_DIRS": tmp_path / "data",
        "KAFKA_KRAFT_CLUSTER_ID": "abcdefghijklmnopqrstuv",
        "KAFKA_CLIENT_USERS": "ann,bob",
        "KAFKA_CLIENT_PASSWORDS_FILE": tmp_path / "passwords",
        "KAFKA_CONTROLLER_PASSWORD": "controller-secret",
        "KAFKA_INTER_BROKER_PASSWORD": "broker-secret",
    }

    def client(port: int, mechanism: str, user: str, password: str) -> dict[str, Any]:
        login = {"sasl.mechanism": mechanism, "sasl.username": user, "sasl.password": password}
        return {"bootstrap.servers": f"{HOST}:{port}", "security.protocol": "SASL_PLAINTEXT", **login}

    with running(tmp_path, variables, "--strict-config") as process:
        write(client(port, "PLAIN", "ann", 'first-"secret'), transactional=True)
        write(client(port, "SCRAM-SHA-256", "bob", "second-secret"))
        write(client(port, "SCRAM-SHA-512", "ann", 'first-"secret'))
        write(client(inside, "SCRAM-SHA-512", "user", "broker-secret"))
        errors: list[KafkaError] = []
        intruder = Producer({**client(port, "SCRAM-SHA-256", "bob", "guess"), "error_cb": errors.append})

        def is_refused() -> bool:
            intruder.poll(0)
            return any(error.code() == KafkaError._AUTHENTICATION for error in errors)

        wait_until(is_refused, TIMEOUT_S, "a wrong password is refused")
        assert "-secret" not in process.output()
    assert "cluster.id=abcdefghijklmnopqrstuv" in (tmp_path / "data" / "meta.properties").read_text()


def test_bitnami_certificates_secure_a_listener(tmp_path: Path) -> None:
    port, controller = free_ports(2)
    folder = tmp_path / "certs"
    folder.mkdir()
    authority = trustme.CA()
    issued = authority.issue_cert(HOST)
    chain, key, trusted = (folder / f"kafka.{name}" for name in ("keystore.pem", "keystore.key", "truststore.pem"))
    for path, blob in (
        (chain, issued.cert_chain_pems[0]),
        (key, issued.private_key_pem),
        (trusted, authority.cert_pem),
    ):
        path.write_bytes(blob.bytes())
    variables = {
        "KAFKA_CFG_LISTENERS": f"SSL://{HOST}:{port},CONTROLLER://{HOST}:{controller}",
        "KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP": "SSL:SSL,CONTROLLER:SSL",
        "KAFKA_CFG_INTER_BROKER_LISTENER_NAME": "SSL",
        "KAFKA_CFG_LOG_DIRS": tmp_path / "data",
        "KAFKA_MOUNTED_CONF_DIR": tmp_path,
        "KAFKA_TLS_TYPE": "PEM",
    }
    with running(tmp_path, variables, "--strict-config") as process:
        client = {"bootstrap.servers": f"{HOST}:{port}", "security.protocol": "SSL", "ssl.ca.location": str(trusted)}
        write({**client, "ssl.certificate.location": str(chain), "ssl.key.location": str(key)})
        context = ssl.create_default_context(cafile=trusted)
        with (
            socket.create_connection((HOST, port), TIMEOUT_S) as connection,
            suppress(ssl.SSLError, ConnectionError),
            context.wrap_socket(connection, server_hostname=HOST) as anonymous,
        ):
            anonymous.sendall(API_VERSIONS)
            assert anonymous.recv(1) == b"", process.output()


def test_broker_id_may_exceed_the_limit_of_controllers(tmp_path: Path) -> None:
    with Cluster(OURS, tmp_path, first=2_000_000_000, controllers=1) as cluster:
        write({"bootstrap.servers": cluster.nodes[0].address})


@pytest.mark.skipif(bool(kafka.why_no_apache()), reason=kafka.why_no_apache())
def test_directories_from_before_directory_ids_get_one(tmp_path: Path) -> None:
    """Apache Kafka writes the metadata of 3.6, which names no directories. Version 0 is left from ZooKeeper mode."""
    cluster = Cluster(APACHE, tmp_path)
    [node] = cluster.nodes
    options = ["--cluster-id", "old", "--release-version", "3.6", "--config", str(node.config)]
    subprocess.run(kafka.java("kafka.tools.StorageTool", "format", *options), check=True, timeout=TIMEOUT_S)
    with cluster:
        client = {"bootstrap.servers": node.address}
        write(client)
        node.stop()
        old = {"data": "version=0\nbroker.id=1\ncluster.id=old", "metadata": "version=1\nnode.id=1\ncluster.id=old"}
        for name, text in old.items():
            (node.folder / name / "meta.properties").write_text(text)
        node.kind = OURS
        ids = []
        for _ in range(2):
            node.start()
            cluster.serving()
            assert read_in_group({**client, "enable.auto.commit": False}) == b"first"
            node.stop()
            texts = [(node.folder / name / "meta.properties").read_text() for name in old]
            ids.append(re.findall(r"directory\.id=(\S{22})", "".join(texts)))
        assert ids[0] == ids[1]
        assert len(set(ids[0])) == 2


def files(folder: Path) -> dict[Path, bytes | None]:
    return {path: path.read_bytes() if path.is_file() else None for path in folder.rglob("*")}


@pytest.mark.parametrize(
    ("variables", "arguments", "expected"),
    [
        ({"KAFKA_NUM_PARTITIONS": "many"}, [], "KAFKA_NUM_PARTITIONS: num.partitions: Invalid value many"),
        ({"KAFKA_MIN_INSYNC_REPLICA": "2"}, [], "KAFKA_MIN_INSYNC_REPLICA: min.insync.replica: unknown setting"),
        ({"KAFKA_JMX_PORT": "1"}, ["--strict-config"], "KAFKA_JMX_PORT: jmx.port: unknown setting"),
        ({}, ["--override", "node.id"], "--override: node.id: Invalid value"),
        ({}, ["--override", "log.dirs={folder}/a/b,{folder}/a/b/"], "--override: log.dirs: names one folder twice"),
        ({"KAFKA_LOG_DIRS": "{folder}/a/b,{folder}/other"}, [], "other: it belongs to node 7, but node.id is 1"),
        ({"KAFKA_LOG_DIRS": "{folder}/old"}, [], "old holds partitions whose metadata is in ZooKeeper"),
        ({"KAFKA_LISTENERS": "PLAINTEXT://{busy},CONTROLLER://{free}"}, [], "LISTENERS: listeners: cannot listen"),
        ({"KAFKA_LOG_DIRS": "{folder}/a/b", "KAFKA_SKIP_KRAFT_STORAGE_INIT": "yes"}, [], "a/b is not formatted"),
        (
            {
                "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": "PLAINTEXT:SSL,CONTROLLER:PLAINTEXT",
                "KAFKA_SSL_KEYSTORE_LOCATION": "{folder}/missing.jks",
            },
            [],
            "missing.jks",
        ),
    ],
)
def test_bad_configuration_gets_one_error_and_changes_no_data(
    tmp_path: Path, variables: dict[str, str], arguments: list[str], expected: str
) -> None:
    for name, text in (
        ("other", "version=1\nnode.id=7\ncluster.id=c"),
        ("old", "version=0\nbroker.id=1\ncluster.id=c"),
    ):
        (tmp_path / name / "orders-0").mkdir(parents=True)
        (tmp_path / name / "meta.properties").write_text(text)
    before = files(tmp_path)
    port, controller, used = free_ports(3)
    names = {"folder": tmp_path, "free": f"{HOST}:{controller}", "busy": f"{HOST}:{used}"}
    variables = {
        "KAFKA_PROCESS_ROLES": "broker,controller",
        "KAFKA_NODE_ID": "1",
        "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
        "KAFKA_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS": "{free}",
        "KAFKA_LISTENERS": f"PLAINTEXT://{HOST}:{port},CONTROLLER://{{free}}",
        "KAFKA_LOG_DIRS": "{folder}/a/b",
        **variables,
    }
    command = [word.format_map(names) for word in (*with_variables(variables), *COMMAND, *arguments)]
    with socket.create_server((HOST, used)):
        result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=TIMEOUT_S)
    assert result.returncode in (2, 75)
    [error] = [line for line in result.stderr.splitlines() if " INFO " not in line]
    assert expected.format_map(names) in error
    # As in the images, an empty directory is formatted before the server checks the rest.
    assert {path: data for path, data in files(tmp_path).items() if not path.is_relative_to(tmp_path / "a")} == before

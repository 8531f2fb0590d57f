"""Configurations in the shapes that people use: each one that Apache Kafka accepts serves a produce and a consume.

A case in ``corpus/*.yml`` has these fields:

- ``nodes``: each has a ``file`` (after an optional ``base``) or only ``variables``. ``overrides`` are ``--override``
  options. ``format`` has arguments for kafka-storage; without it, Quorate formats its own directories. ``number``
  replaces ``@N@``.
- ``files``: other files, by path.
- ``client``: librdkafka's settings. The default is localhost:9092, and the user alice.
- ``ci``: present if CI starts the case. ``make soak`` starts the others.
- ``refused``: present if Apache Kafka refuses the configuration.

The test replaces ports by free ones, and moves absolute paths into a temporary directory. ``/etc/tls`` has generated
keys, and ``@NAME@`` stands for the text of a file there.
"""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from functools import cache
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
import trustme
import yaml
from confluent_kafka import KafkaError, KafkaException
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, load_pem_private_key
from tests.support import key_stores
from tests.support.kafka import APACHE, CLUSTER_ID, OURS, Cluster, Tools, format_file, java, why_no_apache
from tests.support.kafka_round_trip import TOPIC, round_trip
from tests.support.limits import TIMEOUT_S
from tests.support.processes import SMALL_JAVA, ServerProcess, free_ports, wait_until

pytestmark = pytest.mark.skipif(bool(why_no_apache()), reason=why_no_apache())

CASES: dict[str, dict[str, Any]] = {
    name: case
    for file in sorted(Path(__file__).with_name("corpus").glob("*.yml"))
    for name, case in yaml.safe_load(file.read_text()).items()
}
ACCEPTED = [name for name, case in CASES.items() if "refused" not in case]
CLIENT = {"bootstrap.servers": "localhost:9092", "broker.address.family": "v4"}
PORT = re.compile(r"(?<=:)\d{4,5}\b")
PATH = re.compile(r"(?<![\w/])(?=/(?:bitnami|data|etc|mnt|opt|tmp|var)/)")


@pytest.fixture(scope="module")
def tools(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Tools]:
    with Tools(Cluster(APACHE, tmp_path_factory.mktemp("unused"), size=0)) as running:
        yield running


@pytest.fixture(scope="module")
def keys(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("tls")
    authority = trustme.CA()
    authority.cert_pem.write_to_path(folder / "ca.pem")
    key_stores.pkcs12_trust_store(authority, folder / "truststore.p12")
    key_stores.trust_store(authority, folder / "truststore.jks", "JKS")
    key_stores.Holder(authority, folder, "alice")
    broker = key_stores.Holder(authority, folder, "kafka", host="localhost")
    broker.jks()
    # Apache Kafka reads only PKCS #8.
    key = load_pem_private_key(broker.key.read_bytes(), None)
    broker.key.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    (folder / "kafka-with-key.pem").write_bytes(broker.key.read_bytes() + broker.pem.read_bytes())
    return folder


class Deployment:
    """The files, ports and nodes of one case, under the directory ``root``."""

    def __init__(self, case: dict[str, Any], root: Path, keys: Path, tools: Tools) -> None:
        self.root = root
        self._keys = shutil.copytree(keys, root / "etc" / "tls")
        self._port = cache(lambda written: str(free_ports(1)[0]))
        for path, text in case.get("files", {}).items():
            file = Path(self.localize(path))
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(text)
        self.nodes = [CorpusNode(self, root / f"node-{at}", node, tools) for at, node in enumerate(case["nodes"])]
        client = {**CLIENT, **case.get("client", {})}
        if "SSL" in client.get("security.protocol", ""):
            client["ssl.ca.location"] = "/etc/tls/ca.pem"
        if client.get("sasl.mechanism", "").startswith(("PLAIN", "SCRAM")):
            client |= {"sasl.username": "alice", "sasl.password": "alice-secret"}
        self.client = {name: self.localize(value) for name, value in client.items()}

    def localize(self, text: object, number: int = 0) -> str:
        """Replace the ports, paths and placeholders."""
        text = PORT.sub(lambda port: self._port(port[0]), str(text).replace("@N@", str(number)))
        text = PATH.sub(str(self.root), text)
        return re.sub(
            r"@(\w+\.(?:pem|key))@",
            lambda name: (self._keys / name[1]).read_text().strip().replace("\n", " \\\n"),
            text,
        )


class CorpusNode:
    """One node. ``effective`` is the server.properties that results from its file, variables and overrides."""

    def __init__(self, deployment: Deployment, folder: Path, node: dict[str, Any], tools: Tools) -> None:
        def localize(text: object) -> str:
            return deployment.localize(text, node.get("number", 0))

        folder.mkdir()
        self._tools = tools
        self._log = folder / "log"
        self._format = localize(node.get("format", "")).split()
        self._variables = {name: localize(value) for name, value in node.get("variables", {}).items()}
        self._environment = ["env", *[f"{name}={value}" for name, value in self._variables.items()]]
        overrides = [localize(setting) for setting in node.get("overrides", ())]
        self._arguments = [word for setting in overrides for word in ("--override", setting)]
        self.effective = folder / "effective.properties"
        self._has_file = "file" in node
        if self._has_file:
            text = localize(node.get("base", "") + node["file"])
            (folder / "server.properties").write_text(text)
            self._arguments.insert(0, str(folder / "server.properties"))
            self.effective.write_text("\n".join([text, *overrides]))
        else:
            # Bitnami's image maps the names as Apache's does, after a longer prefix.
            entries = [entry.replace("KAFKA_CFG_", "KAFKA_", 1) for entry in self._environment[1:]]
            (folder / "variables").write_text("\0".join(entries))
            tools.run("ServerProperties", "write", str(self.effective), str(folder / "variables"))

    def apache_verdict(self) -> str:
        return self._tools.run("ServerProperties", "check", str(self.effective)).splitlines()[-1]

    def format(self) -> None:
        """Format a node that has a file, but no arguments for Apache's tool."""
        if self._has_file and not self._format:
            with patch.dict(os.environ, self._variables):
                format_file(self.effective)

    def process(self, kind: str) -> ServerProcess:
        """Format the directories if necessary, and return the node's process, which is not started yet."""
        if self._format or kind == APACHE:
            options = ("--cluster-id", CLUSTER_ID, "--config", str(self.effective), *self._format)
            self._tools.run("kafka.tools.StorageTool", "format", *options)
        if kind == OURS:
            command = [sys.executable, "-m", "quorate", "kafka", *self._arguments]
        else:
            options = (*SMALL_JAVA, *self._variables.get("KAFKA_OPTS", "").split())
            command = java("kafka.Kafka", str(self.effective), options=options)
        return ServerProcess(command, self._log, self._environment)


def create_topic(settings: dict[str, Any], processes: list[ServerProcess]) -> None:
    """Create the topic as soon as the cluster allows it. Not every configuration creates topics on demand."""
    admin = AdminClient({**settings, "reconnect.backoff.max.ms": 200, "log_level": 0})

    def created() -> bool:
        for process in processes:
            assert process.alive, process.output()[-3000:]
        try:
            admin.create_topics([NewTopic(TOPIC, 1)], request_timeout=5)[TOPIC].result()
        except KafkaException as error:
            return bool(error.args[0].code() == KafkaError.TOPIC_ALREADY_EXISTS)
        return True

    wait_until(created, TIMEOUT_S, "the topic is created")


@pytest.mark.parametrize("kind", [OURS, pytest.param(APACHE, marks=pytest.mark.soak)])
@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=() if "ci" in CASES[name] else pytest.mark.soak) for name in ACCEPTED]
)
def test_a_configuration_that_apache_accepts_serves_clients(
    tmp_path: Path, keys: Path, tools: Tools, name: str, kind: str
) -> None:
    deployment = Deployment(CASES[name], tmp_path, keys, tools)
    assert {node.apache_verdict() for node in deployment.nodes} == {"accepted"}
    for node in deployment.nodes if kind == OURS else ():
        node.format()
    processes = [node.process(kind) for node in deployment.nodes]
    with ExitStack() as stack:
        for process in processes:
            stack.callback(process.kill)
            process.start()
        create_topic(deployment.client, processes)
        assert round_trip(deployment.client, name) == [name]


@pytest.mark.parametrize("name", [name for name in CASES if name not in ACCEPTED])
def test_a_configuration_that_apache_refuses_gets_one_error_and_changes_nothing(
    tmp_path: Path, keys: Path, tools: Tools, name: str
) -> None:
    (node,) = Deployment(CASES[name], tmp_path, keys, tools).nodes
    assert node.apache_verdict().startswith("refused")
    before = set(tmp_path.rglob("*"))
    done = subprocess.run(node.process(OURS).command, capture_output=True, text=True, timeout=TIMEOUT_S)
    (error,) = done.stderr.splitlines()
    assert done.returncode == 2
    assert "server.properties" in error
    assert CASES[name]["refused"] in error
    assert set(tmp_path.rglob("*")) == before

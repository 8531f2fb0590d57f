"""Old, widely installed clients do the same on Quorate as on Apache Kafka 4.4.

Each client runs in a program of old_clients/, which reads one command per line, and responds with ``ok`` and the
result's words, or with ``error`` and a message:

    connect ADDRESS [MECHANISM USER PASSWORD]    selects the listener and the login for the following commands
    produce TOPIC MODE VALUE...                  MODE is a codec or ``idempotent``
    transact TOPIC GROUP                         commits "committed" with offset 1, and aborts "aborted" with offset 2
    consume TOPIC GROUP COUNT                    reads that many values as a group member, and commits the position
    create-topic, add-partition, delete-topic, get-retention TOPIC; set-retention TOPIC MS; list-topics
    describe-group, delete-group GROUP; get-offset GROUP TOPIC; list-groups
"""

import os
import subprocess
import sys
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import cache
from pathlib import Path

import pytest
from confluent_kafka.admin import AdminClient, ScramCredentialInfo, ScramMechanism, UserScramCredentialUpsertion
from confluent_kafka.cimpl import NewTopic, Producer
from tests.support.go import build_go_program
from tests.support.kafka import APACHE, OURS, TOOL_JAVA, Cluster
from tests.support.kafka_apps import APPS, compile_java, require_apps
from tests.support.kafka_wire import Fields, Wire
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT, SMALL_JAVA, free_ports, wait_until

from quorate.servers.kafka.protocol.batches import BatchHeader, batches

PROGRAMS = Path(__file__).with_name("old_clients")
CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
"""The codecs in the order of their IDs."""
SCRAM = {"SCRAM-SHA-256": ScramMechanism.SCRAM_SHA_256, "SCRAM-SHA-512": ScramMechanism.SCRAM_SHA_512}
MECHANISMS = ("PLAIN", *SCRAM)
VALUES = [f"{number}-{'x' * 200}" for number in range(6)]
"""Values that are worth compressing. librdkafka sends other values without compression."""


@dataclass(frozen=True)
class Features:
    codecs: tuple[str, ...] = CODECS
    transactions: bool = True
    """Whether the client has idempotence and transactions."""
    group_admin: bool = True
    mechanisms: tuple[str, ...] = MECHANISMS


CLIENTS = {
    "kafka-python-2.0.2": Features(transactions=False),
    "kafkajs-2.2.4": Features(codecs=("none", "gzip")),
    # The SCRAM of librdkafka before 2.6.1 does not follow RFC 5802, so Apache Kafka 4 and Quorate refuse it.
    "librdkafka-1.9.2": Features(group_admin=False, mechanisms=("PLAIN",)),
    "sarama-1.38.1": Features(),
    "java-2.8": Features(),
    "java-3.3": Features(),
    "java-3.9": Features(),
}


class Broker:
    """A single node with a plaintext listener and a SASL listener, on which ``app`` has the password ``secret``."""

    def __init__(self, kind: str, folder: Path) -> None:
        self.cluster = Cluster(kind, folder)
        (self.node,) = self.cluster.nodes
        self.sasl_address = f"{self.node.host}:{free_ports(1)[0]}"
        listeners = f"PLAINTEXT://{self.node.address},SASL://{self.sasl_address}"
        package = "org.apache.kafka.common.security"
        plain = f'{package}.plain.PlainLoginModule required user_app="secret";'
        settings = {
            "listeners": f"{listeners},CONTROLLER://{self.node.host}:{self.node.controller_port}",
            "advertised.listeners": listeners,
            "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SASL:SASL_PLAINTEXT",
            "sasl.enabled.mechanisms": ",".join(MECHANISMS),
            "listener.name.sasl.plain.sasl.jaas.config": plain,
            **{
                f"listener.name.sasl.{name.lower()}.sasl.jaas.config": f"{package}.scram.ScramLoginModule required;"
                for name in SCRAM
            },
            "auto.create.topics.enable": "false",
            "offsets.topic.num.partitions": "1",
            "transaction.state.log.num.partitions": "1",
            "transaction.state.log.min.isr": "1",
        }
        own = dict(line.split("=", 1) for line in self.node.config.read_text().splitlines())
        self.node.configure({**own, **settings}, SMALL_JAVA)

    def prepare(self) -> None:
        """Add the SCRAM user and load the coordinators, because some old clients retry only briefly."""
        self.admin = AdminClient({"bootstrap.servers": self.node.address})
        for mechanism in SCRAM.values():
            user = UserScramCredentialUpsertion("app", ScramCredentialInfo(mechanism, 4096), b"secret")
            self.admin.alter_user_scram_credentials([user], request_timeout=TIMEOUT_S)["app"].result()
        Producer({"bootstrap.servers": self.node.address, "transactional.id": "first"}).init_transactions(TIMEOUT_S)

        def coordinates_groups() -> bool:
            self.request("FindCoordinator", 2, key="first", key_type=0)
            return bool(self.request("OffsetFetch", 5, group_id="first", topics=[])["error_code"] == 0)

        wait_until(coordinates_groups, TIMEOUT_S, "the group coordinator is loaded")

    def request(self, api: str, version: int, **fields: object) -> Fields:
        with Wire(self.node.host, self.node.port, TIMEOUT_S) as wire:
            return wire.request(api, version, **fields)

    def fetch(self, topic: str, partition: int = 0) -> Fields:
        wanted = [{"topic": topic, "partitions": [{"partition": partition, "partition_max_bytes": 1 << 20}]}]
        response = self.request("Fetch", 11, replica_id=-1, max_bytes=1 << 20, topics=wanted)
        fields: Fields = response["responses"][0]["partitions"][0]
        return fields

    def wait_for_partition(self, topic: str, partition: int = 0) -> None:
        wait_until(lambda: self.fetch(topic, partition)["error_code"] == 0, TIMEOUT_S, f"{topic} is served")

    def new_topic(self) -> str:
        name = uuid.uuid4().hex
        self.admin.create_topics([NewTopic(name, 1, 1)], request_timeout=TIMEOUT_S)[name].result()
        self.wait_for_partition(name)
        return name

    def stored(self, topic: str) -> list[BatchHeader]:
        return [batch for _, batch in batches(self.fetch(topic)["records"])]

    def committed(self, group: str, topic: str) -> int:
        """Return the group's offset in partition 0, or -1 while a transaction's offset is pending."""
        wanted = [{"name": topic, "partition_indexes": [0]}]
        response = self.request("OffsetFetch", 7, group_id=group, topics=wanted, require_stable=True)
        return int(response["topics"][0]["partitions"][0]["committed_offset"])


class Client:
    """A running program of old_clients/. Its diagnostics go to the test's standard error."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process

    def attempt(self, *command: object) -> list[str]:
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        print(*command, file=self._process.stdin, flush=True)
        return str(self._process.stdout.readline()).split()

    def run(self, *command: object) -> list[str]:
        response = self.attempt(*command)
        assert response[:1] == ["ok"], f"{command[0]}: {' '.join(response)}"
        return response[1:]


@pytest.fixture(scope="module", params=[OURS, pytest.param(APACHE, marks=pytest.mark.soak)])
def broker(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Broker]:
    require_apps()
    found = Broker(request.param, tmp_path_factory.mktemp(request.param))
    with found.cluster:
        found.prepare()
        yield found


@pytest.fixture(scope="module")
def java_classes(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return compile_java(PROGRAMS / "OldClient.java", f"{APPS}/java-2.8/*", tmp_path_factory.mktemp("classes"))


@contextmanager
def running(name: str, request: pytest.FixtureRequest) -> Iterator[Client]:
    require_apps()
    environment = {**os.environ, "PYTHONPATH": str(APPS / "python"), "NODE_PATH": str(APPS / "node_modules")}
    library = name.rpartition("-")[0]
    if library == "kafka-python":
        command = [sys.executable, str(PROGRAMS / "kafka_python.py")]
    elif library == "kafkajs":
        command = ["node", str(PROGRAMS / "kafkajs.js")]
    elif library == "java":
        classpath = f"{request.getfixturevalue('java_classes')}:{APPS}/{name}/*:{APPS}/slf4j/*"
        command = ["java", *TOOL_JAVA, "-cp", classpath, "OldClient"]
    else:
        build = ["go", "build", "-tags", library, "-o", str(ROOT / "build" / name)]
        command = [build_go_program(name, build, PROGRAMS / "goclients")]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment
    ) as process:
        yield Client(process)
        process.kill()


@pytest.fixture(scope="module")
def programs(request: pytest.FixtureRequest) -> Iterator[Callable[[str], Client]]:
    """Yield a function that returns a client's program. Its first call starts that program."""
    with ExitStack() as stack:
        yield cache(lambda name: stack.enter_context(running(name, request)))


@pytest.fixture
def client(name: str, programs: Callable[[str], Client], broker: Broker) -> Client:
    programs(name).run("connect", broker.node.address)
    return programs(name)


def clients(*in_ci: str, able: Callable[[Features], bool] = lambda has: True) -> pytest.MarkDecorator:
    """Run a test with each client that is able to. ``make soak`` runs it with those that are not named."""
    names = [name for name, has in CLIENTS.items() if able(has)]
    assert set(in_ci) <= set(names)
    return pytest.mark.parametrize(
        "name", [pytest.param(name, marks=() if name in in_ci else pytest.mark.soak) for name in names]
    )


@clients(*CLIENTS.keys() - {"librdkafka-1.9.2"})
def test_compression(name: str, client: Client, broker: Broker) -> None:
    topic = broker.new_topic()
    codecs = CLIENTS[name].codecs
    for codec in codecs:
        client.run("produce", topic, codec, *VALUES)
    stored = [CODECS[batch.codec] for batch in broker.stored(topic) for _ in range(batch.count)]
    assert stored == [codec for codec in codecs for _ in VALUES]
    assert client.run("consume", topic, topic, len(stored)) == VALUES * len(codecs)


@clients("kafka-python-2.0.2", "java-3.3")
def test_group_resumes_at_its_committed_offset(client: Client, broker: Broker) -> None:
    topic = group = broker.new_topic()
    for committed, values in ((3, VALUES[:3]), (6, VALUES[3:])):
        client.run("produce", topic, "none", *values)
        assert client.run("consume", topic, group, len(values)) == values
        assert broker.committed(group, topic) == committed


@clients("java-2.8", able=lambda has: has.transactions)
def test_idempotence_and_transactions(client: Client, broker: Broker) -> None:
    topic, group = broker.new_topic(), uuid.uuid4().hex
    client.run("transact", topic, group)
    # The coordinator writes the last marker after its response.
    wait_until(lambda: broker.fetch(topic)["last_stable_offset"] == 4, TIMEOUT_S, "both transactions have ended")
    wait_until(lambda: broker.committed(group, topic) == 1, TIMEOUT_S, "only the committed offset is visible")
    client.run("produce", topic, "idempotent", *VALUES)
    idempotent = [batch for batch in broker.stored(topic) if not batch.transactional]
    assert all(batch.producer_id >= 0 and batch.base_sequence == batch.base_offset - 4 for batch in idempotent)
    assert client.run("consume", topic, topic, 1 + len(VALUES)) == ["committed", *VALUES]


@clients("kafka-python-2.0.2", "sarama-1.38.1")
def test_topic_administration(client: Client, broker: Broker) -> None:
    topic = uuid.uuid4().hex
    client.run("create-topic", topic)
    broker.wait_for_partition(topic)
    assert topic in client.run("list-topics")
    client.run("add-partition", topic)
    broker.wait_for_partition(topic, 1)
    client.run("set-retention", topic, 3_600_000)
    wait_until(lambda: client.run("get-retention", topic) == ["3600000"], TIMEOUT_S, "the setting has changed")
    client.run("delete-topic", topic)
    wait_until(lambda: broker.fetch(topic)["error_code"] == 3, TIMEOUT_S, "the topic is unknown")


@clients("kafkajs-2.2.4", "sarama-1.38.1", "java-3.9", able=lambda has: has.group_admin)
def test_group_administration(client: Client, broker: Broker) -> None:
    topic = group = broker.new_topic()
    client.run("produce", topic, "none", "one")
    client.run("consume", topic, group, 1)
    wait_until(lambda: client.run("describe-group", group) == ["Empty"], TIMEOUT_S, "the member has left")
    assert group in client.run("list-groups")
    assert client.run("get-offset", group, topic) == ["1"]
    client.run("delete-group", group)
    assert group not in client.run("list-groups")


LOGINS_IN_CI = {"kafka-python-2.0.2": "PLAIN", "kafkajs-2.2.4": "SCRAM-SHA-256", "sarama-1.38.1": "SCRAM-SHA-512"}


@pytest.mark.parametrize(
    ("name", "mechanism"),
    [
        pytest.param(name, mechanism, marks=() if LOGINS_IN_CI.get(name) == mechanism else pytest.mark.soak)
        for name in CLIENTS
        for mechanism in MECHANISMS
    ],
)
def test_login(name: str, client: Client, broker: Broker, mechanism: str) -> None:
    topic = broker.new_topic()
    client.run("connect", broker.sasl_address, mechanism, "app", "wrong")
    assert client.attempt("produce", topic, "none", "refused")[0] == "error"
    client.run("connect", broker.sasl_address, mechanism, "app", "secret")
    if mechanism in CLIENTS[name].mechanisms:
        client.run("produce", topic, "none", "accepted")
        assert client.run("consume", topic, topic, 1) == ["accepted"]
    else:
        assert "invalid credentials" in " ".join(client.attempt("produce", topic, "none", "refused"))

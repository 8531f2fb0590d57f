"""One broker with ZooKeeper-mode settings runs, and no second one, whatever happens to its data and to ZooKeeper's."""

import json
import shutil
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import psutil
import pytest
from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient, ClusterMetadata, ConfigResource
from kazoo.client import KazooClient
from kazoo.exceptions import NoNodeError
from tests.support.kafka_round_trip import TOPIC, round_trip
from tests.support.limits import TIMEOUT_S
from tests.support.processes import (
    ServerProcess,
    apache_command,
    free_ports,
    quorate_command,
    wait_until,
    why_no_apache,
)

from quorate.node.kafka.zookeeper_mode import MARKER

pytestmark = pytest.mark.slow


class Broker:
    """A broker on a port of its own, configured by variables."""

    def __init__(self, folder: Path, variables: dict[str, object]) -> None:
        self.data = folder
        self.port = free_ports(1)[0]
        self.client = {"bootstrap.servers": f"127.0.0.1:{self.port}"}
        own = {"LOG_DIRS": folder, "HOST_NAME": "127.0.0.1", "PORT": self.port, **variables}
        prefix = ["env", *(f"KAFKA_{name}={value}".replace("@PORT@", str(self.port)) for name, value in own.items())]
        self.process = ServerProcess([sys.executable, "-m", "quorate", "kafka"], folder.with_suffix(".log"), prefix)

    def start(self) -> Broker:
        self.process.log.unlink(missing_ok=True)
        self.process.start()
        return self

    def wait_for_log(self, text: str) -> None:
        def found() -> bool:
            alive, output = self.process.alive, self.process.output()
            assert alive or text in output, output
            return text in output

        wait_until(found, TIMEOUT_S, f"the broker logs {text!r}")

    def metadata(self, topic: str = "") -> ClusterMetadata:
        """Wait until this broker serves, and has the topic."""
        self.wait_for_log("quorate.node.kafka.process: ready")
        admin = AdminClient({**self.client, "log_level": 0})
        seen: list[ClusterMetadata] = []

        def complete() -> bool:
            assert self.process.alive, self.process.output()
            with suppress(KafkaException):
                seen[:] = [admin.list_topics(timeout=5)]
            return bool(seen and seen[0].brokers) and (not topic or topic in seen[0].topics)

        wait_until(complete, TIMEOUT_S, "the broker serves")
        return seen[0]

    def lose_data(self) -> None:
        self.process.kill()
        shutil.rmtree(self.data)

    def assert_refused(self, text: str) -> None:
        wait_until(lambda: not self.process.alive, TIMEOUT_S, "the broker exits")
        assert self.process.stop() == 2, self.process.output()
        assert text in self.process.output().splitlines()[-1]


class Deployment:
    """A ZooKeeper server, which is not started yet, and its brokers."""

    def __init__(self, folder: Path, stack: ExitStack, apache: bool) -> None:
        self._folder, self._stack = folder, stack
        self._count = 0
        port = free_ports(1)[0]
        self.address = f"127.0.0.1:{port}"
        config = folder / "zoo.cfg"
        config.write_text(f"dataDir={folder}/zookeeper\nclientPort={port}\nadmin.enableServer=false\ntickTime=2000\n")
        self.zookeeper = ServerProcess((apache_command if apache else quorate_command)(config), folder / "zk.log")
        stack.callback(self.zookeeper.kill)

    def broker(self, chroot: str = "", /, **variables: object) -> Broker:
        self._count += 1
        common = {
            "ZOOKEEPER_CONNECT": self.address + chroot,
            "ZOOKEEPER_SESSION_TIMEOUT_MS": 4000,
            "OFFSETS_TOPIC_NUM_PARTITIONS": 1,
            "GROUP_INITIAL_REBALANCE_DELAY_MS": 0,
        }
        broker = Broker(self._folder / f"broker-{self._count}", common | variables)
        self._stack.callback(lambda: sys.stderr.write(f"--- {broker.data.name}\n{broker.process.output()[-4000:]}"))
        self._stack.callback(broker.process.kill)
        return broker.start()

    def empty_zookeeper(self) -> None:
        self.zookeeper.kill()
        shutil.rmtree(self._folder / "zookeeper")
        self.zookeeper.start()

    @contextmanager
    def client(self) -> Iterator[KazooClient]:
        retry = {"max_tries": -1, "max_delay": 0.2, "deadline": TIMEOUT_S}
        client = KazooClient(self.address, timeout=40, connection_retry=retry, command_retry=retry)
        client.start(TIMEOUT_S)
        try:
            yield client
        finally:
            client.stop()
            client.close()

    def registration(self, broker_id: int, chroot: str = "") -> dict[str, object]:
        """Wait for the broker's znode, and return its content. A stall may end its session at any time."""
        found: dict[str, object] = {}

        def read() -> bool:
            with suppress(NoNodeError):
                found.update(json.loads(client.retry(client.get, f"{chroot}/brokers/ids/{broker_id}")[0]))
            return bool(found)

        with self.client() as client:
            wait_until(read, TIMEOUT_S, f"broker {broker_id} is registered")
        return found


@pytest.fixture
def deployment(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Deployment]:
    with ExitStack() as stack:
        yield Deployment(tmp_path, stack, getattr(request, "param", False))


APACHE = pytest.param(
    True,
    marks=[pytest.mark.compat, pytest.mark.soak, pytest.mark.skipif(bool(why_no_apache()), reason=why_no_apache())],
)


@pytest.mark.parametrize("deployment", [False, APACHE], ids=["quorate", "apache"], indirect=True)
def test_single_broker_keeps_the_cluster_id_of_its_disk_or_of_zookeeper(deployment: Deployment) -> None:
    broker = deployment.broker("/apps/kafka", CREATE_TOPICS=f"state:1:1:compact,{TOPIC}:3:1")
    broker.wait_for_log("registering in ZooKeeper")
    deployment.zookeeper.start()
    broker.wait_for_log("broker 1001 runs in KRaft mode, as a cluster of its own")
    first = broker.metadata(topic=TOPIC)
    assert len(first.topics[TOPIC].partitions) == 3
    assert round_trip(broker.client, "one") == ["one"]
    admin = AdminClient({**broker.client})
    (described,) = admin.describe_configs([ConfigResource("topic", "state")], request_timeout=TIMEOUT_S).values()
    assert described.result()["cleanup.policy"].value == "compact"

    broker.process.kill()
    assert round_trip(broker.start().client, "two") == ["one", "two"]

    deployment.empty_zookeeper()
    registration = deployment.registration(1001, "/apps/kafka")
    assert (registration["endpoints"], registration["port"]) == ([f"PLAINTEXT://127.0.0.1:{broker.port}"], broker.port)

    broker.lose_data()
    second = broker.start().metadata(topic=TOPIC)
    assert (list(second.brokers), second.cluster_id) == ([1001], first.cluster_id)
    assert broker.process.stop() == 0

    identity = broker.data / "meta.properties"
    identity.write_text(identity.read_text().replace("cluster.id=", "cluster.id=other"))
    for folder in filter(Path.is_dir, [*broker.data.iterdir()]):
        shutil.rmtree(folder)  # The metadata log names the old cluster.
    broker.start().assert_refused(f"this ZooKeeper belongs to the cluster {first.cluster_id}")


def test_second_broker_is_refused_whether_the_first_runs_or_not(deployment: Deployment, tmp_path: Path) -> None:
    deployment.zookeeper.start()
    first = deployment.broker(BROKER_ID=1001, ZOOKEEPER_SESSION_TIMEOUT_MS=40_000)  # No stall may end its session.
    deployment.registration(1001)
    (tmp_path / "copy").mkdir()
    for name in (f"{MARKER}1001", "meta.properties"):
        shutil.copy(first.data / name, tmp_path / "copy")
    for twin in deployment.broker(BROKER_ID=1001), deployment.broker(LOG_DIRS=tmp_path / "copy"):
        twin.assert_refused("That broker is running")
    assert first.process.stop() == 0
    for other in deployment.broker(BROKER_ID=2), deployment.broker():
        other.assert_refused(f"already has broker 1001 at PLAINTEXT://127.0.0.1:{first.port}")
        assert [path.name for path in other.data.iterdir()] == [".lock"]


def test_secured_broker_opens_no_other_port_and_keeps_its_id(deployment: Deployment) -> None:
    module = "org.apache.kafka.common.security.plain.PlainLoginModule"
    secured = {
        "LISTENERS": "SASL_PLAINTEXT://127.0.0.1:@PORT@",
        "SECURITY_INTER_BROKER_PROTOCOL": "SASL_PLAINTEXT",
        "SASL_ENABLED_MECHANISMS": "PLAIN",
        "SASL_MECHANISM_INTER_BROKER_PROTOCOL": "PLAIN",
        "SASL_JAAS_CONFIG": f'{module} required username="a" password="b" user_a="b";',
        "AUTHORIZER_CLASS_NAME": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "SUPER_USERS": "User:a",
    }
    login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", "sasl.username": "a"}
    deployment.zookeeper.start()
    first = deployment.broker(BROKER_ID=7, **secured)
    deployment.registration(7)
    assert first.process.stop() == 0
    broker = deployment.broker(LOG_DIRS=first.data, **secured)
    deployment.registration(7)
    assert round_trip({**broker.client, **login, "sasl.password": "b"}, "one") == ["one"]
    sockets = psutil.Process(broker.process.pid).net_connections("tcp")
    assert [each.laddr.port for each in sockets if each.status == psutil.CONN_LISTEN] == [broker.port]


def test_broker_1_starts_without_zookeeper_and_stops_if_that_has_another_broker(deployment: Deployment) -> None:
    first, second = (deployment.broker(BROKER_ID=number, ZOOKEEPER_CONNECTION_TIMEOUT_MS=1) for number in (1, 2))
    first.wait_for_log("does not respond, so broker 1 starts without it")
    cluster_id = first.metadata().cluster_id
    second.wait_for_log("waiting for ZooKeeper")
    assert first.process.stop() == 0
    deployment.zookeeper.start()
    second.metadata()
    first.start().assert_refused("stop that one, and run `deleteall /quorate-kafka`")

    assert second.process.stop() == 0
    with deployment.client() as client:
        client.retry(client.delete, "/quorate-kafka", recursive=True)
    first.start()
    deployment.registration(1)
    assert first.metadata().cluster_id == cluster_id


def test_broker_1_waits_for_a_zookeeper_on_another_host(deployment: Deployment) -> None:
    broker = deployment.broker(
        BROKER_ID=1,
        ZOOKEEPER_CONNECT="192.0.2.1:2181",  # Reserved for documentation (RFC 5737).
        ZOOKEEPER_CONNECTION_TIMEOUT_MS=1,
        ZOOKEEPER_SESSION_TIMEOUT_MS=100,
    )
    broker.wait_for_log("still waiting for ZooKeeper")
    assert "a cluster of its own" not in broker.process.output()


def test_zookeeper_of_an_apache_cluster_is_refused_and_unchanged(deployment: Deployment) -> None:
    deployment.zookeeper.start()
    ours = deployment.broker("/mixed", BROKER_ID=1)
    ours.metadata()
    with deployment.client() as client:
        for chroot in ("/apache", "/mixed"):
            client.retry(client.ensure_path, f"{chroot}/cluster/id")
        deployment.broker("/apache", BROKER_ID=1).assert_refused("a cluster of Apache Kafka uses this ZooKeeper")
        assert client.retry(client.get_children, "/apache") == ["cluster"]
    ours.assert_refused("a cluster of Apache Kafka uses this ZooKeeper")


@pytest.mark.parametrize(
    ("properties", "text"),
    [("version=0\nbroker.id=1\n", "a broker in ZooKeeper mode"), ("version=1\nnode.id=1\n", "a node in KRaft mode")],
)
def test_other_data_is_refused_and_unchanged(tmp_path: Path, properties: str, text: str) -> None:
    data, file = tmp_path / "data", tmp_path / "server.properties"
    (data / "orders-0").mkdir(parents=True)
    (data / "meta.properties").write_text(f"{properties}cluster.id=old\n")
    file.write_text(f"broker.id=1\nlog.dirs={data}\nzookeeper.connect=127.0.0.1:{free_ports(1)[0]}\n")
    broker = Broker(data, {})
    broker.process.command.append(str(file))
    try:
        broker.start().assert_refused(f"has the data of {text}")
    finally:
        broker.process.kill()
    assert sorted(path.name for path in data.rglob("*")) == ["meta.properties", "orders-0"]

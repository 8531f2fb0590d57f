"""The connection settings of ``quorate.testing`` work with the real clients, with and without SASL and TLS."""

import asyncio
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import aiokafka
import confluent_kafka
import consul
import httpx
import kafka as kafka_python
import pytest
import redis
import redis.asyncio
from kazoo.client import KazooClient
from kazoo.exceptions import KazooException
from redis.backoff import NoBackoff
from redis.retry import Retry
from tests.support.limits import TIMEOUT_S
from tests.support.processes import QUICK_JAVA, ROOT, free_row, wait_until

from quorate.cli.main import main
from quorate.clients.registry.sync import Client as RegistryClient
from quorate.cluster.inspection.errors import InspectionError
from quorate.cluster.inspection.kafka import KafkaClient, Login
from quorate.errors import UsageError
from quorate.testing import Cluster, ClusterError, Kafka, KafkaService, Registry, Sentinel, ZooKeeper

AWKWARD = """p@ss "w\\ord'; #,=ok"""
"""A password that each file format must quote."""
USERS = {"alice": AWKWARD}
KAFKAS = {
    "open": Kafka(1),
    "plain": Kafka(1, sasl="PLAIN", users=USERS),
    "tls": Kafka(1, tls=True),
    "scram-512-tls": Kafka(1, sasl="SCRAM-SHA-512", users=USERS, tls=True),
    "scram-256-mutual": Kafka(3, sasl="SCRAM-SHA-256", users=USERS, tls="mutual"),
}
IN_CI = ("plain", "scram-256-mutual")


def assert_healthy_and_resettable(cluster: Cluster) -> None:
    assert main(["status", "--data-dir", cluster.data_dir, "--wait", str(TIMEOUT_S), "--timeout", str(TIMEOUT_S)]) == 0
    assert main(["fault", "--data-dir", cluster.data_dir, "reset"]) == 0


@pytest.fixture(
    scope="module", params=[pytest.param(name, marks=() if name in IN_CI else pytest.mark.soak) for name in KAFKAS]
)
def secured(request: pytest.FixtureRequest) -> Iterator[tuple[Cluster, KafkaService, str]]:
    spec = KAFKAS[request.param]
    with Cluster(kafka=spec) as cluster:
        yield cluster, cluster.kafka, "alice" if spec.users else "admin"


def test_kafka_clients(secured: tuple[Cluster, KafkaService, str]) -> None:
    cluster, kafka, user = secured
    kafka.create_topic("orders")
    from_env = {name[len("KAFKA_") :].lower().replace("_", "."): value for name, value in kafka.env(user).items()}
    for config in (kafka.confluent_config(user), from_env):
        producer = confluent_kafka.Producer(config)
        producer.produce("orders", b"confluent")
        assert producer.flush(TIMEOUT_S) == 0

    other = kafka_python.KafkaProducer(**kafka.kafka_python_config(user))
    other.send("orders", b"kafka-python").get(TIMEOUT_S)
    other.close()

    async def send() -> None:
        async with aiokafka.AIOKafkaProducer(**kafka.aiokafka_config(user)) as producer:
            await producer.send_and_wait("orders", b"aiokafka")

    asyncio.run(send())
    values = [record.value for record in kafka.records("orders", at_least=4)]
    assert list(dict.fromkeys(values)) == [b"confluent", b"kafka-python", b"aiokafka"]
    assert_healthy_and_resettable(cluster)


def test_kafka_refuses_clients_without_its_settings(secured: tuple[Cluster, KafkaService, str]) -> None:
    _, kafka, user = secured

    async def connect(**options: object) -> None:
        async with KafkaClient(kafka.hosts, **options) as client:  # type: ignore[arg-type]
            await client.cluster()

    attempts: list[dict[str, object]] = [{}] if kafka.ca_file or user == "alice" else []
    if user == "alice":
        attempts.append({"tls": kafka.ssl_context(), "login": Login("PLAIN", user, "wrong")})
    for options in attempts:
        with pytest.raises(InspectionError):
            asyncio.run(connect(**options))
    with pytest.raises(UsageError, match="kafka has no user 'bob', expected one of admin"):
        kafka.confluent_config("bob")


@pytest.mark.parametrize("secured", [pytest.param("plain", marks=pytest.mark.soak), "scram-256-mutual"], indirect=True)
def test_java_properties(secured: tuple[Cluster, KafkaService, str], tmp_path: Path) -> None:
    _, kafka, user = secured
    kafka.create_topic("for-java")
    (tmp_path / "client.properties").write_text(kafka.java_properties(user))
    command = ["java", *QUICK_JAVA, "-cp", f"{ROOT}/.deps/kafka/lib/*", "org.apache.kafka.tools.TopicCommand", "--list"]
    command += ["--bootstrap-server", kafka.hosts, "--command-config", str(tmp_path / "client.properties")]
    done = subprocess.run(command, capture_output=True, text=True, timeout=4 * TIMEOUT_S)
    assert "for-java" in done.stdout.split(), done.stdout + done.stderr


@pytest.mark.parametrize(
    "spec",
    [pytest.param(ZooKeeper(1, tls=True), marks=pytest.mark.soak), ZooKeeper(3, sasl=True, users=USERS, tls="mutual")],
    ids=["tls", "sasl-mutual"],
)
def test_kazoo(spec: ZooKeeper) -> None:
    with Cluster(zookeeper=spec) as cluster:
        zookeeper, user = cluster.zookeeper, "alice" if spec.sasl else "admin"
        assert zookeeper.env(user).get("ZOOKEEPER_PASSWORD") == (AWKWARD if spec.sasl else None)
        client = KazooClient(**zookeeper.kazoo_config(user), timeout=40)
        client.start(TIMEOUT_S)
        client.retry(client.ensure_path, "/kept")
        client.retry(client.create, "/mine", ephemeral=True)
        session = client.client_id
        zookeeper.expire(client)
        wait_until(lambda: client.client_id not in (None, session), TIMEOUT_S, "a new session")
        assert client.retry(client.exists, "/mine") is None
        assert_healthy_and_resettable(cluster)
        client.retry(client.sync, "/")
        assert client.retry(client.get_children, "/") == ["zookeeper"]
        client.stop()
        client.close()
        if spec.sasl:
            anonymous = KazooClient(**{**zookeeper.kazoo_config(), "sasl_options": None})
            anonymous.start(TIMEOUT_S)
            with pytest.raises(KazooException):
                anonymous.create("/refused")
            anonymous.stop()
            anonymous.close()


@pytest.mark.parametrize(
    "spec",
    [pytest.param(Sentinel(1, password=AWKWARD), marks=pytest.mark.soak), Sentinel(1, password=AWKWARD, tls="mutual")],
    ids=["password", "mutual"],
)
def test_redis_py(spec: Sentinel) -> None:
    with Cluster(sentinel=spec) as cluster:
        sentinel = cluster.sentinel
        assert sentinel.env()["REDIS_PASSWORD"] == AWKWARD
        master = redis.Sentinel(**sentinel.redis_py_config()).master_for(sentinel.master_name)
        for host, port in (*sentinel.hosts, *sentinel.redis.hosts):
            with pytest.raises(redis.ConnectionError):
                redis.Redis(host, port, retry=Retry(NoBackoff(), 0)).ping()
        master.set("key", "value")

        async def get() -> object:
            async with redis.asyncio.Sentinel(**sentinel.redis_py_config()).master_for(sentinel.master_name) as client:
                return await client.get("key")

        assert asyncio.run(get()) == b"value"
        assert_healthy_and_resettable(cluster)
        assert master.get("key") is None


def test_failover_with_a_password_and_tls() -> None:
    with Cluster(sentinel=Sentinel(3, password=AWKWARD, tls=True)) as cluster:
        sentinel = cluster.sentinel
        old = sentinel.master
        old.kill()
        assert old in sentinel.replicas


@pytest.mark.parametrize(
    "spec",
    [pytest.param(Registry(1, token="t0ken"), marks=pytest.mark.soak), Registry(1, token="t0ken", tls="mutual")],
    ids=["acl", "tls"],
)
def test_consul_and_eureka_clients(spec: Registry, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE"):
        monkeypatch.delenv(name, raising=False)
    with Cluster(registry=spec, zookeeper=ZooKeeper(1, sasl=bool(spec.tls))) as cluster:
        registry = cluster.registry
        client = consul.Consul(**registry.py_consul_config())
        assert client.kv.put("colour", "blue")
        assert client.agent.service.register("web", port=80)
        with pytest.raises(consul.ACLPermissionDenied):
            consul.Consul(**{**registry.py_consul_config(), "token": None}).kv.put("colour", "red")
        command = [str(ROOT / ".deps/consul/usr/bin/consul"), "kv", "get", "colour"]
        done = subprocess.run(command, env=os.environ | registry.env(), capture_output=True, timeout=TIMEOUT_S)
        assert done.stdout == b"blue\n", done.stderr
        with httpx.Client(verify=registry.ssl_context() or True, trust_env=False, timeout=TIMEOUT_S) as http:
            http.get(f"{registry.env()['EUREKA_CLIENT_SERVICEURL_DEFAULTZONE']}apps").raise_for_status()
            with (
                RegistryClient(registry.consul, tls=registry.ssl_context(), token=registry.token or "") as own,
                own.register("api", port=81, address="10.0.0.5"),
            ):
                assert [one.port for one in own.instances("api")] == [81]
                assert "10.0.0.5" in http.get(f"{registry.env()['EUREKA_CLIENT_SERVICEURL_DEFAULTZONE']}apps/API").text
        assert_healthy_and_resettable(cluster)
        assert client.kv.get("colour")[1] is None
        assert client.catalog.service("web", consistency="consistent")[1] == []


def test_consul_client_gets_a_running_member() -> None:
    with Cluster(registry=3, zookeeper=1) as cluster:
        for member in cluster.registry.members:
            member.kill()
            assert consul.Consul(**cluster.registry.py_consul_config()).http.port != member.ports["http"]
            member.start()


def test_sizes_settings_and_ports() -> None:
    port = free_row(4)
    kafka = Kafka(1, port=port, config={"num.partitions": 4, "auto.create.topics.enable": False})
    sentinel = Sentinel(1, port=port + 1, redis_port=port + 2, redis_nodes=1, redis_config={"appendonly": False})
    registry = Registry(1, port=port + 3, config={"session_ttl_min": "1s"}, token="t0ken")
    with Cluster(kafka=kafka, sentinel=sentinel, registry=registry, zookeeper=3) as cluster:
        assert cluster.kafka.hosts == f"127.0.0.1:{port}"
        assert (cluster.sentinel.hosts, cluster.redis.hosts) == ([("127.0.0.1", port + 1)], [("127.0.0.1", port + 2)])
        assert cluster.registry.consul == f"127.0.0.1:{port + 3}"
        assert consul.Consul(**cluster.registry.py_consul_config()).kv.put("key", "value")
        assert len(cluster.zookeeper.members) == 3
        assert cluster.kafka.produce("wide", "last", partition=3)[0].partition == 3
        assert redis.Redis(*cluster.redis.hosts[0]).config_get("appendonly") == {"appendonly": "no"}
        with pytest.raises(ClusterError, match=f"port {port} for kafka .* is unavailable"):
            Cluster(kafka=kafka).start()


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        (Kafka(config={"num.partition": 4}), "num.partition"),
        (Kafka(sasl="PLAIN", users={"a b": "secret"}), "the user 'a b' is invalid"),
        (Kafka(sasl="PLAIN", users={"a": "secret\n"}), "the password of a is invalid"),
    ],
)
def test_invalid_specification_does_not_start(spec: Kafka, message: str) -> None:
    with pytest.raises(ClusterError, match=message) as raised:
        Cluster(kafka=spec).start()
    assert "secret" not in str(raised.value)

"""``--upstream``: real clients through the proxies, in front of Quorate's servers and of the originals."""

import socket
import ssl
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any

import httpx
import pytest
import redis
import trustme
from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import AdminClient
from kazoo.client import KazooClient
from kazoo.exceptions import ConnectionLoss
from redis.backoff import NoBackoff
from redis.retry import Retry
from tests.support.clusters import running_cluster, zookeeper_spec
from tests.support.console import Ui, get
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports
from tests.support.upstream import original, start_proxies

from quorate.cli.main import main
from quorate.cluster.uniform.producer import UniformCluster
from quorate.cluster.uniform.upstream import Upstream
from quorate.common.address import split_host_port
from quorate.errors import QuorateError, UsageError
from quorate.testing import Cluster, Kafka, Sentinel
from quorate.testing.consul import RegistryService
from quorate.testing.kafka import KafkaService
from quorate.testing.kafka_admin import add_scram_users
from quorate.testing.redis import RedisService, SentinelService
from quorate.testing.service_set import ServiceSet
from quorate.testing.zookeeper import ZooKeeperService

pytestmark = pytest.mark.slow

SERVICES = ("kafka", "zookeeper", "consul", "sentinel")
KAFKA_LOGIN = {"KAFKA_SASL_MECHANISM": "SCRAM-SHA-256", "KAFKA_SASL_USERNAME": "ann", "KAFKA_SASL_PASSWORD": "secret"}


@pytest.fixture(scope="module", params=["quorate", pytest.param("originals", marks=pytest.mark.soak)])
def service_set(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServiceSet]:
    with ExitStack() as stack:
        if request.param == "quorate":
            kafka = Kafka(sasl="SCRAM-SHA-256", users={"ann": "secret"})
            sentinel = Sentinel(master_name="shop", password="secret", config={"down-after-milliseconds": 60_000})
            specs = {"kafka": kafka, "zookeeper": zookeeper_spec(), "registry": 1, "sentinel": sentinel}
            cluster = stack.enter_context(running_cluster(**specs, fsync=False))
            servers = cluster.kafka, cluster.zookeeper, cluster.registry, cluster.sentinel
            values = [f"{service.name}={service.addresses[0]}" for service in servers]
            patch = stack.enter_context(pytest.MonkeyPatch.context())
            for name, value in {**KAFKA_LOGIN, "REDIS_PASSWORD": "secret"}.items():
                patch.setenv(name, value)
        else:
            folder = tmp_path_factory.mktemp("originals")
            values = [stack.enter_context(original(name, folder / name)) for name in SERVICES]
        supervisor = start_proxies(*values)
        stack.callback(supervisor.close)
        yield stack.enter_context(closing(supervisor.connect()))


def test_kafka_clients_stay_behind_the_proxy(service_set: ServiceSet) -> None:
    kafka = service_set.get(KafkaService)
    kafka.create_topic("orders", 2, 1)
    rule = kafka.faults.drop_response("Produce", topic="orders")
    producer = Producer(kafka.confluent_config())
    producer.produce("orders", b"twice", partition=0)
    assert producer.flush(TIMEOUT_S) == 0
    producer.produce("orders", b"x" * 900_000, partition=1)
    assert producer.flush(TIMEOUT_S) == 0
    assert rule.fired == 1
    assert [len(record.value or b"") for record in kafka.records("orders", at_least=3)] == [5, 5, 900_000]

    rule = kafka.faults.delay("OffsetCommit", ms=1, group="billing")
    settings = {"group.id": "billing", "auto.offset.reset": "earliest", "enable.auto.commit": False}
    with closing(Consumer(kafka.confluent_config() | settings)) as consumer:
        consumer.subscribe(["orders"])
        assert len(consumer.consume(3, TIMEOUT_S)) == 3
        consumer.commit(asynchronous=False)
    assert rule.fired == 1

    admin = AdminClient(kafka.confluent_config())
    described = {(node.host, node.port) for node in admin.describe_cluster().result(TIMEOUT_S).nodes}
    assert described == {(node.host, node.port) for node in admin.list_topics(timeout=TIMEOUT_S).brokers.values()}
    assert split_host_port(service_set.upstream["kafka"][0]) not in described


def test_zookeeper_stores_a_write_whose_response_is_lost(service_set: ServiceSet) -> None:
    zookeeper = service_set.get(ZooKeeperService)
    zookeeper.faults.drop_response("create", path="/order")
    with closing(KazooClient(zookeeper.env()["ZOOKEEPER_HOSTS"], timeout=TIMEOUT_S)) as client:
        client.start(TIMEOUT_S)
        try:
            with pytest.raises(ConnectionLoss):
                client.create("/order", b"1")
            assert client.retry(client.get, "/order")[0] == b"1"
        finally:
            client.stop()


def test_consul_stores_a_write_whose_response_is_lost(service_set: ServiceSet) -> None:
    consul = service_set.get(RegistryService)
    consul.faults.drop_response("PUT", path="/v1/kv/order")
    with httpx.Client(base_url=consul.env()["CONSUL_HTTP_ADDR"], timeout=TIMEOUT_S, verify=False) as client:
        with pytest.raises(httpx.TransportError):
            client.put("/v1/kv/order", content=b"1")
        assert client.get("/v1/kv/order?raw").content == b"1"


@pytest.mark.parametrize("protocol", [2, 3])
def test_rules_reach_the_master_that_a_sentinel_announces(service_set: ServiceSet, protocol: int) -> None:
    sentinel, key = service_set.get(SentinelService), f"points-{protocol}"
    options: dict[str, Any] = {"password": sentinel.password, "protocol": protocol, "retry": Retry(NoBackoff(), 0)}
    service_set.control.add_rule(service="redis", action="drop_response", operation="INCRBY", key=key)
    sentinels = redis.Sentinel(sentinel.hosts, sentinel_kwargs=options, **options)
    with sentinels.sentinels[0] as direct, sentinels.master_for(sentinel.env()["REDIS_SENTINEL_MASTER"]) as master:
        with pytest.raises(redis.ConnectionError):
            master.incrby(key, 10)
        _, port = direct.execute_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", sentinel.master_name)
        assert int(port) == sentinels.discover_master(sentinel.master_name)[1]
    with redis.Redis(
        *split_host_port(service_set.get(RedisService).leader.address), password=sentinel.password
    ) as client:
        assert client.get(key) == b"10"


def test_nothing_upstream_is_deleted_or_stopped(service_set: ServiceSet) -> None:
    kafka = service_set.get(KafkaService)
    for name in (None, "kafka", "registry"):
        with pytest.raises(QuorateError, match="reset never deletes data upstream"):
            service_set.reset(name)
    with pytest.raises(QuorateError, match="kafka/1 is a proxy"):
        kafka[1].kill()
    with pytest.raises(QuorateError, match="upstream"):
        kafka.faults.crash("Produce")
    with pytest.raises(QuorateError, match="upstream"):
        kafka.advance(1)


def test_run_resets_only_the_services_that_it_has_started(service_set: ServiceSet) -> None:
    address, quorate = service_set.upstream["zookeeper"][0], f"{sys.executable} -m quorate"
    script = f"{quorate} znode create /kept 1 && {quorate} fault reset && {quorate} znode get /kept && env"
    words = [sys.executable, "-m", "quorate", "run", f"--upstream=zookeeper={address}", "--services=kv=1"]
    done = subprocess.run([*words, "--", "sh", "-c", script], capture_output=True, text=True, timeout=2 * TIMEOUT_S)
    assert done.returncode == 0, done.stderr
    assert "ZOOKEEPER_HOSTS=127.0.0.1:" in done.stdout
    assert f"ZOOKEEPER_HOSTS={address}\n" not in done.stdout


def test_a_console_for_upstream_servers_requires_a_token(service_set: ServiceSet) -> None:
    proxy = UniformCluster(upstream={"zookeeper": service_set.upstream["zookeeper"]})
    with Cluster._of(proxy) as cluster, Ui("--data-dir", cluster.data_dir) as ui:
        assert get(ui.url).status == 403


def test_wrong_servers_are_reported(service_set: ServiceSet, monkeypatch: pytest.MonkeyPatch) -> None:
    for service, address, message in [
        ("kafka", f"127.0.0.1:{free_ports(1)[0]}", "cannot be reached: connection refused"),
        ("consul", service_set.upstream["zookeeper"][0], "does not respond as consul does"),
        ("redis", service_set.upstream["sentinel"][0], "is a sentinel, expected redis"),
    ]:
        with pytest.raises(UsageError, match=f"--upstream {service}: {address} {message}"):
            Upstream({service: [address]})
    monkeypatch.setenv("REDIS_SENTINEL_MASTER", "other")
    with pytest.raises(UsageError, match=r"monitors \w+; name one of its masters"):
        Upstream({"sentinel": service_set.upstream["sentinel"], "redis": []})


def test_tls_is_reported() -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    trustme.CA().issue_cert("localhost").configure_cert(context)

    def serve() -> None:
        for _ in range(2):
            with suppress(OSError):
                context.wrap_socket(listener.accept()[0], server_side=True).close()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        with pytest.raises(UsageError, match="uses TLS, which the proxy does not support"):
            Upstream({"kafka": [f"127.0.0.1:{listener.getsockname()[1]}"]})


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (
            "--upstream kv=a:1",
            "with one of kafka, zookeeper, consul, redis, sentinel, postgres, mysql, http, found 'kv'",
        ),
        ("--upstream kafka=a", "--upstream kafka: expected HOST:PORT, found 'a'"),
        ("--upstream redis=redis://ann:secret@a:1", "found 'a:1'"),
        ("--upstream redis=a:1,b:1", "use --upstream sentinel"),
        ("--upstream redis=a:1 --services sentinel", "monitors its own Redis servers"),
        ("--upstream kafka=a:1 --nodes 3", "--nodes has no effect"),
        ("--upstream kafka=a:1 --services kafka=3", "kafka is upstream"),
        ("--upstream kafka=a:1 --set kafka.num.partitions=3", "its settings are never changed"),
        ("--upstream kafka=a:1 --bind 0.0.0.0", "listen only on 127.0.0.1"),
        ("--upstream redis=a:1 --set kafka.num.partitions=3", "kafka is not started"),
    ],
)
def test_options_without_effect_are_refused(
    options: str, message: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    for words in (["up", f"--data-dir={tmp_path}", *options.split()], ["run", *options.split(), "--", "true"]):
        assert main(words) == 2
        assert message in capsys.readouterr().err


@pytest.mark.slow
def test_status_of_a_broker_whose_login_is_scram(monkeypatch: pytest.MonkeyPatch) -> None:
    with Cluster(kafka=Kafka(sasl="SCRAM-SHA-256")) as cluster:
        cluster.kafka._run(lambda client: add_scram_users(client, "SCRAM-SHA-256", {"shop": "secret"}))
        for name, value in {"MECHANISM": "SCRAM-SHA-256", "USERNAME": "shop", "PASSWORD": "secret"}.items():
            monkeypatch.setenv(f"KAFKA_SASL_{name}", value)
        with closing(start_proxies(f"kafka={cluster.kafka.hosts}")) as proxy, closing(proxy.connect()):
            assert main(["status", f"--data-dir={proxy.data_dir}", "--wait=60"]) == 0

"""Whatever a test leaves behind, the next test of the same fixture does not notice it."""

import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import consul
import httpx
import pytest
import redis
from confluent_kafka import Consumer, KafkaException, Producer
from confluent_kafka.admin import (
    AclBinding,
    AclOperation,
    AclPermissionType,
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    ResourcePatternType,
    ResourceType,
)
from kazoo.client import KazooClient
from kazoo.security import make_digest_acl
from tests.support.kafka_wire import Wire
from tests.support.processes import ROOT, wait_until

from quorate.common.address import split_host_port
from quorate.testing import Cluster, Kafka, KafkaService, Registry, Sentinel, ZooKeeper
from quorate.testing.kafka_admin import add_scram_users
from quorate.testing.pool import ClusterPool
from quorate.testing.specs import Spec

TIMEOUT_S = 60
KAFKA = Kafka(config={"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer"}, sasl="PLAIN")
Leftover = Callable[[Cluster, ExitStack], object]
LEFTOVERS: dict[str, tuple[Spec, Leftover]] = {}


def leftover(spec: Spec) -> Callable[[Leftover], None]:
    return lambda function: LEFTOVERS.update({function.__name__: (spec, function)})


def consumer_of(kafka: KafkaService, group: str, **settings: object) -> Consumer:
    """Return a member of ``group`` that has received the first record of the topic "orders"."""
    config = {**kafka.confluent_config(), "group.id": group, "auto.offset.reset": "earliest", "log_level": 0}
    consumer = Consumer({**config, "enable.auto.commit": False, **settings})
    consumer.subscribe(["orders"])
    wait_until(lambda: (found := consumer.poll(1)) is not None and not found.error(), TIMEOUT_S, "a record")
    return consumer


def open_transaction(kafka: KafkaService) -> Producer:
    producer = Producer({**kafka.confluent_config(), "transactional.id": "shop", "log_level": 0})
    producer.init_transactions(TIMEOUT_S)
    producer.begin_transaction()
    producer.produce("orders", b"open")
    assert producer.flush(TIMEOUT_S) == 0
    return producer


def kazoo_of(cluster: Cluster, stack: ExitStack) -> KazooClient:
    client = KazooClient(cluster.zookeeper.hosts, timeout=40)
    client.start(TIMEOUT_S)
    stack.callback(client.close)
    stack.callback(client.stop)
    return client


def consul_of(cluster: Cluster) -> Any:
    return consul.Consul(**cluster.registry.py_consul_config())


@leftover(KAFKA)
def kafka_producer(cluster: Cluster, stack: ExitStack) -> None:
    producer = Producer({**cluster.kafka.confluent_config(), "log_level": 0})
    producer.produce("orders", b"apples")
    assert producer.flush(TIMEOUT_S) == 0
    stack.callback(producer.flush, 0)


@leftover(KAFKA)
def kafka_transaction(cluster: Cluster, stack: ExitStack) -> None:
    open_transaction(cluster.kafka)


@leftover(KAFKA)
def kafka_acl(cluster: Cluster, stack: ExitStack) -> None:
    admin = AdminClient(cluster.kafka.confluent_config())
    resource = (ResourceType.TOPIC, "orders", ResourcePatternType.LITERAL)
    for done in admin.create_acls(
        [AclBinding(*resource, "User:a", "*", AclOperation.ALL, AclPermissionType.DENY)]
    ).values():
        done.result(TIMEOUT_S)


@leftover(KAFKA)
def kafka_setting(cluster: Cluster, stack: ExitStack) -> None:
    admin = AdminClient(cluster.kafka.confluent_config())
    entry = ConfigEntry("message.max.bytes", "2000", incremental_operation=AlterConfigOpType.SET)
    for done in admin.incremental_alter_configs([ConfigResource("broker", "1", incremental_configs=[entry])]).values():
        done.result(TIMEOUT_S)


@leftover(Kafka())
def kafka_quota(cluster: Cluster, stack: ExitStack) -> None:
    entity = [{"entity_type": "client-id", "entity_name": "shop"}]
    entry = {"entity": entity, "ops": [{"key": "producer_byte_rate", "value": 1.0, "remove": False}]}
    with Wire(*split_host_port(cluster.kafka.hosts)) as wire:
        assert wire.request("AlterClientQuotas", 1, entries=[entry])["entries"][0]["error_code"] == 0


@leftover(Kafka())
def kafka_user(cluster: Cluster, stack: ExitStack) -> None:
    cluster.kafka._run(lambda client: add_scram_users(client, "SCRAM-SHA-256", {"shop": "secret"}))


@leftover(Kafka())
def kafka_group_setting(cluster: Cluster, stack: ExitStack) -> None:
    entry = {"name": "consumer.session.timeout.ms", "config_operation": 0, "value": "50000"}
    resource = {"resource_type": 32, "resource_name": "shop", "configs": [entry]}
    with Wire(*split_host_port(cluster.kafka.hosts)) as wire:
        assert wire.request("IncrementalAlterConfigs", 1, resources=[resource])["responses"][0]["error_code"] == 0


@leftover(Kafka())
def kafka_feature(cluster: Cluster, stack: ExitStack) -> None:
    update = {"feature": "group.version", "max_version_level": 0, "upgrade_type": 2}
    with Wire(*split_host_port(cluster.kafka.hosts)) as wire:
        response = wire.request("UpdateFeatures", 1, timeout_ms=1000 * TIMEOUT_S, feature_updates=[update])
        assert response["error_code"] == 0
        software = {"client_software_name": "test", "client_software_version": "1"}

        def applied() -> bool:
            features = wire.request("ApiVersions", 3, **software)["finalized_features"]
            return "group.version" not in [row["name"] for row in features]

        wait_until(applied, TIMEOUT_S, "the broker has applied the change")


@leftover(Kafka())
def kafka_log_level(cluster: Cluster, stack: ExitStack) -> None:
    entry = {"name": "root", "config_operation": 0, "value": "ERROR"}
    resource = {"resource_type": 8, "resource_name": "1", "configs": [entry]}
    with Wire(*split_host_port(cluster.kafka.hosts)) as wire:
        assert wire.request("IncrementalAlterConfigs", 1, resources=[resource])["responses"][0]["error_code"] == 0


@leftover(ZooKeeper())
def zookeeper_session_of_another_process(cluster: Cluster, stack: ExitStack) -> None:
    code = (
        "import sys, kazoo.client as k; k.KazooClient(sys.argv[1], 40).start(60); print(flush=True); sys.stdin.read()"
    )
    command = [sys.executable, "-c", code, cluster.zookeeper.hosts]
    process = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
    assert process.stdout is not None
    assert process.stdout.readline()


@leftover(ZooKeeper(config={"4lw.commands.whitelist": "ruok"}))
def zookeeper_session_that_cannot_be_listed(cluster: Cluster, stack: ExitStack) -> None:
    LEFTOVERS["zookeeper_session_of_another_process"][1](cluster, stack)


@leftover(ZooKeeper())
def zookeeper_acl(cluster: Cluster, stack: ExitStack) -> None:
    with ExitStack() as own:
        client = kazoo_of(cluster, own)
        client.ensure_path("/private/child")
        client.set_acls("/private", [make_digest_acl("me", "secret", all=True)])


@leftover(ZooKeeper())
def zookeeper_root_data(cluster: Cluster, stack: ExitStack) -> None:
    with ExitStack() as own:
        kazoo_of(cluster, own).set("/", b"changed")


@leftover(ZooKeeper())
def zookeeper_znode_that_reset_keeps(cluster: Cluster, stack: ExitStack) -> None:
    with ExitStack() as own:
        kazoo_of(cluster, own).ensure_path("/zookeeper/quota/app")


@leftover(ZooKeeper())
def paused_member(cluster: Cluster, stack: ExitStack) -> None:
    cluster.zookeeper[1].pause()


@leftover(Registry())
def consul_lock_delay(cluster: Cluster, stack: ExitStack) -> None:
    client = consul_of(cluster)
    session = client.session.create(lock_delay=60)
    assert client.kv.put("lock", "", acquire=session)
    client.session.destroy(session)


@leftover(Registry())
def consul_check_of_a_member(cluster: Cluster, stack: ExitStack) -> None:
    client = consul_of(cluster)
    client.catalog.register("node-1", "127.0.0.1", check={"CheckID": "disk", "Name": "disk"})


@leftover(Registry(token="root"))
def consul_token_of_an_agent(cluster: Cluster, stack: ExitStack) -> None:
    url = f"http://{cluster.registry.addresses[-1]}/v1/agent/token/default?token=root"
    httpx.put(url, json={"Token": "root"}, trust_env=False).raise_for_status()


@leftover(Registry(config={"service.name": "web"}))
def consul_configured_service(cluster: Cluster, stack: ExitStack) -> None:
    """The test leaves nothing, but the reset deregisters the service that the next test expects too."""


@leftover(Sentinel())
def redis_setting(cluster: Cluster, stack: ExitStack) -> None:
    with redis.Redis(*cluster.redis.hosts[0]) as client:
        client.config_set("maxmemory", 1)


def send_to_sentinel(cluster: Cluster, command: str) -> None:
    with redis.Redis(*cluster.sentinel.hosts[0]) as client:
        client.execute_command("SENTINEL", *command.split())


@leftover(Sentinel())
def sentinel_setting(cluster: Cluster, stack: ExitStack) -> None:
    send_to_sentinel(cluster, "SET mymaster quorum 2")


@leftover(Sentinel())
def sentinel_setting_that_cannot_be_read(cluster: Cluster, stack: ExitStack) -> None:
    send_to_sentinel(cluster, "SET mymaster rename-command SLAVEOF OTHER")


@leftover(Sentinel())
def sentinel_period(cluster: Cluster, stack: ExitStack) -> None:
    send_to_sentinel(cluster, "DEBUG PING-PERIOD 900")


@leftover(Sentinel())
def sentinel_simulated_failure(cluster: Cluster, stack: ExitStack) -> None:
    send_to_sentinel(cluster, "SIMULATE-FAILURE crash-after-election")


@pytest.fixture(scope="module")
def pool() -> Iterator[ClusterPool]:
    pool = ClusterPool()
    yield pool
    pool.close()


IN_SOAK = (
    "kafka_group_setting",
    "kafka_feature",
    "kafka_log_level",
    "zookeeper_session_that_cannot_be_listed",
    "zookeeper_root_data",
    "zookeeper_znode_that_reset_keeps",
    "consul_check_of_a_member",
    "sentinel_setting_that_cannot_be_read",
    "sentinel_period",
    "sentinel_simulated_failure",
)
"""Few tests leave these behind. Each case costs the start of a cluster."""


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=pytest.mark.soak if name in IN_SOAK else ()) for name in LEFTOVERS]
)
def test_cluster_with_leftovers_is_replaced(pool: ClusterPool, name: str) -> None:
    spec, leave = LEFTOVERS[name]
    first = pool.acquire(spec)
    with ExitStack() as stack:
        leave(first.cluster, stack)
        pool.release(first)
        second = pool.acquire(spec)
    pool.release(second)
    assert second is not first
    assert first.ports.isdisjoint(second.ports)


@pytest.mark.parametrize("spec", [KAFKA, ZooKeeper(), Registry(), Sentinel()], ids=lambda spec: spec.name)
def test_cluster_with_only_data_is_reused(pool: ClusterPool, spec: Spec) -> None:
    pooled = pool.acquire(spec)
    cluster = pooled.cluster
    if spec.name == "kafka":
        cluster.kafka.create_topic("orders", config={"retention.ms": 3_600_000})
        cluster.kafka.produce("orders", "apples")
        consumer = consumer_of(cluster.kafka, "shop")
        consumer.commit(asynchronous=False)
        consumer.close()
    elif spec.name == "zookeeper":
        with ExitStack() as stack:
            kazoo_of(cluster, stack).ensure_path("/some/nodes")
    elif spec.name == "registry":
        client = consul_of(cluster)
        assert client.kv.put("lock", "", acquire=client.session.create())
        client.agent.service.register("web", port=80, check=consul.Check.ttl("60s"))
        client.catalog.register("host", "10.0.0.1", service={"Service": "db"})
        client.http.session.close()
    else:
        with redis.Redis(*cluster.redis.hosts[0]) as server:
            server.set("key", "value")
    wait_until(pooled.recycle, TIMEOUT_S, "the cluster is reusable")
    pool.release(pooled)


def test_helpers_and_reset_with_live_clients_on_one_broker() -> None:
    with Cluster(kafka=1) as cluster:
        kafka = cluster.kafka
        with pytest.raises(TimeoutError, match="topic orders does not exist"):
            kafka.records("orders", at_least=1, timeout=0)
        kafka.produce("orders", "apples", key="fruit", headers={"from": "me"})
        producer = open_transaction(kafka)
        (record,) = kafka.records("orders")
        assert (record.key, record.value, list(record.headers)) == (b"fruit", b"apples", [("from", b"me")])
        producer.commit_transaction(TIMEOUT_S)
        assert kafka.records("orders", at_least=2)[1].value == b"open"

        consumers = [
            consumer_of(kafka, "classic"),
            consumer_of(kafka, "static", **{"group.instance.id": "one"}),
            consumer_of(kafka, "new", **{"group.protocol": "consumer"}),
        ]
        consumers[0].commit(asynchronous=False)
        with pytest.raises(TimeoutError, match="group classic has committed 1 in orders-0, expected 2"):
            kafka.wait_for_group("classic", "orders", timeout=0)
        assert consumers[0].poll(TIMEOUT_S) is not None
        consumers[0].commit(asynchronous=False)
        kafka.wait_for_group("classic", "orders")  # Only the transaction's marker follows.

        producer.begin_transaction()
        producer.produce("orders", b"never")
        assert producer.flush(TIMEOUT_S) == 0
        kafka.reset()
        with pytest.raises(KafkaException):
            producer.commit_transaction(TIMEOUT_S)
        kafka.create_topic("orders")
        assert kafka.records("orders") == []
        for consumer in consumers:
            consumer.close()


def run_pytest(folder: Path, *options: str) -> str:
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "--strict-markers", *options]
    return subprocess.run(command, capture_output=True, text=True, timeout=10 * TIMEOUT_S, cwd=folder).stdout


FAILING = """
import pytest
from confluent_kafka import Consumer

pytestmark = pytest.mark.quorate(kafka=1)
seen = []

def test_fails_with_a_consumer(kafka):
    seen.append(kafka.hosts)
    kafka.produce("orders", "apples")
    consumer = Consumer({**kafka.confluent_config(), "group.id": "shop", "auto.offset.reset": "earliest",
        "session.timeout.ms": 1_800_000, "max.poll.interval.ms": 1_800_000})  # how long it would block without a broker
    consumer.subscribe(["orders"])
    assert consumer.poll(60).value() == b"pears"

def test_next(kafka):
    assert kafka.hosts not in seen
    kafka.create_topic("orders")

def test_fails_with_a_fault(session_zookeeper):
    session_zookeeper[1].kill()
    assert False

@pytest.mark.quorate(kafak=1)
def test_misspelled(kafka):
    pass

def test_fails_last(kafka):
    test_fails_with_a_consumer(kafka)
"""


def test_failed_tests(tmp_path: Path) -> None:
    (tmp_path / "test_it.py").write_text(FAILING)
    output = run_pytest(tmp_path, "-o", "quorate_nodes=1")
    assert re.search(r"3 failed, 1 passed.* 1 error", output), output
    assert "kill zookeeper/1" in output
    assert "there is no service 'kafak'" in output


@pytest.mark.timeout(10 * TIMEOUT_S)
def test_documented_examples_with_xdist(tmp_path: Path) -> None:
    pages = "".join(page.read_text() for page in sorted((ROOT / "docs/testing").glob("*.md")))
    examples = re.findall(r"```python\n# (\w+\.py)\n(.*?)```", pages, re.DOTALL)
    for name, code in examples:
        (tmp_path / name).write_text(code)
    code = "".join(code for _, code in examples)
    used = set(re.findall(r"\w+", " ".join(re.findall(r"^def \w+\((.*)\):", code, re.MULTILINE))))
    for fixture in ("kafka", "zookeeper", "redis_sentinel", "kv", "registry"):
        assert {fixture, f"session_{fixture}"} <= used
    output = run_pytest(tmp_path, "-n", "2")
    assert re.search(rf"= {code.count('def test_')} passed\b", output), output


def test_the_plugin_imports_nothing_else() -> None:
    code = "import sys, quorate.fixtures; print(*sorted(name for name in sys.modules if name.startswith('quorate')))"
    imported = subprocess.check_output([sys.executable, "-c", code], text=True).split()
    assert imported == ["quorate", "quorate.builds", "quorate.fixtures"]

"""The final state, as it is read from real servers after real clients have written it."""

from collections.abc import Callable, Iterator
from contextlib import closing

import consul
import pytest
import redis
from confluent_kafka import Producer
from kazoo.client import KazooClient
from tests.support.clusters import running_cluster

from quorate.explore.state import capture, compare
from quorate.kv.client.sync import Client
from quorate.testing import Cluster

pytestmark = pytest.mark.slow
TIMEOUT_S = 60


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with running_cluster(kafka=1, zookeeper=1, registry=1, kv=1, sentinel=1) as cluster:
        yield cluster


def warnings(cluster: Cluster, service: str, application: Callable[[bool], None]) -> list[str]:
    """Return the differences that the application's bug makes."""
    parts, states = cluster._running(), []
    for has_bug in (False, True):
        parts.reset("registry" if service == "consul" else service)
        application(has_bug)
        states.append(capture(parts, parts.control.requests(service)))
        assert not states[-1].unread
    return sorted(compare(states[:1], states[1]))


def test_kafka_without_aborted_records(cluster: Cluster) -> None:
    def application(has_bug: bool) -> None:
        cluster.kafka.create_topic("orders")
        producer = Producer({**cluster.kafka.confluent_config(), "transactional.id": "shop", "log_level": 0})
        producer.init_transactions(TIMEOUT_S)
        for value in ["aborted", "apples", "apples"] if has_bug else ["apples"]:
            producer.begin_transaction()
            producer.produce("orders", value, key="k")
            producer.flush(TIMEOUT_S)
            (producer.abort_transaction if value == "aborted" else producer.commit_transaction)(TIMEOUT_S)
        cluster.kafka.records("orders", at_least=1 + has_bug)

    assert warnings(cluster, "kafka", application) == [
        "a record is doubled: topic orders has 'apples' with key 'k' more often than without the fault"
    ]


def test_zookeeper(cluster: Cluster) -> None:
    def application(has_bug: bool) -> None:
        with closing(KazooClient(cluster.zookeeper.hosts, timeout=TIMEOUT_S)) as client:
            client.start(TIMEOUT_S)
            client.create("/count", b"%d" % has_bug)
            for _ in range(1 + has_bug):
                client.create("/jobs/job-", b"mail", sequence=True, makepath=True)
                lock = client.create("/lock-", ephemeral=True, sequence=True)
            client.delete(lock)
            client.stop()

    assert warnings(cluster, "zookeeper", application) == [
        "a lock is left behind: znode /lock- (its session never deleted it)",
        "a record is doubled: znode /jobs/job-* has 'mail' more often than without the fault",
        "a value differs: znode /count has '1', and '0' without the fault",
    ]


def test_consul(cluster: Cluster) -> None:
    def application(has_bug: bool) -> None:
        client = consul.Consul(**cluster.registry.py_consul_config())
        session = client.session.create(checks=[], lock_delay=0)
        client.kv.put("shop/stock level", str(5 - has_bug))
        client.kv.delete("shop/absent")
        assert client.kv.put("shop/lock", "", acquire=session)
        if not has_bug:
            client.kv.put("shop/lock", "", release=session)

    assert warnings(cluster, "consul", application) == [
        "a lock is left behind: Consul key shop/lock (a session still holds it)",
        "a value differs: Consul key shop/stock level has '4', and '5' without the fault",
    ]


def test_redis(cluster: Cluster) -> None:
    def application(has_bug: bool) -> None:
        with redis.Redis(*cluster.redis.hosts[0], db=3, socket_timeout=TIMEOUT_S) as client:
            client.set("lock", "me", ex=600)
            client.sadd("set", "a")
            for _ in range(1 + has_bug):
                client.hincrby("hash", "a")
                client.rpush("list", "a")
                client.xadd("stream", {"a": "b"})
                client.zincrby("zset", 1, "a")
            if not has_bug:
                client.delete("lock")

    assert warnings(cluster, "redis", application) == [
        "a lock is left behind: Redis key lock (it stays until its TTL ends)",
        "a record is doubled: Redis key list has 'a' more often than without the fault",
        "a record is doubled: Redis key stream has 'a b' more often than without the fault",
        "a value differs: Redis key hash has 'a: 2', and 'a: 1' without the fault",
        "a value differs: Redis key zset has 'a: 2', and 'a: 1' without the fault",
    ]


def test_store(cluster: Cluster) -> None:
    def application(has_bug: bool) -> None:
        with Client(cluster.kv.hosts, timeout=TIMEOUT_S) as client:
            client.put("stock", b"%d" % (5 - has_bug))

    assert warnings(cluster, "kv", application) == ["a value differs: key stock has '4', and '5' without the fault"]

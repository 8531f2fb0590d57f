"""Faults per request, through the fixtures, ``quorate fault`` and HTTP."""

import json
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from struct import pack
from typing import Any

import httpx
import pytest
from confluent_kafka import Consumer, KafkaError, Producer
from tests.support.clusters import running_cluster, store_client, zookeeper_spec
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.zookeeper_wire import RawClient, ServerClosedError, create_body

from quorate.cli.main import main
from quorate.cluster import messages
from quorate.common.address import split_host_port
from quorate.errors import QuorateError
from quorate.servers.kafka.protocol import Api, encode_request
from quorate.servers.zookeeper.protocol.constants import Code, Op
from quorate.testing import Cluster, ClusterError, Kafka
from quorate.testing.faults import FaultRule

pytestmark = pytest.mark.slow

FAST_HEARTBEATS = {"group.consumer.heartbeat.interval.ms": 100, "group.consumer.min.heartbeat.interval.ms": 100}


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    kafka = Kafka(config=FAST_HEARTBEATS)
    with running_cluster(kafka=kafka, zookeeper=zookeeper_spec(), kv=1, registry=1) as cluster:
        yield cluster


def values(cluster: Cluster, topic: str, at_least: int = 0) -> list[bytes | None]:
    return [record.value for record in cluster.kafka.records(topic, at_least=at_least, timeout=TIMEOUT_S)]


@pytest.mark.parametrize(
    ("action", "options", "stored"),
    [
        ("drop_response", {}, 2),
        ("drop_request", {}, 1),
        ("error", {"error": "NotEnoughReplicas"}, 1),
        ("error", {"error": "REQUEST_TIMED_OUT", "after_commit": True}, 2),
        ("delay", {"ms": 10}, 1),
    ],
)
def test_produce_on_an_open_connection(cluster: Cluster, action: str, options: dict[str, Any], stored: int) -> None:
    kafka, topic = cluster.kafka, f"{action}-{stored}"
    kafka.produce(topic, "first")
    producer = Producer(kafka.confluent_config())
    producer.produce(topic, b"second")
    assert producer.flush(TIMEOUT_S) == 0
    with getattr(kafka.faults, action)("Produce", topic=topic, **options) as rule:
        kafka.produce("unaffected", "other")
        assert rule.fired == 0
        producer.produce(topic, b"third")
        assert producer.flush(TIMEOUT_S) == 0
    assert rule.fired == 1
    assert values(cluster, topic) == [b"first", b"second", *[b"third"] * stored]


def test_produce_without_acknowledgements(cluster: Cluster) -> None:
    cluster.kafka.produce("unacknowledged", "first")
    producer = Producer({**cluster.kafka.confluent_config(), "acks": 0})
    with cluster.kafka.faults.drop_response("Produce", topic="unacknowledged"):
        producer.produce("unacknowledged", b"second")
        assert values(cluster, "unacknowledged", 2) == [b"first", b"second"]


def test_fetch(cluster: Cluster) -> None:
    """The consumer names the topic by its id, and a response of this size is sent from the file."""
    kafka, large = cluster.kafka, b"x" * 500_000
    kafka.produce("fetched", large)
    settings = {"group.id": "readers", "auto.offset.reset": "earliest", "fetch.error.backoff.ms": 10}
    consumer = Consumer({**kafka.confluent_config(), **settings})
    with (
        kafka.faults.error("Fetch", "TOPIC_AUTHORIZATION_FAILED", topic="fetch*", after_commit=True),
        kafka.faults.drop_response("Fetch", topic="fetched"),
        kafka.faults.error("OffsetFetch", "COORDINATOR_LOAD_IN_PROGRESS", group="readers"),
    ):
        try:
            consumer.subscribe(["fetched"])
            denied, record = consumer.poll(TIMEOUT_S), consumer.poll(TIMEOUT_S)
        finally:
            consumer.close()
        assert denied is not None
        assert (error := denied.error()) is not None
        assert error.code() == KafkaError.TOPIC_AUTHORIZATION_FAILED
        assert record is not None
        assert record.value() == large


def test_zookeeper_keeps_the_order_of_responses(cluster: Cluster) -> None:
    faults, address = cluster.zookeeper.faults, split_host_port(cluster.zookeeper.hosts)
    with (
        RawClient(*address) as client,
        faults.delay("create", 50, path="/a"),
        faults.error("create", "NoAuth", path="/[a-c]", skip=1),
        faults.drop_response("create", path="/d"),
    ):
        began = time.monotonic()
        xids = [client.send(Op.CREATE, create_body(f"/{name}", b"")) for name in "abcd"]
        responses = [client.read() for _ in "abc"]
        assert time.monotonic() - began >= 0.045
        assert [frame.xid for frame in responses] == xids[:3]
        assert [frame.err for frame in responses] == [0, 0, Code.NO_AUTH]
        with pytest.raises(ServerClosedError):
            client.read()
    with RawClient(*address) as client:
        found = [client.call(Op.EXISTS, pack(">i2s?", 2, path, False))[-1].err for path in (b"/c", b"/d")]
    assert found == [Code.NO_NODE, 0]


def test_a_lost_response_hits_the_whole_window(cluster: Cluster) -> None:
    zookeeper, began = cluster.zookeeper, time.time()
    with RawClient(*split_host_port(zookeeper.hosts)) as client, zookeeper.faults.drop_response("create"):
        zookeeper[1].pause()
        for number in range(3):
            client.send(Op.CREATE, create_body(f"/window-{number}", b""))
        zookeeper[1].resume()
        with pytest.raises(ServerClosedError):
            client.read()
    logged = cluster._running().control.requests("zookeeper", began)
    assert [(each.outcome, each.fault) for each in logged if each.write] == [
        ("no response", fault) for fault in ("drop_response", "", "")
    ]
    with RawClient(*split_host_port(zookeeper.hosts)) as client:
        assert client.call(Op.CREATE, create_body("/window-2", b""))[-1].err == Code.NODE_EXISTS


def test_a_helper_that_reconnects_is_not_the_application(cluster: Cluster) -> None:
    zookeeper = cluster.zookeeper
    with RawClient(*split_host_port(zookeeper.hosts)) as client:
        client.call(Op.CREATE, create_body("/reread", b""))
    with zookeeper.faults.drop_request("getData", path="/reread"):
        zookeeper._run(lambda helper: helper.get("/reread"))
    assert [each.operation for each in zookeeper.requests() if each.names.get("path") == ["/reread"]] == ["create"]


def test_the_log_has_only_the_application_and_ends_with_a_reset() -> None:
    with running_cluster(kafka=1, zookeeper=zookeeper_spec(), kv=1, registry=1) as cluster:
        control = cluster._running().control
        cluster.reset()
        with cluster.kafka.faults.error("Produce", "NOT_ENOUGH_REPLICAS"):
            cluster.kafka.produce("orders", "from a helper")
        control.add_rule(service="kv", action="error", operation="write", error="BUSY", application=True)
        cluster.kv.reset()
        assert control.requests() == []
        with store_client(cluster.kv) as client:
            client.put("stock", b"secret")
        assert [str(each) for each in control.requests() if each.names] == [
            "kv write key=stock -> BUSY [fault: error]",
            "kv write key=stock -> ok",
        ]
        cluster.kv.reset()
        assert control.requests() == []


def test_consul(cluster: Cluster) -> None:
    faults = cluster.registry.faults
    with httpx.Client(base_url=f"http://{cluster.registry.consul}/v1/kv/", timeout=TIMEOUT_S) as http:
        with faults.drop_request("PUT", key="lost"), pytest.raises(httpx.TransportError):
            http.put("lost")
        with faults.drop_response("PUT", path="/v1/kv/stored"), pytest.raises(httpx.TransportError):
            http.put("stored")
        with faults.error("GET", 429, skip=1, times=2):
            assert [http.get("stored").status_code for _ in range(4)] == [200, 429, 429, 200]
        with faults.delay("GET", 10):
            assert http.get("lost").status_code == 404


def test_keys_in_a_consul_transaction(cluster: Cluster) -> None:
    def status(body: object) -> int:
        return httpx.put(f"http://{cluster.registry.consul}/v1/txn", json=body, timeout=TIMEOUT_S).status_code

    other = {"KV": {"Verb": "set", "Key": "txn/other"}}
    with cluster.registry.faults.error("PUT", 429, key="txn/chosen", times=0):
        assert status([other]) == 200
        assert status([other, {"KV": {"Verb": "set", "Key": "txn/chosen"}}]) == 429
        assert status([{"kv": {"verb": "get", "key": "txn/chosen"}}]) == 429
        assert status({}) == status([1]) == status([{"KV": []}]) == status([{"KV": {"Key": 1}}]) == 400


def test_store(cluster: Cluster) -> None:
    faults = cluster.kv.faults
    with store_client(cluster.kv) as client:
        with faults.drop_response("write", key="once"), faults.error("write", "BUSY", key="once"):
            client.put("once", b"1")
        with faults.error("get", "REFUSED", key="on*", times=0), pytest.raises(QuorateError, match="injected"):
            client.get("once")
        with faults.drop_request("list", key="on"):
            assert [item.version for item in client.list("on")] == [1], "the client's retries are deduplicated"


def test_a_rejected_produce_is_not_committed(cluster: Cluster) -> None:
    kafka = cluster.kafka
    kafka.produce("rejected", "first")
    producer = Producer({**kafka.confluent_config(), "message.max.bytes": 4 << 20})
    with kafka.faults.drop_response("Produce", topic="rejected") as rule:
        for value, fired in ((bytes(2 << 20), 0), (b"second", 1)):
            producer.produce("rejected", value)
            assert producer.flush(TIMEOUT_S) == 0
            assert rule.fired == fired
    assert values(cluster, "rejected") == [b"first", b"second", b"second"]


def test_a_rejected_create_is_not_committed(cluster: Cluster) -> None:
    faults, paths = cluster.zookeeper.faults, ("/parent/child", "/parent", "/parent/child")
    with RawClient(*split_host_port(cluster.zookeeper.hosts)) as client, faults.drop_response("create", path=paths[0]):
        for path in paths:
            client.send(Op.CREATE, create_body(path, b""))
        assert [client.read().err for _ in range(2)] == [Code.NO_NODE, 0]
        with pytest.raises(ServerClosedError):
            client.read()


def test_a_rejected_put_is_not_committed(cluster: Cluster) -> None:
    url = f"http://{cluster.registry.consul}/v1/kv/rejected"
    with cluster.registry.faults.error("PUT", 429, after_commit=True):
        assert [httpx.put(url + query, timeout=TIMEOUT_S).status_code for query in ("?cas=x", "")] == [500, 429]


def waiting_read(cluster: Cluster, protocol: str, name: str) -> tuple[socket.socket, FaultRule]:
    """Send a read that waits for the next write to ``name``, and return once a crash after it is due."""
    if protocol == "kafka":
        cluster.kafka.produce(name, "first")
        address, rule = cluster.kafka.hosts, cluster.kafka.faults.crash("Fetch", topic=name, after_commit=True)
        topics = [{"topic": name, "partitions": [{"partition": 0, "fetch_offset": 1}]}]
        request = encode_request(Api.FETCH, 4, 1, "test", {"max_wait_ms": 600_000, "min_bytes": 1, "topics": topics})
    else:
        url = f"http://{cluster.registry.consul}/v1/kv/{name}"
        httpx.put(url, timeout=TIMEOUT_S).raise_for_status()
        index = httpx.get(url, timeout=TIMEOUT_S).headers["X-Consul-Index"]
        address, rule = cluster.registry.consul, cluster.registry.faults.crash("GET", key=name, after_commit=True)
        request = f"GET /v1/kv/{name}?index={index}&wait=10m HTTP/1.1\r\nHost: localhost\r\n\r\n".encode()
    client = socket.create_connection(split_host_port(address), TIMEOUT_S)
    client.sendall(request)
    wait_until(lambda: not newest_rule_is_active(cluster), TIMEOUT_S, "the request")
    return client, rule


def newest_rule_is_active(cluster: Cluster) -> bool:
    return bool(cluster._running().control.rules()[-1]["active"])


@pytest.mark.parametrize("protocol", ["kafka", "consul"])
def test_no_crash_is_counted_if_the_client_disconnects_first(cluster: Cluster, protocol: str) -> None:
    client, rule = waiting_read(cluster, protocol, "abandoned")
    client.close()
    wait_until(lambda: newest_rule_is_active(cluster), TIMEOUT_S, "the disconnection")
    with pytest.raises(AssertionError, match="never fired"):
        rule.remove()


@pytest.mark.parametrize("protocol", ["kafka", "consul"])
def test_a_rule_that_ends_before_the_response_has_no_effect(cluster: Cluster, protocol: str) -> None:
    client, rule = waiting_read(cluster, protocol, "outlived")
    with client:
        with pytest.raises(AssertionError, match="never fired"):
            rule.remove()
        if protocol == "kafka":
            cluster.kafka.produce("outlived", "second")
        else:
            httpx.put(f"http://{cluster.registry.consul}/v1/kv/outlived", content=b"second", timeout=TIMEOUT_S)
        assert client.recv(1)


def test_an_error_passes_over_a_request_without_a_place_for_it() -> None:
    """An idle consumer's incremental Fetch names no topic, and neither does a producer's first Metadata request."""
    with running_cluster(kafka=1) as cluster:  # No client of an earlier test can match the rule here.
        for api in (Api.FETCH, Api.METADATA):
            rule = cluster.kafka.faults.error(api.name, "NOT_LEADER_OR_FOLLOWER")
            with socket.create_connection(split_host_port(cluster.kafka.hosts), TIMEOUT_S) as client:
                client.sendall(encode_request(api, 11, 1, "test", {"topics": []}))
                assert client.recv(1)
            with pytest.raises(AssertionError, match="never fired"):
                rule.remove()


def test_a_member_restarts_with_its_faults_after_the_temporary_folder_was_cleaned() -> None:
    with Cluster(registry=1) as cluster:
        control, url = cluster._running().control, f"http://{cluster.registry.consul}/v1/status/leader"

        def responds() -> bool:
            with suppress(httpx.TransportError):
                return httpx.get(url, timeout=TIMEOUT_S).is_success
            return False

        cluster.registry[1].delay(100)
        cluster.registry[1].kill()
        shutil.rmtree(Path(control.path).parent)
        control.send(messages.Start("consul/1"))
        wait_until(responds, TIMEOUT_S, "the restart")
        assert httpx.get(url, timeout=TIMEOUT_S).elapsed.total_seconds() >= 0.1


def test_reset_deletes_a_znode_that_gets_a_child_meanwhile() -> None:
    with running_cluster(zookeeper=zookeeper_spec()) as cluster:
        with RawClient(*split_host_port(cluster.zookeeper.hosts)) as client:
            client.call(Op.CREATE, create_body("/busy", b""))
        with cluster.zookeeper.faults.error("delete", "NotEmpty", path="/busy", times=2):
            cluster.reset()
        with RawClient(*split_host_port(cluster.zookeeper.hosts)) as client:
            assert client.call(Op.CREATE, create_body("/busy", b""))[-1].err == 0


def test_a_delay_ends_with_its_rule(cluster: Cluster) -> None:
    with RawClient(*split_host_port(cluster.zookeeper.hosts)) as client:
        with cluster.zookeeper.faults.delay("create", 3_600_000) as rule:
            client.send(Op.CREATE, create_body("/held", b""))
            wait_until(lambda: rule.fired == 1, TIMEOUT_S, "the delay")
        assert client.read().err == 0


def test_a_paused_member_learns_that_a_fault_has_ended(cluster: Cluster) -> None:
    control, member = cluster._running().control, cluster.registry[1]
    member.pause()
    member.cut(clients=True)
    control.send(messages.Heal())
    member.resume()
    for _ in range(2):  # The first request may be handled before the member reads its fault state.
        assert httpx.get(f"http://{cluster.registry.consul}/v1/status/leader", timeout=TIMEOUT_S).status_code == 200


def test_large_rules_reach_a_paused_member(cluster: Cluster) -> None:
    """Each state is larger than a datagram on macOS, and together they exceed a socket's buffer on Linux."""
    faults, member, key = cluster.registry.faults, cluster.registry[1], "k" * 3000
    member.pause()
    try:
        for _ in range(100):
            with pytest.raises(AssertionError, match="never fired"):
                faults.error("GET", 500, key=key).remove()
        rule = faults.error("GET", 429, key=key)
    finally:
        member.resume()
    url = f"http://{cluster.registry.consul}/v1/kv/{key}"
    with rule:
        wait_until(lambda: httpx.get(url, timeout=TIMEOUT_S).status_code == 429, TIMEOUT_S, "the last rule")


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("kafka drop_request Prodcue", "for example Produce"),
        ("kafka error Produce", "error is missing, expected for example NOT_LEADER_OR_FOLLOWER"),
        ("kafka drop_request Produce --path /a", "expected one of topic, partition, group"),
        ("zookeeper drop_request create --ms 5", "only for the action delay"),
        ("consul error PUT --error 200", "expected one of 400"),
        ("kv drop_request get --times -1", "expected a number from 0"),
        ("redis drop_request GET", "expected one of kafka"),
    ],
)
def test_invalid_rules(cluster: Cluster, capsys: pytest.CaptureFixture[str], arguments: str, message: str) -> None:
    assert main(["fault", "--data-dir", cluster.data_dir, "add", *arguments.split()]) != 0
    assert message in capsys.readouterr().err


def test_command(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    def fault(arguments: str) -> int:
        return main(["fault", "--data-dir", cluster.data_dir, *arguments.split()])

    assert fault("add consul error GET --key shop/* --error 503 --times 0") == 0
    number = int(capsys.readouterr().out)
    url = f"http://{cluster.registry.consul}/v1/kv/shop/a"
    assert [httpx.get(url, timeout=TIMEOUT_S).status_code for _ in range(2)] == [503, 503]
    assert fault("heal") == fault("rules --json") == 0
    listed = json.loads(capsys.readouterr().out)
    assert (listed["id"], listed["fired"], listed["active"]) == (number, 2, False)
    assert httpx.get(url, timeout=TIMEOUT_S).status_code == 404
    assert fault(f"remove {number}") == fault("add zookeeper drop-request delete") == 0
    assert fault("remove") == 1
    assert "`zookeeper drop_request delete times=1` never fired" in capsys.readouterr().err


def test_a_rule_that_never_fired_shows_the_nearest_requests(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    def send(method: str, key: str) -> None:
        url = f"http://{cluster.registry.consul}/v1/kv/{key}"
        httpx.request(method, url, headers={"User-Agent": "shop"}, timeout=TIMEOUT_S)

    cluster.registry.reset()
    rule = cluster.registry.faults.drop_request("PUT", key="order")
    for method, key in (("DELETE", "order"), ("PUT", "bill"), ("PUT", "orders"), ("PUT", "orders")):
        send(method, key)
    with pytest.raises(AssertionError, match="never fired") as failure:
        rule.wait(timeout=0)
    assert [line.strip() for line in str(failure.value).splitlines()[1:]] == [
        "2 x PUT path=/v1/kv/orders key=orders client=shop",
        "1 x PUT path=/v1/kv/bill key=bill client=shop",
        "1 x DELETE path=/v1/kv/order key=order client=shop",
    ]
    assert main(["fault", "--data-dir", cluster.data_dir, "requests", "consul"]) == 0
    assert capsys.readouterr().out.splitlines() == [str(request) for request in cluster.registry.requests()]
    with pytest.raises(httpx.TransportError):
        send("PUT", "order")
    rule.wait()
    rule.remove()
    rule.wait()


def test_rules_that_never_fired_fail_the_test(tmp_path: Path) -> None:
    (tmp_path / "test_it.py").write_text(
        "import pytest\n"
        "def test_expected_exception(session_zookeeper):\n"
        "    with pytest.raises(ZeroDivisionError), session_zookeeper.faults.drop_request('setACL'): 1 / 0\n"
        "@pytest.fixture\n"
        "def skips(session_zookeeper):\n"
        "    session_zookeeper.faults.drop_request('getACL')\n"
        "    pytest.skip()\n"
        "def test_skipped(skips): pass\n"
        "def test_after_the_skip(session_zookeeper): pass\n"
        "def test_block(session_zookeeper):\n"
        "    with session_zookeeper.faults.drop_request('setData'): pass\n"
        "def test_no_block(session_zookeeper):\n"
        "    session_zookeeper.faults.drop_request('getChildren', skip=1, times=0)\n"
        "def test_no_rule_is_left(session_zookeeper):\n"
        "    session_zookeeper.reset()\n"
        "    session_zookeeper.reset()\n"
    )
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "-o", "quorate_nodes=1"]
    output = subprocess.run(command, capture_output=True, text=True, timeout=3 * TIMEOUT_S, cwd=tmp_path).stdout
    assert "3 failed, 2 passed, 1 skipped" in output, output
    assert "setACL times=1` never fired" in output
    assert "getACL" not in output
    assert "setData times=1` never fired" in output
    assert "getChildren skip=1 times=0` never fired" in output


def test_members_share_the_count() -> None:
    with running_cluster(registry=3, zookeeper=1) as cluster:
        urls = [f"http://{address}/v1/kv/shared" for address in cluster.registry.consul.split(",")]
        with cluster.registry.faults.error("PUT", 429, skip=1):
            assert [httpx.put(url, timeout=TIMEOUT_S).status_code == 429 for url in urls] == [False, True, False]
        with pytest.raises(ClusterError, match="expected one of zookeeper, consul"):
            cluster._running().control.add_rule(service="kafka")


@pytest.mark.parametrize(
    "settings", [{"group.protocol": "classic", "heartbeat.interval.ms": 100}, {"group.protocol": "consumer"}]
)
def test_rebalance(cluster: Cluster, settings: dict[str, Any]) -> None:
    group, events = settings["group.protocol"], list[str]()
    cluster.kafka.create_topic(group)
    consumer = Consumer({**cluster.kafka.confluent_config(), "group.id": group, **settings})

    def has_happened(*expected: str) -> bool:
        consumer.poll(0.05)
        return events[-len(expected) :] == list(expected)

    try:
        consumer.subscribe(
            [group],
            on_assign=lambda _, partitions: events.extend(["assigned"] * len(partitions)),
            on_lost=lambda *_: events.append("lost"),
        )
        wait_until(lambda: has_happened("assigned"), TIMEOUT_S, "the first assignment")
        assert main(["fault", "--data-dir", cluster.data_dir, "rebalance", group]) == 0
        wait_until(lambda: has_happened("lost", "assigned"), TIMEOUT_S, "the second assignment")
    finally:
        consumer.close()
    with pytest.raises(ClusterError, match="one broker"):
        cluster.kafka.move_coordinator(group)


def test_move_coordinator() -> None:
    with running_cluster(kafka=Kafka(3, config={"transaction.state.log.num.partitions": 1})) as cluster:
        old = cluster.kafka.coordinator_of("shop", transactional=True)
        pid = old.pid
        assert main(["fault", "--data-dir", cluster.data_dir, "move-coordinator", "shop", "--transactional"]) == 0
        assert cluster.kafka.coordinator_of("shop", transactional=True) != old
        assert old.pid not in (0, pid)


@pytest.mark.parametrize("after_commit", [pytest.param(False, marks=pytest.mark.soak), True])
def test_the_transaction_coordinator_crashes(after_commit: bool) -> None:
    with Cluster(kafka=1) as cluster:
        kafka, pid = cluster.kafka, cluster.kafka[1].pid
        kafka.create_topic("orders")
        settings = {"transactional.id": "shop", "transaction.timeout.ms": 600_000, "reconnect.backoff.max.ms": 200}
        producer = Producer({**kafka.confluent_config(), **settings})
        producer.init_transactions(TIMEOUT_S)
        producer.begin_transaction()
        producer.produce("orders", b"apples")
        with kafka.faults.crash("EndTxn", after_commit=after_commit):
            producer.commit_transaction(2 * TIMEOUT_S)
        assert kafka[1].pid != pid
        assert values(cluster, "orders", 1) == [b"apples"]

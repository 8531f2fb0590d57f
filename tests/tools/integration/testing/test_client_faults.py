"""``kill_client`` and ``expire``, with real clients. The soak tier repeats them on the originals."""

import os
import signal
import socket
import subprocess
import sys
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, closing

import httpx
import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient
from kazoo.client import KazooClient, KazooState
from kazoo.exceptions import ConnectionLoss
from tests.support.clusters import running_cluster, zookeeper_spec
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.upstream import original, start_proxies

from quorate.common.address import split_host_port
from quorate.errors import QuorateError
from quorate.runtime.process import syscalls
from quorate.servers.kafka.protocol import Api, decode_response, encode_request
from quorate.servers.kafka.protocol.batches import Record, build
from quorate.testing.consul import RegistryService
from quorate.testing.kafka import KafkaService
from quorate.testing.service_set import ServiceSet
from quorate.testing.zookeeper import ZooKeeperService

pytestmark = pytest.mark.slow
needs_linux = pytest.mark.skipif("/proc" in syscalls.missing(), reason="needs Linux")

SERVICES = ("kafka", "zookeeper", "consul")
WORKER = """
import sys
from confluent_kafka import Consumer
from kazoo.client import KazooClient

brokers, hosts, name, protocol = sys.argv[1:]
zookeeper = KazooClient(hosts, timeout=600)
zookeeper.start(60)
zookeeper.create(f"/{name}", ephemeral=True)
settings = {"group.protocol": protocol, "auto.offset.reset": "earliest", "enable.auto.commit": False}
consumer = Consumer({"bootstrap.servers": brokers, "group.id": name, "group.instance.id": "worker", **settings})
consumer.subscribe([name])
consumer.commit(consumer.poll(), asynchronous=False)
"""


@pytest.fixture(scope="module", params=["quorate", pytest.param("originals", marks=pytest.mark.soak)])
def service_set(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServiceSet]:
    with ExitStack() as stack:
        if request.param == "quorate":
            cluster = stack.enter_context(running_cluster(kafka=1, zookeeper=zookeeper_spec(), registry=1, fsync=False))
            yield stack.enter_context(closing(ServiceSet(cluster.data_dir, None)))
        else:
            folder = tmp_path_factory.mktemp("originals")
            values = [stack.enter_context(original(name, folder / name, 1)) for name in SERVICES]
            supervisor = stack.enter_context(closing(start_proxies(*values)))
            yield stack.enter_context(closing(supervisor.connect()))


@pytest.fixture
def name(service_set: ServiceSet) -> str:
    """The name of a new topic with one record."""
    name = uuid.uuid4().hex
    service_set.get(KafkaService).create_topic(name, 1, 1)
    service_set.get(KafkaService).produce(name, "record")
    return name


@pytest.fixture
def client(service_set: ServiceSet) -> Iterator[KazooClient]:
    with closing(KazooClient(service_set.get(ZooKeeperService).hosts, timeout=TIMEOUT_S)) as client:
        client.start(TIMEOUT_S)
        yield client
        client.stop()


@needs_linux
@pytest.mark.parametrize(("protocol", "after_commit"), [("classic", False), ("consumer", True)])
def test_a_killed_worker_loses_its_group_and_its_session_at_once(
    service_set: ServiceSet, name: str, client: KazooClient, protocol: str, after_commit: bool
) -> None:
    kafka, zookeeper = service_set.get(KafkaService), service_set.get(ZooKeeperService)
    admin = AdminClient(kafka.confluent_config())
    with closing(Consumer({**kafka.confluent_config(), "group.id": name})) as own:
        with kafka.faults.kill_client("OffsetCommit", group=name, after_commit=after_commit) as rule:
            own.committed([TopicPartition(name, 0)], TIMEOUT_S)  # This waits for the coordinator.
            own.commit(offsets=[TopicPartition(name, 0, 0)], asynchronous=False)
            assert rule.fired == 0, "the test itself is spared"
            command = [sys.executable, "-c", WORKER, kafka.hosts, zookeeper.hosts, name, protocol]
            assert subprocess.run(command, timeout=2 * TIMEOUT_S, check=False).returncode == -signal.SIGKILL
        # The timeouts are 45 s for the membership, and at least 40 s for the session.
        wait_until(lambda: client.exists(f"/{name}") is None, 30, "the end of the session")
        wait_until(lambda: not admin.describe_consumer_groups([name])[name].result().members, 30, "an empty group")
        assert own.committed([TopicPartition(name, 0)], TIMEOUT_S)[0].offset == int(after_commit)


@needs_linux
def test_a_forged_ancestor_is_refused(service_set: ServiceSet) -> None:
    fields = {"service": "kafka", "action": "kill_client", "operation": "Produce"}
    message = f"expected {os.getpid()}, which started the cluster"
    with pytest.raises(QuorateError, match=message):
        service_set.control.add_rule(**fields, ancestor=os.getppid() or 1 << 30)


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_commit_after_a_rebalance_is_refused(service_set: ServiceSet, name: str, protocol: str) -> None:
    kafka = service_set.get(KafkaService)
    settings = {"group.protocol": protocol, "auto.offset.reset": "earliest", "enable.auto.commit": False}
    with closing(Consumer({**kafka.confluent_config(), "group.id": name, **settings})) as consumer:
        consumer.subscribe([name])
        record = consumer.poll(TIMEOUT_S)
        assert record is not None
        with kafka.faults.expire("OffsetCommit", group=name), pytest.raises(KafkaException) as raised:
            consumer.commit(message=record, asynchronous=False)
        assert raised.value.args[0].code() == KafkaError.UNKNOWN_MEMBER_ID
        assert consumer.committed([TopicPartition(name, 0)], TIMEOUT_S)[0].offset < 0


def test_a_record_with_a_reused_sequence_number_is_acknowledged_and_lost(service_set: ServiceSet, name: str) -> None:
    kafka = service_set.get(KafkaService)
    with socket.create_connection(split_host_port(kafka.hosts), TIMEOUT_S) as broker, broker.makefile("rb") as stream:
        for value in (b"apples", b"pears"):
            batch = build([Record(None, value, 1000)], producer_id=7 << 40, producer_epoch=0, base_sequence=0)
            topics = [{"name": name, "partition_data": [{"index": 0, "records": bytes(batch)}]}]
            broker.sendall(
                encode_request(Api.PRODUCE, 7, 1, "", {"acks": -1, "timeout_ms": 60_000, "topic_data": topics})
            )
            response = decode_response(Api.PRODUCE, 7, stream.read(int.from_bytes(stream.read(4))))[1]
            (row,) = response["responses"][0]["partition_responses"]
            assert (row["error_code"], row["base_offset"]) == (0, 1)
    assert [record.value for record in kafka.records(name)] == [b"record", b"apples"]


def test_a_write_after_the_sessions_expiry_is_not_executed(service_set: ServiceSet, client: KazooClient) -> None:
    states: list[str] = []
    client.add_listener(states.append)
    client.create("/roster", b"old")
    client.create("/roster/lock", ephemeral=True)
    with service_set.get(ZooKeeperService).faults.expire("setData"), pytest.raises(ConnectionLoss):
        client.set("/roster", b"new")
    wait_until(lambda: KazooState.CONNECTED in states, TIMEOUT_S, "a new session")
    assert states == [KazooState.SUSPENDED, KazooState.LOST, KazooState.CONNECTED]
    assert (client.get("/roster")[0], client.get_children("/roster")) == (b"old", [])


def test_a_consul_lock_is_lost_before_a_request(service_set: ServiceSet) -> None:
    registry = service_set.get(RegistryService)
    url = f"http://{registry.addresses[0]}/v1"
    with httpx.Client(base_url=url, verify=False, timeout=TIMEOUT_S) as http:
        sessions = [http.put("/session/create", json={"NodeChecks": []}).json()["ID"] for _ in range(2)]
        with registry.faults.expire("PUT", key="guarded") as rule:
            assert http.put("/kv/guarded").json()
            assert rule.fired == 0, "no session is in use yet"
            assert http.put(f"/kv/lock?acquire={sessions[0]}").json()
            # The process is known only on Linux. Elsewhere, the session must have been used on the same connection.
            headers = {} if "/proc" in syscalls.missing() else {"connection": "close"}
            assert http.get("/kv/lock", headers=headers).json()[0]["Session"] == sessions[0]
            assert http.put("/kv/guarded").json(), "Consul does not guard a plain write"
        assert not http.get("/kv/lock").json()[0].get("Session")
        with registry.faults.expire("PUT", path="/v1/session/renew/*"):
            assert http.put(f"/session/renew/{sessions[1]}").status_code == 404

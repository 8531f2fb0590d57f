"""``quorate.testing``, ``quorate fault`` and the pytest fixtures, as an application's tests use them."""

import asyncio
import contextlib
import http.client
import json
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from struct import pack

import httpx
import pytest
from kazoo.client import KazooClient, KazooState
from kazoo.exceptions import NoNodeError
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT, four_letter_word, wait_until
from tests.support.snippets import snippet
from tests.support.zookeeper_wire import RawClient, create_body

from quorate.cli.main import main
from quorate.cluster import messages
from quorate.cluster.control_client import ControlClient
from quorate.cluster.services import SERVICES
from quorate.cluster.services.zookeeper import fields
from quorate.common.address import split_host_port
from quorate.errors import UsageError
from quorate.servers.eureka.instance_info import DATA_CENTER_CLASS
from quorate.servers.zookeeper.protocol.constants import EPHEMERAL, PERSISTENT_WITH_TTL, Code, Op
from quorate.testing import Cluster, ClusterError, Kafka, Registry, ZooKeeper
from quorate.testing.service_set import SERVICE_TYPES

pytestmark = pytest.mark.slow

WITH_QUORUM = ("kv", "registry", "zookeeper")


@pytest.fixture(scope="module")
def shared() -> Iterator[Cluster]:
    zookeeper = ZooKeeper(3, config={"extendedTypesEnabled": True})
    registry = Registry(3, config={"eureka.self_preservation": False})
    with Cluster(kv=3, registry=registry, zookeeper=zookeeper, kafka=3) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared: Cluster) -> Cluster:
    shared.heal()
    return shared


@pytest.fixture
def client(cluster: Cluster) -> Iterator[KazooClient]:
    client = KazooClient(cluster.zookeeper.hosts, timeout=20.0)
    client.start(TIMEOUT_S)
    yield client
    client.stop()
    client.close()


def written(client: KazooClient, path: str) -> None:
    """Create ``path``, retrying until a leader accepts the write."""
    client.retry(client.ensure_path, path)


def test_a_killed_leader_stays_dead_until_it_is_started(cluster: Cluster, client: KazooClient) -> None:
    zookeeper = cluster.zookeeper
    leader = zookeeper.leader
    leader.kill()
    assert leader.pid == 0
    assert zookeeper.leader != leader
    written(client, "/after")
    assert leader.pid == 0
    leader.start()
    assert leader.role == "follower"
    assert leader in zookeeper.followers


def test_partitioned_leader_is_replaced(cluster: Cluster, client: KazooClient) -> None:
    zookeeper = cluster.zookeeper
    leader = zookeeper.leader
    zookeeper.cut(leader, clients=True)
    assert zookeeper.leader != leader
    written(client, "/elsewhere")
    zookeeper.heal()
    # The others can elect a successor before the old leader has noticed the partition.
    wait_until(lambda: leader.role == "follower", TIMEOUT_S, "the old leader follows")
    alone = KazooClient(leader.address)
    alone.start(TIMEOUT_S)
    alone.sync("/")
    assert alone.exists("/elsewhere")
    alone.stop()
    alone.close()


def test_delay_applies_until_healed(cluster: Cluster, client: KazooClient) -> None:
    cluster.zookeeper.delay(200)
    began = time.monotonic()
    client.exists("/")
    assert time.monotonic() - began >= 0.4, "the delay applies in both directions"
    cluster.zookeeper.heal()
    client.exists("/")


def test_members_are_numbered_from_1(cluster: Cluster) -> None:
    members = list(cluster.zookeeper)
    assert [member.name for member in members] == ["zookeeper/1", "zookeeper/2", "zookeeper/3"]
    assert cluster.zookeeper[1] == members[0]
    for wrong in (0, 4, -1):
        with pytest.raises(IndexError, match=f"there is no member {wrong}, expected one of 1, 2, 3"):
            cluster.zookeeper[wrong]


def test_paused_member_resumes(cluster: Cluster) -> None:
    member = cluster.zookeeper.followers[0]
    member.pause()
    wait_until(lambda: member.role == "not answering", TIMEOUT_S, "the member stops responding")
    member.resume()
    # If the leader has dropped the member in the meantime, it rejoins.
    wait_until(lambda: member.role == "follower", TIMEOUT_S, "the member follows")


@pytest.mark.parametrize("name", ["kafka", *[pytest.param(name, marks=pytest.mark.soak) for name in WITH_QUORUM]])
def test_no_call_waits_for_a_quorum_that_the_test_has_taken_away(cluster: Cluster, name: str) -> None:
    service = getattr(cluster, name)
    first, second, third = service
    second.pause()
    third.kill()
    wait_until(lambda: first.role == "electing", TIMEOUT_S, "the member has no quorum")
    service.heal()
    first.pause()
    first.resume()
    first.kill()
    first.start()
    assert first.role == "electing"
    cluster.heal()


def test_the_only_member_of_a_service_has_no_peer_to_be_cut_from() -> None:
    with Cluster(kv=1) as cluster:
        with pytest.raises(UsageError, match="kv/1 is the only member"):
            cluster.kv.cut(cluster.kv[1])
        cluster.kv.cut(cluster.kv[1], clients=True)


def test_healing_a_dead_service_does_not_wait_for_it() -> None:
    with Cluster(kv=1) as cluster:
        cluster.kv[1].kill()
        cluster.kv.heal()
        assert cluster.kv[1].pid == 0


def test_the_response_to_an_interrupted_request_is_discarded(cluster: Cluster) -> None:
    """Ctrl-C and pytest-timeout interrupt a test, whose teardown then uses the same connection."""
    member = cluster.zookeeper.followers[0]
    member.kill()
    previous = signal.signal(signal.SIGUSR1, signal.default_int_handler)
    interruption = threading.Timer(0.2, signal.pthread_kill, [threading.get_ident(), signal.SIGUSR1])
    with contextlib.closing(ControlClient(cluster.data_dir)) as control:
        with contextlib.suppress(KeyboardInterrupt):
            interruption.start()
            control.send(messages.Serve([member.name]))
        signal.signal(signal.SIGUSR1, previous)
        member.start()
        assert len(control.members("zookeeper")) == 3


def test_a_session_expires(cluster: Cluster, client: KazooClient) -> None:
    states: list[str] = []
    client.add_listener(states.append)
    client.create("/mine", ephemeral=True)
    cluster.zookeeper.expire(client)
    wait_until(lambda: KazooState.LOST in states, TIMEOUT_S, "the end of the session")
    wait_until(lambda: client.connected, TIMEOUT_S, "another session")
    assert client.exists("/mine") is None
    with pytest.raises(ClusterError, match="no session"):
        cluster.zookeeper.expire((0, b""))


def test_advance_expires_znodes_and_sessions(cluster: Cluster, client: KazooClient) -> None:
    zookeeper = cluster.zookeeper
    leader = zookeeper.leader
    client.ensure_path("/time")
    with RawClient("127.0.0.1", leader.ports["client"], timeout_ms=40_000) as gone:
        assert (
            gone.call(Op.CREATE_TTL, create_body("/time/brief", flags=PERSISTENT_WITH_TTL) + pack(">q", 3_600_000))[
                -1
            ].err
            == 0
        )
        assert gone.call(Op.CREATE, create_body("/time/gone", flags=EPHEMERAL))[-1].err == 0
    client.create("/time/mine", ephemeral=True)
    zookeeper.advance(1800)
    assert client.exists("/time/brief")
    zookeeper.advance(1801)
    client.sync("/")
    assert client.exists("/time/brief") is None
    # The session must expire before its timeout of 40 s has passed in real time.
    wait_until(lambda: client.exists("/time/gone") is None, 30, "the end of a session without a client")
    assert client.exists("/time/mine"), "its client is connected"
    assert zookeeper.leader == leader, "advancing time must not cause an election"


def test_advance_expires_leases_and_checks(cluster: Cluster) -> None:
    from quorate.clients.kv.sync import Client as Store
    from quorate.clients.registry.sync import Client as Services

    with Store(cluster.kv.hosts) as store, Services(cluster.registry.consul) as services:
        leader = cluster.kv.leader
        short, long = store.lease(600), store.lease(7200)
        store.put("short", b"", lease=short.id)
        store.put("long", b"", lease=long.id)
        services.register("web", port=80, ttl=600)
        assert services.instances("web")
        cluster.kv.advance(601)
        assert [item.key for item in store.list()] == ["long"]
        agents = cluster.registry.consul.split(",")
        session = httpx.put(f"http://{agents[0]}/v1/session/create", timeout=TIMEOUT_S).json()["ID"]
        cluster.registry.advance(601)
        assert not services.instances("web")
        sessions = httpx.get(f"http://{agents[1]}/v1/session/list", timeout=TIMEOUT_S).json()
        assert [one["ID"] for one in sessions] == [session], "the agents must stay alive"
        assert cluster.kv.leader == leader


def test_eureka_lease_lasts_twice_and_no_cached_list_survives_an_advance_or_a_reset(cluster: Cluster) -> None:
    registry = cluster.registry
    center = {"@class": DATA_CENTER_CLASS, "name": "MyOwn"}
    instance = {"app": "SHOP", "hostName": "h", "ipAddr": "10.0.0.5", "dataCenterInfo": center}
    body = {"instance": instance | {"leaseInfo": {"durationInSecs": 600}}}
    with httpx.Client(base_url=f"http://{registry.leader.address}/eureka/apps", timeout=TIMEOUT_S) as eureka:
        for remove in (partial(registry.advance, 600), registry.reset):
            eureka.post("SHOP", json=body).raise_for_status()
            eureka.put("SHOP/h").raise_for_status()
            registry.advance(601)
            assert eureka.get("SHOP").status_code == 200
            remove()
            assert eureka.get("SHOP").status_code == 404


def test_registry_bridges_to_zookeeper_only_on_request(cluster: Cluster) -> None:
    def ensembles(cluster: Cluster) -> set[str | None]:
        files = Path(cluster.data_dir).rglob("consul.json")
        return {json.loads(file.read_text()).get("zookeeper", {}).get("ensemble") for file in files}

    assert ensembles(cluster) == {None}
    with Cluster(registry=Registry(1, config={"zookeeper.curator_path": "/services"})) as bridged:
        assert ensembles(bridged) == {bridged.zookeeper.hosts}


def test_an_agents_cache_follows_the_clock_and_a_reset_empties_it(cluster: Cluster) -> None:
    registry = cluster.registry
    get = partial(httpx.get, f"http://{registry.leader.address}/v1/catalog/datacenters?cached", timeout=TIMEOUT_S)
    get().raise_for_status()
    registry.advance(600)
    assert int(get().headers["Age"]) >= 600
    registry.reset()
    assert get().headers["X-Cache"] == "MISS"


def test_advance_applies_kafka_retention(cluster: Cluster) -> None:
    from confluent_kafka import Consumer, Producer, TopicPartition
    from confluent_kafka.admin import AdminClient, NewTopic

    kafka = cluster.kafka
    administrator = AdminClient({"bootstrap.servers": kafka.hosts, "log_level": 0})
    kept = NewTopic("kept", 1, 1, config={"retention.ms": "3600000"})
    for created in administrator.create_topics([kept]).values():
        created.result(TIMEOUT_S)
    producer = Producer({"bootstrap.servers": kafka.hosts, "log_level": 0})
    producer.produce("kept", b"old")
    assert producer.flush(TIMEOUT_S) == 0
    consumer = Consumer({"bootstrap.servers": kafka.hosts, "group.id": "time", "log_level": 0})
    assert consumer.get_watermark_offsets(TopicPartition("kept", 0), TIMEOUT_S) == (0, 1)
    kafka.advance(3601)
    assert consumer.get_watermark_offsets(TopicPartition("kept", 0), TIMEOUT_S) == (1, 1)
    consumer.close()


def test_reset_empties_every_service(cluster: Cluster, client: KazooClient) -> None:
    from quorate.clients.kv.sync import Client as Store
    from quorate.clients.registry.sync import Client as Services

    client.ensure_path("/some/nodes/below")
    with Store(cluster.kv.hosts) as store, Services(cluster.registry.consul) as services:
        store.put("key", b"value")
        services.register("web", port=80)
        assert services.instances("web")
        cluster.reset()
        assert store.list() == []
        assert not services.instances("web")
    client.sync("/")
    with pytest.raises(NoNodeError):
        client.get_children("/some")


def test_default_limits_are_those_of_the_originals() -> None:
    with Cluster(registry=1) as cluster, contextlib.ExitStack() as opened:
        where, admin = split_host_port(cluster.zookeeper.hosts), cluster.zookeeper[1].ports["admin"]
        assert "not in the whitelist" in four_letter_word(*where, "ruok")
        with RawClient(*where, timeout_ms=40_000) as raw:
            ttl = create_body("/brief", flags=PERSISTENT_WITH_TTL) + pack(">q", 1000)
            assert raw.call(Op.CREATE_TTL, ttl)[-1].err == Code.UNIMPLEMENTED
        settings = httpx.get(f"http://127.0.0.1:{admin}/commands/configuration", timeout=TIMEOUT_S).json()
        assert settings["max_client_cnxns"] == 60

        def refused() -> bool:
            """Open one more connection, and keep it."""
            connection = http.client.HTTPConnection(cluster.registry.consul, timeout=TIMEOUT_S)
            opened.callback(connection.close)
            try:
                connection.request("GET", "/v1/status/leader")
                return connection.getresponse().status == 503
            except ConnectionError:
                return True

        # The supervisor's status requests count too.
        assert 190 <= next(count for count in range(210) if refused()) <= 200


def test_reset_distinguishes_instances_from_registry_members() -> None:
    with (
        Cluster(registry=1) as cluster,
        httpx.Client(
            base_url=f"http://{cluster.registry.consul}/v1/catalog", timeout=TIMEOUT_S, trust_env=False
        ) as http,
    ):
        for service in ({"Service": "named", "ID": "consul"}, {"Service": "consul", "ID": "other"}):
            entry = {"Node": "host", "Address": "127.0.0.1", "Service": service}
            http.put("/register", json=entry).raise_for_status()
        http.put(f"http://{cluster.registry.consul}/v1/agent/maintenance?enable=true").raise_for_status()
        cluster.registry.reset()
        assert [node["Node"] for node in http.get("/nodes?consistent").json()] == ["node-1"]
        assert http.get("/service/consul?consistent").json()[0]["Node"] == "node-1"


def test_kafka_leader_failover(cluster: Cluster) -> None:
    from confluent_kafka import Producer
    from confluent_kafka.admin import AdminClient, NewTopic

    kafka = cluster.kafka
    administrator = AdminClient({"bootstrap.servers": kafka.hosts, "log_level": 0})
    for created in administrator.create_topics([NewTopic("orders", 1, 3)]).values():
        created.result(TIMEOUT_S)
    leader = kafka.leader_of("orders")
    leader.kill()
    failures: list[object] = []
    producer = Producer({"bootstrap.servers": kafka.hosts, "enable.idempotence": True, "log_level": 0})
    producer.produce("orders", b"after", on_delivery=lambda error, _: failures.append(error))
    producer.flush(TIMEOUT_S)
    assert failures == [None]
    assert kafka.leader_of("orders") != leader
    running = [number for number in (1, 2, 3) if kafka[number] != leader]
    assert kafka.log_end_offsets("orders") == dict.fromkeys(running, 1)
    partition = kafka.partition("orders")
    assert (sorted(partition.isr), partition.end_offset) == (running, 1)
    leader.start()
    kafka.reset()
    assert kafka.records("orders") == []


def fault_at(cluster: Cluster, *words: str) -> str:
    done = subprocess.run(
        [sys.executable, "-m", "quorate", "fault", "--data-dir", cluster.data_dir, *words],
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_reset_and_expire_from_the_command_line() -> None:
    from quorate.clients.kv.sync import Client as Store

    with Cluster(kv=1, zookeeper=1) as cluster, Store(cluster.kv.hosts) as store:
        fault = partial(fault_at, cluster)
        port = cluster.zookeeper[1].ports["client"]

        def create(path: str) -> int:
            with RawClient("127.0.0.1", port, timeout_ms=40_000, timeout=TIMEOUT_S) as client:
                return client.call(Op.CREATE, create_body(path))[-1].err

        with RawClient("127.0.0.1", port, timeout_ms=40_000, timeout=TIMEOUT_S) as owner:
            assert owner.call(Op.CREATE, create_body("/mine", flags=EPHEMERAL))[-1].err == 0
            fault("expire", str(owner.handshake.session), owner.handshake.password.hex())
        assert create("/mine") == 0
        with pytest.raises(AssertionError, match="has expired, or its password is wrong"):
            fault("expire", hex(owner.handshake.session), owner.handshake.password.hex())

        store.put("key", b"value")
        fault("reset", "zookeeper")
        assert create("/mine") == 0
        assert [item.key for item in store.list()] == ["key"]
        fault("reset")
        assert create("/mine") == 0
        assert store.list() == []


@pytest.mark.parametrize("words", [("one", "00" * 16), (hex(1 << 63), "00" * 16), ("1", "00")])
def test_expire_rejects_invalid_session(words: tuple[str, str], capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["fault", "expire", *words]) == 2
    assert "invalid value" in capsys.readouterr().err


def test_every_service_has_a_testing_class() -> None:
    assert {part.name for part in SERVICE_TYPES.values()} == set(SERVICES)
    # One of these is always upstream, and the other comes only from a compose file.
    assert {name for name in SERVICE_TYPES if not hasattr(Cluster, name)} == {"http", "eureka-server"}


def test_faults_from_the_command_line(cluster: Cluster) -> None:
    fault = partial(fault_at, cluster)
    leader = cluster.zookeeper.leader
    fault("kill", "zookeeper/leader")
    assert leader.pid == 0
    fault("start", leader.name)
    assert leader.name in fault("members")
    with pytest.raises(AssertionError, match="there is no member 'zookeeper/9' now; the members are"):
        fault("pause", "zookeeper/9")


def test_client_that_does_not_read_blocks_no_other(cluster: Cluster) -> None:
    with socket.socket(socket.AF_UNIX) as silent:
        silent.connect(Path(cluster.data_dir, ".quorate.control").read_text())
        silent.setblocking(False)
        with contextlib.suppress(OSError):
            for _ in range(100):
                silent.send(b'{"do": "members"}\n' * 1000)
        member = cluster.zookeeper.followers[0]
        member.kill()
        member.start()


def test_the_documented_example_without_pytest() -> None:
    example = snippet("testing/python.md", "with Cluster(zookeeper=3)")
    done = subprocess.run([sys.executable, "-c", example], capture_output=True, text=True, timeout=TIMEOUT_S)
    assert done.returncode == 0, done.stderr
    assert done.stdout == "True\n"


def test_advance_is_unsupported_for_redis_and_sentinel() -> None:
    with Cluster(sentinel=1) as cluster:
        with pytest.raises(
            ClusterError, match="the clock cannot be advanced for redis: the servers are external programs"
        ):
            cluster.redis.advance(1)
        with pytest.raises(
            ClusterError, match="the clock cannot be advanced for sentinel: sentinels keep no client data"
        ):
            cluster.sentinel.advance(1)


def test_a_single_member_is_the_leader() -> None:
    with Cluster(zookeeper=1, kafka=1) as cluster:
        for service in (cluster.zookeeper, cluster.kafka):
            assert (service.leader, service.followers) == (service[1], [])


@pytest.mark.parametrize(("kept", "fsync"), [(False, False), (False, True), (True, False)])
def test_only_a_temporary_cluster_omits_fsync(tmp_path: Path, kept: bool, fsync: bool) -> None:
    with Cluster(zookeeper=1, data_dir=tmp_path if kept else None, fsync=fsync) as cluster:
        cluster.zookeeper._run(lambda client: client.create("/written"))
        syncs = int(fields(four_letter_word(*split_host_port(cluster.zookeeper.hosts), "mntr"))["zk_cnt_fsynctime"])
        assert (syncs > 0) == (kept or fsync or sys.platform != "linux")
        cluster.zookeeper[1].kill()
        cluster.zookeeper[1].start()
        assert "written" in cluster.zookeeper._run(lambda client: client.children("/"))


def test_internal_topics_are_small_unless_they_are_configured() -> None:
    with Cluster(kafka=Kafka(config={"transaction.state.log.num.partitions": 2})) as cluster:
        cluster.kafka.coordinator_of("shop")
        cluster.kafka.coordinator_of("shop", transactional=True)
        topics = cluster.kafka._run(lambda client: client.topics(internal=True, offsets=False))
    assert {topic.name: len(topic.partitions) for topic in topics} == {
        "__consumer_offsets": 3,
        "__transaction_state": 2,
    }


def test_asyncio() -> None:
    async def work() -> str:
        async with Cluster(kv=1) as cluster:
            leader = await asyncio.to_thread(lambda: cluster.kv.leader)
            return leader.name

    assert asyncio.run(work()) == "kv/1"


def test_invalid_usage() -> None:
    with pytest.raises(UsageError, match="the cluster has no service"):
        Cluster()
    with pytest.raises(UsageError, match="Kafka: nodes is 2, expected 1, 3 or 5"):
        Cluster(zookeeper=3, kafka=2)
    with pytest.raises(UsageError, match=r"kafka is a ZooKeeper, expected a number of members or Kafka\(...\)"):
        Cluster(kafka=ZooKeeper())  # type: ignore[arg-type]
    with pytest.raises(UsageError, match="users are given, but sasl is not set"):
        Cluster(zookeeper=ZooKeeper(users={"me": "secret"}))
    with pytest.raises(ClusterError, match="the cluster is not running"):
        Cluster(zookeeper=3).zookeeper  # noqa: B018


def test_the_fixtures_empty_the_cluster_and_report_its_faults(tmp_path: Path) -> None:
    (tmp_path / "pytest.ini").write_text("[pytest]\nquorate_nodes = 3\n")
    # The documented pytest example, and a test that fails.
    example = (
        (ROOT / "docs/testing/python.md").read_text().partition("```python\n# test_orders.py\n")[2].partition("```")[0]
    )
    (tmp_path / "test_orders.py").write_text(example)
    (tmp_path / "test_it.py").write_text(
        "def test_it(zookeeper, kv):\n"
        "    zookeeper[1].kill()\n"
        "    zookeeper[1].start()\n"
        "    raise AssertionError('on purpose')\n"
    )
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", str(tmp_path)],
        capture_output=True,
        text=True,
        timeout=2 * TIMEOUT_S,
        cwd=tmp_path,
    )
    assert "1 failed, 1 passed" in done.stdout, done.stdout
    assert "kill zookeeper/1" in done.stdout
    assert "log of zookeeper/1" in done.stdout


def test_debug_logs_have_the_protocol_messages_without_their_data() -> None:
    bridged = Registry(3, config={"zookeeper.curator_path": "/services"})
    with Cluster(registry=bridged, log_level="debug") as cluster:
        url = f"http://{cluster.registry.consul.split(',')[0]}/v1"
        httpx.put(f"{url}/kv/confidential", content="confidential", timeout=TIMEOUT_S).raise_for_status()
        httpx.put(f"{url}/agent/service/register", json={"Name": "confidential"}, timeout=TIMEOUT_S).raise_for_status()
        lines = [line for path in cluster.logs().values() for line in path.read_text().splitlines()]
    sent = [line.partition(" to member ")[2] for line in lines if " DEBUG " in line and " to member " in line]
    assert {"Prepare", "Accept", "Notification", "PROPOSAL"} <= {line.split()[1] for line in sent}
    assert not [line for line in sent if "confidential" in line]

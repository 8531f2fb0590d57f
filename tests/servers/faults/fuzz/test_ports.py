"""Sends mutated input to every port of a running cluster.

No member may die or log a traceback, memory must level off, and writes must keep working. An input is the data of one
connection or one datagram. ``make test`` sends a small sample, and ``make soak`` sends at least a million per hour of
its budget. ``QUORATE_FUZZ_SEED`` repeats a run, and ``QUORATE_FUZZ_INPUTS`` sets the number of inputs.
"""

import contextlib
import http.client
import os
import socket
import sys
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from random import Random

import psutil
import pytest
import redis
from kafka import KafkaProducer
from kafka.admin import KafkaAdminClient, NewTopic
from tests.servers.faults.fuzz.extra_nodes import SECRET, ExtraNodes
from tests.servers.faults.fuzz.health import MEBIBYTE
from tests.servers.faults.fuzz.ports import NESTED
from tests.servers.faults.fuzz.targets import targets_of
from tests.servers.faults.fuzz.waves import Target, Waves
from tests.support import soaking
from tests.support.clusters import store_client
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.zookeeper_wire import RawClient, create_body, path_version_body

from quorate.runtime.net import unix_socket
from quorate.servers.kafka.protocol import Api, encode_request
from quorate.servers.kv.protocol.admin_paths import SOCKET
from quorate.servers.sentinel.protocol.resp import command as resp
from quorate.servers.zookeeper.protocol.constants import Op
from quorate.testing import Cluster, ZooKeeper

SEED = soaking.seed("QUORATE_FUZZ_SEED")
INPUTS = int(os.environ.get("QUORATE_FUZZ_INPUTS") or soaking.count(2000, hourly=1_000_000))
CHECKS = 3 if INPUTS < 10_000 else 10
"""The number of health checks during the run."""
GROWTH = 64 * MEBIBYTE
"""The allowed memory growth of a member between an early health check and the end."""
TOPIC = "kept"


@pytest.fixture(scope="module")
def extra_nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ExtraNodes]:
    with ExtraNodes(tmp_path_factory.mktemp("extra")).running() as found:
        yield found


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    # The fuzzer must reach every feature, and its connections must not exclude those of the checks.
    settings = {"maxClientCnxns": "0", "4lw.commands.whitelist": "*", "extendedTypesEnabled": "true"}
    with Cluster(zookeeper=ZooKeeper(3, config=settings), kv=3, sentinel=3, kafka=3) as found:
        admin = KafkaAdminClient(bootstrap_servers=found.kafka.hosts)
        admin.create_topics([NewTopic(TOPIC, 1, 3)])
        admin.close()
        yield found
        # A controlled shutdown would take seconds to move the partitions.
        for member in found.kafka.members:
            member.kill()


@pytest.fixture(scope="module")
def targets(extra_nodes: ExtraNodes, cluster: Cluster) -> list[Target]:
    extra_nodes.check()
    return list(targets_of(cluster, extra_nodes))


class Processes:
    """The Quorate processes of the cluster, as they were when this object was created."""

    def __init__(self, cluster: Cluster, extra_nodes: ExtraNodes | None = None) -> None:
        self.cluster = cluster
        self._extra_nodes = extra_nodes
        services = (cluster.zookeeper, cluster.kv, cluster.sentinel, cluster.kafka)
        self.members = [member for service in services for member in service.members]
        self.processes = {member.name: psutil.Process(member.pid) for member in self.members}
        self.ports = {member.name: member.ports for member in self.members}
        self.processes["up"] = psutil.Process(self.processes["kv/1"].ppid())
        self.logs = cluster.logs()
        for name, server in extra_nodes.servers.items() if extra_nodes else ():
            self.processes[f"{name}/extra"] = psutil.Process(server.pid)
            self.logs[f"{name}/extra"] = server.log

    def sizes(self) -> dict[str, int]:
        """Return the resident memory of each process in bytes."""
        return {name: process.memory_info().rss for name, process in self.processes.items()}

    def check(self) -> None:
        """Check that all members run, that no log has a traceback, and that every service accepts writes."""
        for name, path in self.logs.items():
            log = path.read_text(errors="replace")
            assert "Traceback" not in log, f"seed {SEED}, {name}: {log[log.index('Traceback') - 500 :][:4000]}"
        for member in self.members:
            assert member.pid == self.processes[member.name].pid, f"seed {SEED}: {member.name} died"
        self._write()
        if self._extra_nodes is not None:
            self._extra_nodes.check()

    def _write(self) -> None:
        with RawClient("127.0.0.1", self.cluster.zookeeper.leader.ports["client"], timeout=TIMEOUT_S) as client:
            assert client.call(Op.CREATE, create_body("/judged"))[-1].err == 0
            assert client.call(Op.DELETE, path_version_body("/judged", -1))[-1].err == 0
            assert client.call(Op.CLOSE_SESSION)[-1].err == 0
        with store_client(self.cluster.kv) as store:
            store.put("z/judged", b"")
        for member in self.cluster.sentinel.members:
            with redis.Redis(port=member.ports["client"], socket_timeout=TIMEOUT_S) as client_:
                assert client_.sentinel_get_master_addr_by_name("mymaster")
        producer = KafkaProducer(bootstrap_servers=self.cluster.kafka.hosts, acks="all")
        assert producer.send(TOPIC, b"judged").get(TIMEOUT_S).topic == TOPIC
        producer.close()


def test_fuzzer_covers_every_port(extra_nodes: ExtraNodes, cluster: Cluster, targets: list[Target]) -> None:
    pids = {process.pid for process in Processes(cluster, extra_nodes).processes.values()}
    listening = {
        (each.laddr[1], each.type)
        for each in psutil.net_connections()
        if each.pid in pids and each.laddr and not each.raddr and each.status in (psutil.CONN_LISTEN, psutil.CONN_NONE)
    }
    assert listening == {(target.address, target.kind) for target in targets if isinstance(target.address, int)}


def rounds(random: Random, targets: list[Target]) -> Iterator[Target]:
    while True:
        yield from random.sample(targets, len(targets))


@pytest.mark.chaos(first=True)
def test_no_input_harms_a_member(
    extra_nodes: ExtraNodes, cluster: Cluster, targets: list[Target], report: list[str]
) -> None:
    sys.stdout.write(f"QUORATE_FUZZ_SEED={SEED} repeats this\n")
    monitored = Processes(cluster, extra_nodes)
    random = Random(SEED)
    schedule = rounds(random, targets)
    sizes = []
    began = time.monotonic()
    seconds = soaking.seconds(0.0)
    with contextlib.closing(Waves(random)) as waves:
        for part in range(1, CHECKS + 1):
            while waves.sent.total() < INPUTS * part // CHECKS or time.monotonic() - began < seconds * part / CHECKS:
                waves.send(next(schedule))
            if part == CHECKS:
                for target in targets:
                    wait_until(partial(waves.reaches, target), TIMEOUT_S, f"{target.name} receives an input")
                waves.close()
            monitored.check()
            sizes.append(monitored.sizes())
    report.append(f"ports, seed {SEED}: {waves.sent.total():,} damaged inputs in {time.monotonic() - began:.0f} s")
    sys.stdout.write(f"inputs: {dict(waves.sent)}\n")
    sys.stdout.write(f"bytes held: {sizes[0]}, {sizes[-1]}\n")
    early = sizes[(CHECKS - 1) // 3]

    def grown() -> dict[str, int]:
        return {name: size - early[name] for name, size in monitored.sizes().items() if size - early[name] >= GROWTH}

    wait_until(lambda: not grown(), TIMEOUT_S, f"no member holds {GROWTH >> 20} MiB more than early on: {grown()}")


LARGE = 900_000
READERS = 20
UNREAD = 160 * MEBIBYTE
"""The allowed memory growth while clients do not read: a few MiB per client, plus memory that is freed late."""
EXPENSIVE = {
    "zookeeper/admin": b"GET /commands/monitor HTTP/1.1\r\nHost: localhost\r\n\r\n",
    "kv/http": b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n",
    "sentinel/client": resp(b"command", b"docs"),
    "kafka/client": encode_request(
        Api.FETCH,
        11,
        1,
        "fuzz",
        {
            "replica_id": -1,
            "max_wait_ms": 0,
            "max_bytes": 1 << 30,
            "topics": [{"topic": TOPIC, "partitions": [{"partition": 0, "partition_max_bytes": 1 << 30}]}],
        },
    ),
    "kafka/controller": encode_request(
        Api.DESCRIBE_CONFIGS, 4, 1, "fuzz", {"resources": [{"resource_type": 4, "resource_name": "1"}]}
    ),
}
"""Small requests with large responses. test_flood and test_kv cover the ZooKeeper and key-value protocols."""


@pytest.mark.parametrize("name", EXPENSIVE)
def test_unread_responses_use_bounded_memory(cluster: Cluster, name: str) -> None:
    producer = KafkaProducer(bootstrap_servers=cluster.kafka.hosts, acks="all")
    for _ in range(5):
        producer.send(TOPIC, bytes(LARGE)).get(TIMEOUT_S)
    producer.close()
    service, _, port = name.partition("/")
    monitored = Processes(cluster)
    member = cluster.kafka.leader_of(TOPIC).name if name == "kafka/client" else f"{service}/1"
    process = monitored.processes[member]
    before = peak = process.memory_info().rss
    with contextlib.ExitStack() as opened:
        for _ in range(READERS):
            sock = opened.enter_context(
                socket.create_connection(("127.0.0.1", monitored.ports[member][port]), TIMEOUT_S)
            )
            sock.settimeout(0.2)
            with contextlib.suppress(TimeoutError):
                sock.sendall(EXPENSIVE[name] * 3000)
            peak = max(peak, process.memory_info().rss)
        for _ in range(3):
            monitored.check()
            peak = max(peak, process.memory_info().rss)
    assert peak - before < UNREAD


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("PUT", "leader/88888", ""),
        ("DELETE", "members/88888", ""),
        pytest.param("PUT", "members/8", NESTED, id="nested"),
    ],
)
def test_invalid_admin_requests_found_by_fuzzing(cluster: Cluster, method: str, path: str, body: str) -> None:
    with contextlib.closing(http.client.HTTPConnection("localhost")) as connection:
        connection.sock = unix_socket.connect(
            f"{cluster.data_dir}/{cluster.kv.followers[0].name}/data/{SOCKET}", TIMEOUT_S
        )
        connection.request(method, f"/quorate/v1/{path}", body)
        assert connection.getresponse().status == 400


@pytest.mark.usefixtures("targets")
def test_txn_serve_rejects_an_unknown_host(extra_nodes: ExtraNodes) -> None:
    request = b"GET /metrics HTTP/1.1\r\nHost: other.example\r\nUser-Agent: Mozilla/5.0\r\n\r\n"
    response = extra_nodes.exchange("txn", "metrics", request)
    assert response.startswith(b"HTTP/1.1 403")


def test_secrets_appear_in_no_process_list_log_or_page(extra_nodes: ExtraNodes, cluster: Cluster) -> None:
    extra_nodes.check()
    monitored = Processes(cluster, extra_nodes)
    shown = {f"log of {name}": path.read_bytes() for name, path in monitored.logs.items()}
    for process in {*monitored.processes.values(), *monitored.processes["up"].children()}:
        shown[f"process {process.pid}"] = repr((process.cmdline(), process.environ())).encode()
    commands = ("configuration", "environment", "system_properties", "initial_configuration")
    pages = [
        *[(service, "metrics", "/metrics") for service in ("zookeeper", "sentinel", "txn")],
        *[("zookeeper", "admin_tls", f"/commands/{name}") for name in commands],
        *[("kv", "http_tls", path) for path in ("/metrics", "/quorate/v1/status")],
        *[("consul", "http_tls", path) for path in ("/ui/", "/v1/agent/self", "/v1/agent/metrics")],
    ]
    for page in pages:
        status, shown[str(page)] = extra_nodes.http(*page)
        assert status == 200, page
    shown["health"] = extra_nodes.http("txn", "metrics", "/health")[1]
    shown["sentinel"] = extra_nodes.exchange("sentinel", "client_tls", b"SENTINEL MASTERS\r\nINFO\r\n")
    keys = [Path(folder, "cluster.key").read_bytes().strip() for folder in (cluster.data_dir, extra_nodes.folder)]
    assert [where for where, text in shown.items() for secret in (SECRET.encode(), *keys) if secret in text] == []


def test_files_of_up_are_private_to_their_owner(cluster: Cluster) -> None:
    for folder, _, files in os.walk(cluster.data_dir):
        for name in (".", *files):
            with contextlib.suppress(FileNotFoundError):
                assert not Path(folder, name).stat().st_mode & 0o077, (folder, name)

"""Every service, in real processes, on a Python, a kernel or a system that lacks the optional system calls."""

import errno
import fcntl
import os
import shutil
import socket
import ssl
import struct
import subprocess
import sys
import tempfile
import urllib.request
from contextlib import nullcontext
from pathlib import Path

import psutil
import pytest
import redis
import trustme
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic
from kazoo.client import KazooClient
from tests.support import kafka, macos
from tests.support.databases import Postgres, why_no_postgres
from tests.support.kafka_round_trip import round_trip
from tests.support.limits import TIMEOUT_S
from tests.support.processes import PACKAGES, free_ports, wait_until
from tests.support.up import Up

from quorate.clients.kv.sync import Client
from quorate.runtime.process import syscalls

OLD_PYTHON = """
import os
for name in ("RWF_NOWAIT", "preadv", "memfd_create", "MFD_CLOEXEC", "sendfile"):
    vars(os).pop(name, None)
"""
"""conda-forge's Python lacks RWF_NOWAIT, memfd_create and MFD_CLOEXEC."""
LONG_NAME = "t" * 110


def sandbox() -> str:
    """Code that installs a seccomp filter, under which preadv2, sendfile, memfd_create and io_setup give ENOSYS."""
    numbers = {"x86_64": (327, 40, 319, 206), "aarch64": (286, 71, 279, 0)}[os.uname().machine]
    load_number, skip_unless_equal, end = 0x20, 0x15, 0x06
    enosys, allow = 0x50026, 0x7FFF0000
    program = [(load_number, 0, 0, 0)]
    for number in numbers:
        program += (skip_unless_equal, 0, 1, number), (end, 0, 0, enosys)
    program.append((end, 0, 0, allow))
    return f"""
import ctypes, struct
code = ctypes.create_string_buffer({b"".join(struct.pack("HBBI", *step) for step in program)!r})
prctl = ctypes.CDLL(None).prctl
assert prctl(38, 1, 0, 0, 0) == 0  # PR_SET_NO_NEW_PRIVS
assert prctl(22, 2, struct.pack("HP", {len(program)}, ctypes.addressof(code))) == 0  # PR_SET_SECCOMP
"""


@pytest.fixture
def on_macos(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make every Python process that the test starts look like one on macOS. No socket path fits below $TMPDIR."""
    shutil.copy(macos.__file__, tmp_path / "sitecustomize.py")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    # It is the usual directory under a long name, because clusters reserve their ports there.
    (tmp_path / "temporary").mkdir()
    (tmp_path / "temporary" / LONG_NAME).symlink_to(tempfile.gettempdir())
    monkeypatch.setenv("TMPDIR", str(tmp_path / "temporary" / LONG_NAME))


@pytest.fixture(params=["old Python", "sandbox", "macOS"])
def missing(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    """Restrict every Python process that the test starts. Return the calls that they report as missing."""
    if request.param == "macOS":
        request.getfixturevalue("on_macos")
        return "RWF_NOWAIT, memfd_create, io_submit, mallopt, prctl, eventfd, /proc"
    (tmp_path / "sitecustomize.py").write_text(sandbox() if request.param == "sandbox" else OLD_PYTHON)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    return "RWF_NOWAIT, sendfile, memfd_create" + (", io_submit" if request.param == "sandbox" else "")


def use_kafka(brokers: str) -> None:
    """A small response is copied from the page cache, and a large one is sent from its file."""
    producer = Producer({"bootstrap.servers": brokers})
    consumer = Consumer({"bootstrap.servers": brokers, "group.id": "g"})
    try:
        for offset, value in enumerate((b"small", os.urandom(900_000))):
            producer.produce("t", value, partition=0)
            assert producer.flush(TIMEOUT_S) == 0
            consumer.assign([TopicPartition("t", 0, offset)])
            message = consumer.poll(60)
            assert message is not None
            assert message.value() == value
    finally:
        consumer.close()


def use_every_service(services: dict[str, list[str]]) -> None:
    use_kafka(",".join(services["kafka"]))
    zookeeper = KazooClient(",".join(services["zookeeper"]))
    zookeeper.start(TIMEOUT_S)
    try:
        assert zookeeper.get(zookeeper.create("/a", b"1"))[0] == b"1"
    finally:
        zookeeper.stop()
        zookeeper.close()
    with Client(services["kv"]) as store:
        store.put("a", b"1")
    http = f"http://{services['consul'][0]}"
    urllib.request.urlopen(urllib.request.Request(f"{http}/v1/kv/a", b"1", method="PUT")).close()
    with urllib.request.urlopen(f"{http}/v1/kv/a?raw") as response:
        assert response.read() == b"1"
    urllib.request.urlopen(
        urllib.request.Request(f"{http}/v1/agent/service/register", b'{"Name": "web"}', method="PUT")
    ).close()
    with urllib.request.urlopen(f"{http}/eureka/apps") as response:
        assert b"WEB" in response.read()
    host, port = services["sentinel"][0].split(":")
    with redis.Redis(host, int(port)) as sentinel:
        # The sentinel responds once the setting is on disk.
        assert sentinel.sentinel_set("mymaster", "parallel-syncs", "2")


def test_every_service_works(missing: str, tmp_path: Path) -> None:
    up = Up("--data-dir", str(tmp_path / "data"), "--nodes", "1", lines=7)
    try:
        use_every_service(up.services())
    finally:
        up.end()
    for service in ("zookeeper", "kafka", "kv", "consul", "sentinel"):
        log = (tmp_path / "data" / service / "1" / "log").read_text()
        assert f"lacks {missing}" in log
        assert "Traceback" not in log


def test_key_stores_load(missing: str, tmp_path: Path) -> None:
    """The server's side of a handshake needs both the key and the certificate."""
    authority = trustme.CA()
    authority.issue_cert("server").private_key_and_cert_chain_pem.write_to_path(tmp_path / "key.pem")
    code = """
import socket, ssl, sys
from quorate.runtime.process import syscalls
from quorate.runtime.tls.keystore import KeyStoreSource
from quorate.common.security.tls_settings import StoreFile
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
KeyStoreSource(StoreFile(sys.argv[1], "PEM"), None).load(context)
context.wrap_socket(socket.socket(fileno=0), server_side=True).sendall(", ".join(syscalls.missing()).encode())
"""
    context = ssl.create_default_context()
    authority.configure_trust(context)
    ours, theirs = socket.socketpair()
    with subprocess.Popen([sys.executable, "-c", code, str(tmp_path / "key.pem")], stdin=theirs.fileno()):
        theirs.close()
        with context.wrap_socket(ours, server_hostname="server") as secured:
            assert secured.recv(100).decode().startswith(missing)


def test_a_secret_that_does_not_fit_the_pipe_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(syscalls, "_MEMFD", False)
    with pytest.raises(OSError, match="too large"), syscalls.memory_file(bytes(16 << 20)):
        pass


def test_a_c_library_without_mallopt_and_prctl(monkeypatch: pytest.MonkeyPatch) -> None:
    syscalls.aio_numbers()  # its result is cached
    monkeypatch.setattr(syscalls, "_c_function", lambda name: None)
    syscalls.tune_allocator(-1, 1 << 20)
    syscalls.signal_on_parent_death(9)
    assert syscalls.missing()[-2:] == ["mallopt", "prctl"]


def run_python(*words: str, folder: Path) -> str:
    done = subprocess.run([sys.executable, *words], cwd=folder, capture_output=True, text=True, timeout=240)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def has_ended(process: psutil.Process) -> bool:
    try:
        return not process.is_running() or process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


@pytest.mark.usefixtures("on_macos")
def test_macos_members_end_with_a_killed_supervisor(tmp_path: Path) -> None:
    """Redis is an external program, and a suspended member cannot notice anything itself."""
    up = Up("--data-dir", str(tmp_path / LONG_NAME / "data"), "--nodes", "1", "--services", "sentinel,redis")
    try:
        up.services()
        processes = up.members()
        listening = [process for process in processes if process.net_connections("tcp")]
        assert len(listening) >= 2
        for process in listening:
            process.suspend()
            assert process.rlimit(psutil.RLIMIT_NOFILE)[0] > macos.DEFAULT_OPEN_FILES
    finally:
        up.process.kill()
    wait_until(lambda: all(map(has_ended, processes)), TIMEOUT_S, "the end of all members and of the watchdog")
    up.ended()


@pytest.mark.usefixtures("on_macos")
def test_macos_kafka_with_tls_refuses_topics_that_would_share_a_directory(tmp_path: Path) -> None:
    authority = trustme.CA()
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(tmp_path / "key.pem")
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    prefix = ["env", f"PYTHONPATH={tmp_path}{os.pathsep}{PACKAGES}"]
    cluster = kafka.Cluster(kafka.OURS, tmp_path / "kafka", hosts=[("127.0.0.1", prefix)])
    node, secured = cluster.nodes[0], f"127.0.0.1:{free_ports(1)[0]}"
    listeners = f"PLAINTEXT://{node.address},SSL://{secured}"
    with open(node.config, "a") as file:
        file.write(
            f"\nlisteners={listeners},CONTROLLER://127.0.0.1:{node.controller_port}\nadvertised.listeners={listeners}\n"
            "listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL\n"
            f"ssl.keystore.type=PEM\nssl.keystore.location={tmp_path}/key.pem\noffsets.topic.num.partitions=1\n"
        )
    settings = {"bootstrap.servers": secured, "security.protocol": "SSL", "ssl.ca.location": f"{tmp_path}/ca.pem"}
    with cluster:
        assert round_trip(settings, "a")[-1] == "a"
        admin = AdminClient(dict(settings))
        with pytest.raises(KafkaException, match="'ORDERS' collides with existing topic: orders"):
            admin.create_topics([NewTopic("ORDERS", 1)], request_timeout=120)["ORDERS"].result()


USER_TESTS = """
import psycopg
from pathlib import Path
from kazoo.client import KazooClient
from quorate.transactions import Postgres
from quorate.transactions.sync import Coordinator

def test_faults(zookeeper):
    zookeeper[1].kill()
    zookeeper[1].start()
    zookeeper.advance(60)
    client = KazooClient(zookeeper.hosts)
    client.start(60)
    assert client.retry(client.exists, "/zookeeper")
    client.stop()

def test_transactions(kv):
    with psycopg.connect(CONNINFO, autocommit=True) as connection:
        connection.execute("create table orders (item text)")
        for space in ("database", "store"):
            databases = [Postgres(name, CONNINFO) for name in ("a", "b")]
            log = kv.hosts if space == "store" else databases[0]
            with Coordinator(log, databases, space=space) as coordinator, coordinator.transaction(timeout=120) as tx:
                for database in databases:
                    tx.enlist(database).execute("insert into orders values ('apples')")
            assert tx.state == "committed"
"""


@pytest.mark.usefixtures("on_macos")
def test_macos_fixtures_and_transactions(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    if reason := why_no_postgres():
        pytest.skip(reason)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setenv("PYTEST_ADDOPTS", "")
    (tmp_path / "pytest.ini").write_text("[pytest]\nquorate_nodes = 1\n")
    with Postgres(tmp_path / "postgres") as server:
        (tmp_path / "test_it.py").write_text(f"CONNINFO = {server.conninfo!r}{USER_TESTS}")
        assert "2 passed" in run_python("-m", "pytest", "-p", "quorate.fixtures", "test_it.py", folder=tmp_path)


@pytest.mark.usefixtures("on_macos")
def test_macos_long_socket_paths_wakeups_and_usage(tmp_path: Path) -> None:
    code = """
import os, select
from quorate.runtime.net import unix_socket
from quorate.runtime.process import syscalls, usage
os.mkdir(folder := "t" * 110)
path = f"{folder}/admin.sock"
with unix_socket.bind(path) as listener:
    listener.listen()
    unix_socket.connect(path, 60).close()
assert os.listdir(folder) == ["admin.sock"]
wakeup = syscalls.Wakeup()
for _ in range(10_000):
    wakeup.set()
assert select.select([wakeup.descriptor], [], [], 0)[0]
wakeup.clear()
assert not select.select([wakeup.descriptor], [], [], 0)[0]
assert (usage.usage().resident_bytes, usage.usage().max_files) == (-1, 256) and usage.usage().open_files > 2
assert usage.host_environment() and syscalls.cpu_count()
"""
    run_python("-c", code, folder=tmp_path)


@pytest.mark.parametrize(("error", "falls_back"), [(errno.ENOTSUP, True), (errno.EIO, False)])
def test_a_failed_full_sync_is_not_repeated(
    error: int, falls_back: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A second sync could succeed although the data is lost."""

    def fail(fd: int, command: int) -> None:
        raise OSError(error, os.strerror(error))

    with open(tmp_path / "file", "wb") as file, monkeypatch.context() as patch:
        patch.setattr(syscalls, "_FULLFSYNC", macos.F_FULLFSYNC)
        patch.setattr(fcntl, "fcntl", fail)
        with nullcontext() if falls_back else pytest.raises(OSError, match="Input/output"):
            syscalls.fdatasync(file.fileno())


def test_a_port_that_is_served_on_all_addresses_is_in_use(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(syscalls, "_LINUX", False)
    (port,) = free_ports(1)
    syscalls.check_port("127.0.0.1", port)
    with socket.create_server(("", port)), pytest.raises(OSError, match="in use"):
        syscalls.check_port("127.0.0.1", port)

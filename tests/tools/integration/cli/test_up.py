"""``quorate up`` as a script uses it: output, persistence across restarts, errors and shutdown."""

import contextlib
import json
import os
import re
import signal
import socket
import ssl
import subprocess
import sys
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest
import redis
import trustme
from kazoo.client import KazooClient
from tests.support.certificates import issue
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT, free_row, wait_until
from tests.support.up import Up

from lab.simulation import protocols
from quorate.clients.kv.sync import Client
from quorate.cluster.data_dir import CONTROL, MARKER, PORTS_SPANNED


@pytest.fixture
def up() -> Iterator[Callable[..., Up]]:
    started: list[Up] = []

    def starter(*words: str) -> Up:
        started.append(Up("--services", "zookeeper", *words))
        return started[-1]

    yield starter
    for one in started:
        if one.process.poll() is None:
            one.process.kill()
        one.process.communicate()


def client(addresses: list[str]) -> KazooClient:
    return KazooClient(",".join(addresses), timeout=10.0)


def own_ports() -> tuple[str, str]:
    """Return the option for ports that no cluster of another test takes while this one is restarted."""
    return "--port-base", str(free_row(PORTS_SPANNED))


def wait_gone(processes: list[psutil.Process]) -> None:
    _, alive = psutil.wait_procs(processes, timeout=TIMEOUT_S)
    assert alive == []


def test_all_services_start_and_keep_data_across_restart(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CLUSTER_ID", " for another program, and invalid for Kafka")
    folder = str(tmp_path / "data")
    first = Up("--data-dir", folder, *own_ports(), lines=7)
    try:
        services = first.services()
        assert list(services) == ["zookeeper", "kv", "consul", "eureka", "sentinel", "redis", "kafka"]
        assert [len(addresses) for addresses in services.values()] == [3] * 7
        with Client(services["kv"], timeout=TIMEOUT_S) as kv:
            assert kv.put("kept", b"across restarts") == 1
        assert len(first.members()) == 18
        assert first.end(signal.SIGINT)[0] == 0
        second = Up("--data-dir", folder, "--services", "kv,consul", lines=3)
        assert second.services() == {name: services[name] for name in ("kv", "consul", "eureka")}
        with Client(services["kv"][0], timeout=TIMEOUT_S) as kv:
            item = kv.get("kept")
            assert item is not None
            assert (item.value, item.version) == (b"across restarts", 1)
        for address in services["consul"]:
            with urllib.request.urlopen(f"http://{address}/v1/status/peers") as response:
                assert len(json.load(response)) == 3
        assert second.end()[0] == 0
    finally:
        for one in (first, locals().get("second")):
            if isinstance(one, Up) and one.process.poll() is None:
                one.process.kill()
                one.process.communicate()


@pytest.mark.slow
def test_sentinels_start_only_after_the_redis_servers_respond(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise they would find a server absent, and no failover would be possible just after ``ready``."""
    program = tmp_path / "redis-server"
    program.write_text("#!/bin/sh\nexec sleep 600\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    folder = tmp_path / "data"
    status, _, err = Up("--data-dir", str(folder), "--services", "sentinel", "--timeout", "0.2").ended()
    assert status == 1
    assert f"the log {folder}/redis/1/log ends with" in err
    assert not (folder / "sentinel" / "1" / "log").exists()


@pytest.mark.slow
def test_elected_master_survives_restart(tmp_path: Path) -> None:
    words = ("--data-dir", str(tmp_path / "data"), "--services", "sentinel,redis")
    first = Up(*words, *own_ports(), lines=2)
    second = None
    try:
        services = first.services()
        host, port = services["sentinel"][0].split(":")
        sentinel = client_of(host, int(port), TIMEOUT_S)

        def master() -> tuple[str, int]:
            found = sentinel.execute_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")
            return found[0], int(found[1])

        done = subprocess.run(
            [sys.executable, "-m", "quorate", "status", "--wait", "120", *services["sentinel"], *services["redis"]],
            capture_output=True, text=True, timeout=120 + TIMEOUT_S,
        )  # fmt: skip
        assert done.returncode == 0
        assert re.findall(r"^\S+ +(sentinel|master|replica) ", done.stdout, re.MULTILINE) == [
            *["sentinel"] * 3, "master", "replica", "replica",
        ]  # fmt: skip
        old = master()
        with client_of(*old, TIMEOUT_S) as connection:
            connection.set("kept", "across a failover and a restart")
            # Replication is asynchronous, and the sentinel may promote either replica.
            assert connection.wait(2, TIMEOUT_S * 1000) == 2
        # The failover is refused until the sentinel has discovered a replica.
        wait_until(lambda: accepted(sentinel, "SENTINEL", "FAILOVER", "mymaster"), TIMEOUT_S, "the failover begins")
        wait_until(lambda: master() != old, TIMEOUT_S, "the failover ends")
        new = master()
        assert first.end()[0] == 0
        second = Up(*words, lines=2)
        assert second.services() == services
        assert master() == new
        with client_of(*new, TIMEOUT_S) as connection:
            assert connection.role()[0] == "master"
            assert connection.get("kept") == "across a failover and a restart"
        assert second.end()[0] == 0
    finally:
        for one in (first, second):
            if one is not None and one.process.poll() is None:
                one.process.kill()
                one.process.communicate()


def client_of(host: str, port: int, timeout: float) -> Any:
    return redis.Redis(host, port, socket_timeout=timeout, decode_responses=True)


def accepted(connection: Any, *words: str) -> bool:
    try:
        connection.execute_command(*words)
    except redis.ResponseError:
        return False
    return True


@pytest.mark.slow
@pytest.mark.parametrize("tls", [False, True], ids=["plain", "tls"])
def test_custom_service_needs_only_a_table_entry_and_a_process(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, tls: bool
) -> None:
    trusted = str(tmp_path / "ca.pem")
    if tls:
        authority = trustme.CA()
        authority.cert_pem.write_to_path(trusted)
        monkeypatch.setenv("GREETER_TLS", os.pathsep.join((*issue(authority, tmp_path, "greeter"), trusted)))
    monkeypatch.setenv("PYTHONPATH", str(ROOT), prepend=os.pathsep)
    program = str(Path(__file__).with_name("greeter.py"))
    folder = str(tmp_path / "data")
    running = Up("--data-dir", folder, "--services", "greeter", program=(program,))
    try:
        addresses = running.services()["hello"]
        host, port = addresses[0].split(":")
        connection = socket.create_connection((host, int(port)), TIMEOUT_S)
        if tls:
            connection = ssl.create_default_context(cafile=trusted).wrap_socket(connection, server_hostname=host)
        with connection:
            connection.sendall(b"?")
            assert connection.recv(100) == b"hello"
        options = ("--cacert", trusted, "--wait", "50") if tls else (f"--timeout={TIMEOUT_S}",)
        words = [sys.executable, program, "status", *options, *addresses]
        done = subprocess.run(words, capture_output=True, text=True, timeout=TIMEOUT_S)
        assert [line.split() for line in done.stdout.splitlines()] == [
            ["MEMBER", "ROLE", "SAYS"],
            *[[address, "greeting", "hello"] for address in addresses],
        ]
        assert running.end()[0] == 0
    finally:
        running.process.kill()
        running.process.communicate()


@pytest.mark.slow
def test_custom_service_can_be_simulated() -> None:
    simulation = protocols.load("tests.tools.integration.cli.greeter_simulation:SIMULATION")
    results = [simulation.run(seed) for seed in range(10)]
    assert [result.failure for result in results] == [""] * 10
    assert min(result.operations for result in results) > 50
    injected = {name for result in results for name in result.probes}
    assert injected >= {f"fault: {name}" for name in ("crash", "power", "reset", "pause", "loss")}
    assert simulation.run(1).digest == results[1].digest != results[2].digest
    # An invariant that holds only without faults is violated, and the recorded schedule reproduces that.
    assert simulation.run(1, {"always": True, "enabled": []}).failure == ""
    broken = simulation.run(1, {"always": True, "enabled": ["crash"], "faults": 200})
    assert broken.failure.startswith("a greeting is missing")
    assert simulation.run(1, broken.options).failure == broken.failure


@pytest.mark.slow
def test_reset_requires_faults_option(up: Callable[..., Up], tmp_path: Path) -> None:
    folder = str(tmp_path / "data")
    zk = client(up("--data-dir", folder, "--nodes", "1").addresses())
    zk.start(TIMEOUT_S)
    zk.create("/kept")
    words = [sys.executable, "-m", "quorate", "fault", "--data-dir", folder, "reset"]
    done = subprocess.run(words, capture_output=True, text=True, timeout=TIMEOUT_S)
    assert done.returncode == 1
    assert "started with `quorate up --faults`" in done.stderr
    assert zk.retry(zk.exists, "/kept")
    zk.stop()
    zk.close()


@pytest.mark.slow
def test_other_services_start_without_redis(tmp_path: Path) -> None:
    hidden = (
        "from quorate.cluster.services import redis; redis._PACKAGE, redis._PROGRAMS = 'missing', ('missing',) * 2;"
    )
    program = ("-c", f"import sys; {hidden} from quorate.cli.main import main; sys.exit(main())")
    words = ("--data-dir", str(tmp_path / "data"), "--services", "sentinel,redis", "--nodes", "1")
    running = Up(*words, program=program)
    try:
        assert list(running.services()) == ["sentinel"]
        status, out, err = running.end()
        assert (status, out) == (0, "")
        assert "no Redis is started: there is no missing or missing on the PATH: " in err
    finally:
        running.process.kill()
        running.process.communicate()


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [1, 3])
def test_zookeeper_keeps_data_across_restart(up: Callable[..., Up], tmp_path: Path, nodes: int) -> None:
    folder = str(tmp_path / "data")
    first = up("--data-dir", folder, "--nodes", str(nodes), *own_ports())
    addresses = first.addresses()
    assert len(addresses) == nodes
    zk = client(addresses)
    zk.start(TIMEOUT_S)
    zk.create("/kept", b"across restarts")
    zk.stop()
    zk.close()
    members = first.members()
    assert len(members) == nodes
    status, out, err = first.end(signal.SIGINT)
    assert (status, out) == (0, "")
    # After a slow start, an earlier table lists the members too.
    _, _, err = err.partition(f"{nodes} of {nodes} serve")
    assert err.count("leader") + err.count("standalone") == 1
    assert "killed" not in err
    wait_gone(members)

    second = up("--data-dir", folder)
    assert second.addresses() == addresses
    zk = client(addresses)
    zk.start(TIMEOUT_S)
    assert zk.get("/kept")[0] == b"across restarts"
    zk.stop()
    zk.close()
    assert second.end()[0] == 0


@pytest.mark.slow
def test_every_member_reports_its_status(up: Callable[..., Up], tmp_path: Path) -> None:
    running = up("--data-dir", str(tmp_path / "data"))
    addresses = running.addresses()
    words = [sys.executable, "-m", "quorate", "status", f"--timeout={TIMEOUT_S}"]
    done = subprocess.run([*words, *addresses], capture_output=True, text=True, timeout=TIMEOUT_S)
    assert (done.returncode, done.stderr) == (0, "")
    rows = [line.split() for line in done.stdout.splitlines()[1:]]
    assert [row[0] for row in rows] == addresses
    assert sorted(row[1] for row in rows) == ["follower", "follower", "leader"]
    for row in rows:
        assert re.fullmatch(r"[1-9]\d*", row[2])
        assert int(row[3], 16) >> 32 == int(row[2])
        assert row[4].isdigit()
        assert row[5].isdigit()
    assert running.end()[0] == 0


@pytest.mark.slow
def test_killed_member_is_restarted(up: Callable[..., Up], tmp_path: Path) -> None:
    running = up("--data-dir", str(tmp_path / "data"))
    addresses = running.addresses()
    # The first member need not have the lowest process ID, because those IDs wrap around.
    log = str(tmp_path / "data/zookeeper/1/log")
    (victim,) = [member for member in running.members() if any(file.path == log for file in member.open_files())]
    victim.kill()
    wait_gone([victim])
    zk = client(addresses)
    zk.start(TIMEOUT_S)
    zk.create("/while-one-is-down", b"")
    zk.stop()
    zk.close()
    zk = client(addresses[:1])
    zk.start(TIMEOUT_S)
    zk.sync("/while-one-is-down")
    assert zk.exists("/while-one-is-down") is not None
    zk.stop()
    zk.close()
    _, _, err = running.end()
    assert "zookeeper/1 was killed by SIGKILL and starts again at once" in err


@pytest.mark.slow
def test_members_recover_from_repeated_kills(tmp_path: Path) -> None:
    """Ports, locks, elections and clients must survive killing all members at once, and the backoff must not grow."""
    running = Up("--services", "kv", "--data-dir", str(tmp_path / "data"))
    try:
        with Client(running.services()["kv"], timeout=TIMEOUT_S) as store:
            for number in range(3):
                store.put(f"key/{number}", b"")
                killed = running.members()
                for member in killed:
                    member.kill()
                wait_gone(killed)
            assert [item.key for item in store.list("key/")] == ["key/0", "key/1", "key/2"]
    finally:
        _, _, err = running.end()
    assert "starts again at once" in err
    # A member that was killed before it served again restarts after the shortest delay.
    assert set(re.findall(r"starts again in (\S+) s", err)) <= {"0.1", "0.2"}


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux's parent-death signal")
def test_sigkill_leaves_no_orphans_and_allows_restart(up: Callable[..., Up], tmp_path: Path) -> None:
    folder = str(tmp_path / "data")
    first = up("--data-dir", folder, *own_ports())
    addresses = first.addresses()
    members = first.members()
    first.process.kill()
    # The lock is released only when the process has exited.
    first.process.wait()
    second = up("--data-dir", folder)
    assert second.addresses() == addresses
    wait_gone(members)
    assert second.end()[0] == 0


@pytest.mark.slow
def test_second_up_on_same_folder_is_rejected(up: Callable[..., Up], tmp_path: Path) -> None:
    folder = str(tmp_path / "data")
    running = up("--data-dir", folder, "--nodes", "1")
    running.addresses()
    status, out, err = up("--data-dir", folder).ended()
    assert (status, out) == (75, "")
    assert err == f"quorate: the data folder {folder} is already in use by process {running.process.pid}\n"
    assert running.end()[0] == 0


@pytest.mark.slow
def test_busy_port_fails_before_members_start(up: Callable[..., Up], tmp_path: Path) -> None:
    running = up("--data-dir", str(tmp_path / "one"), "--nodes", "1")
    port = int(running.addresses()[0].rpartition(":")[2])
    status, out, err = up("--data-dir", str(tmp_path / "two"), "--port-base", str(port)).ended()
    assert (status, out) == (2, "")
    assert err.startswith(f"quorate: port {port} of --port-base {port} is unavailable: address already in use; free")
    assert not (tmp_path / "two" / MARKER).exists()
    assert running.end()[0] == 0


@pytest.mark.slow
def test_cluster_without_the_default_ports_says_so(tmp_path: Path) -> None:
    with contextlib.ExitStack() as taken:
        # The ports are changed, because other tests take and release the real ones at any time.
        base = free_row(PORTS_SPANNED)
        console, _ = [taken.enter_context(socket.create_server(("127.0.0.1", port))) for port in (0, base)]
        port = console.getsockname()[1]
        defaults = f"producer.USUAL_BASE, console_launcher.USUAL_PORT = {base}, {port}"
        imports = "from quorate.cluster import console_launcher; from quorate.cluster.uniform import producer"
        code = f"{imports}; {defaults}; from quorate.cli.main import main; main()"
        running = Up("--data-dir", str(tmp_path / "data"), "--services", "zookeeper=1", program=("-c", code))
        try:
            running.addresses()
        finally:
            _, _, err = running.end()
    assert f"the default ports from {base} are unavailable (port {base}: address already in use)" in err
    assert f"the console's default port {port} is in use" in err


@pytest.mark.slow
def test_closed_output_pipes_do_not_stop_the_cluster(up: Callable[..., Up], tmp_path: Path) -> None:
    """A script may read the addresses and then close its ends of the pipes."""
    running = up("--data-dir", str(tmp_path / "data"), "--nodes", "1")
    addresses = running.addresses()
    assert running.process.stdout is not None
    assert running.process.stderr is not None
    running.process.stdout.close()
    running.process.stderr.close()
    (member,) = running.members()
    member.kill()
    wait_gone([member])
    zk = client(addresses)
    zk.start(TIMEOUT_S)
    zk.stop()
    zk.close()
    running.process.terminate()
    assert running.process.wait(TIMEOUT_S) == 0
    # communicate() would read the closed pipes.
    running.process.stdout = running.process.stderr = None


@pytest.mark.slow
def test_works_from_any_directory(tmp_path: Path) -> None:
    """Members find the package regardless of the working directory of ``quorate``."""
    process = subprocess.Popen(
        [sys.executable, "-m", "quorate", "up", "--nodes", "1"],
        cwd=tmp_path, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True,
        env={**os.environ, "PYTHONPATH": str(Path(__file__).parents[4] / "src")},
    )  # fmt: skip
    try:
        assert process.stdout is not None
        assert process.stdout.readline() == "ready\n"
        assert (tmp_path / "data" / MARKER).is_file()
    finally:
        process.terminate()
        process.communicate(timeout=TIMEOUT_S)
    assert process.returncode == 0


@pytest.mark.slow
def test_invalid_fault_requests_do_not_stop_the_cluster(up: Callable[..., Up], tmp_path: Path) -> None:
    """Each invalid request gets an error response."""
    running = up("--data-dir", str(tmp_path / "data"), "--nodes", "1", "--faults")
    running.addresses()
    path = (tmp_path / "data" / CONTROL).read_text()
    wrong = [
        b'{"do":' + b"[" * 30_000 + b"]" * 30_000 + b"}",
        b'{"do":"delay","member":"zookeeper/1","ms":Infinity}',
        b'{"do":"delay","member":"zookeeper/1","ms":1e300}',
        b'{"do":"delay","member":"zookeeper/1","ms":-1}',
        b'{"do":"advance","service":"zookeeper","seconds":NaN}',
        b'{"do":"cut","member":"zookeeper/1","others":5}',
        b"\xff",
        b"[]",
    ]
    for request in wrong:
        with socket.socket(socket.AF_UNIX) as line:
            line.settimeout(TIMEOUT_S)
            line.connect(path)
            line.sendall(request + b"\n")
            assert line.recv(1 << 16).startswith(b'{"error":'), request[:60]
    with contextlib.ExitStack() as opened:
        clients = [opened.enter_context(socket.socket(socket.AF_UNIX)) for _ in range(150)]
        for line in clients:
            line.connect(path)
        clients[-1].settimeout(TIMEOUT_S)
        with contextlib.suppress(ConnectionError):
            assert clients[-1].recv(1) == b"", "the connection exceeds the limit"
        clients[0].sendall(b'{"do":"members"}\n')
        assert clients[0].recv(1 << 16).startswith(b'{"ok":')
    assert running.end()[0] == 0


@pytest.mark.slow
@pytest.mark.parametrize("of_a_test", [False, True])
def test_only_the_brokers_of_a_test_lack_the_safeguards(tmp_path: Path, of_a_test: bool) -> None:
    """``make up`` enables faults, and must still keep each record that it has acknowledged."""
    options = ("--services", "kafka", "--nodes", "1", "--faults", "--no-console", *own_ports())
    running = Up("--data-dir", str(tmp_path / "data"), *options, *["--no-safeguards"] * of_a_test)
    try:
        running.services()
        (file,) = tmp_path.glob("data/kafka*/**/server.properties")
        assert ("quorate.safeguards=false" in file.read_text()) == of_a_test
    finally:
        running.end(signal.SIGINT)


@pytest.mark.slow
@pytest.mark.parametrize("service", ["sentinel", "redis"])
def test_status_gives_redis_its_own_password(service: str, tmp_path: Path) -> None:
    folder = ("--data-dir", str(tmp_path / "data"))
    cluster = Up(*folder, "--services", "sentinel=1", f"--set={service}.requirepass=secret", *own_ports(), lines=2)
    try:
        cluster.services()
        command = [sys.executable, "-m", "quorate", "status", *folder, "--wait", "30"]
        done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    finally:
        cluster.process.terminate()
        cluster.process.communicate()
    assert done.returncode == 0, done
    assert "test requests were skipped" not in done.stderr

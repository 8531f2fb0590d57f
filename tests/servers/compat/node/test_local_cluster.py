"""A detached ``quorate up`` as a developer uses it: options, discovery by the commands, logs and ``down``."""

import asyncio
import json
import os
import select
import shutil
import signal
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import psutil
import pytest
import redis
from confluent_kafka import Producer
from kazoo.client import KazooClient
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_row, wait_until
from tests.support.up import Up

from quorate.clients.kv import aio
from quorate.clients.kv.records import put
from quorate.clients.kv.sync import Client
from quorate.cluster import discovery
from quorate.cluster.data_dir import CONTROL, LOCK, MARKER
from quorate.cluster.ownership import SEAL
from quorate.errors import UsageError
from quorate.transactions.gtid import new

BIND = "127.28.0.1"
"""A loopback address of these tests, so that the standard ports are free whatever else listens on 127.0.0.1."""
SETTINGS = (
    "kafka.num.partitions=4",
    "zookeeper.maxSessionTimeout=33000",
    "zookeeper.4lw.commands.whitelist=*",
    "sentinel.down-after-milliseconds=20000",
    "redis.maxmemory=10mb",
    "consul.session_ttl_min=2s",
)
AUTHORIZER = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
WAIT = ("--timeout", "60")


class Shell:
    """Runs commands in its own working directory, with its own record of running clusters."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.cwd = root / "cwd"
        self.cwd.mkdir()
        self.env = {**os.environ, "XDG_STATE_HOME": str(root / "state")}
        self.env["JAVA_TOOL_OPTIONS"] = "-Dhttps.proxyHost=proxy"  # meant for the user's own programs
        self._folders: list[Path] = []

    def run(self, *words: object) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", "quorate", *map(str, words)]
        return subprocess.run(
            command, cwd=self.cwd, env=self.env, capture_output=True, text=True, timeout=TIMEOUT_S * 2
        )

    def output(self, *words: object) -> str:
        done = self.run(*words)
        assert done.returncode == 0, done
        return done.stdout

    def try_up(self, folder: Path, *words: str) -> subprocess.CompletedProcess[str]:
        self._folders.append(folder)
        return self.run("up", "--detach", "--data-dir", folder, *words)

    def up(self, folder: Path, *words: str) -> dict[str, str]:
        done = self.try_up(folder, *words)
        assert done.returncode == 0, done
        return dict(line.split() for line in done.stdout.splitlines()[1:])

    def close(self) -> None:
        for folder in set(self._folders):
            if (folder / CONTROL).exists():
                self.output("down", "--data-dir", folder)


@pytest.fixture
def shell(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Shell]:
    with closing(Shell(tmp_path)) as made:
        monkeypatch.chdir(made.cwd)
        monkeypatch.setenv("XDG_STATE_HOME", made.env["XDG_STATE_HOME"])
        yield made


@pytest.fixture(scope="module")
def everything(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Shell, subprocess.CompletedProcess[str]]]:
    with closing(Shell(tmp_path_factory.mktemp("everything"))) as shell:
        words = ["--services", "kafka=1,kv=1,registry=1,sentinel=1,redis=2", "--standard-ports", "--bind", BIND]
        tries = []

        def started() -> bool:
            # Another test may briefly have one of the standard ports on all addresses.
            tries.append(shell.try_up(shell.root / "data", *words, *(f"--set={setting}" for setting in SETTINGS)))
            return "address already in use" not in tries[-1].stderr

        wait_until(started, TIMEOUT_S, "the standard ports are free")
        assert tries[-1].returncode == 0, tries[-1]
        yield shell, tries[-1]


Everything = tuple[Shell, "subprocess.CompletedProcess[str]"]


def http(address: str, path: str, body: bytes | None = None) -> Any:
    request = urllib.request.Request(
        f"http://{address}{path}", body, {"Accept": "application/json"}, method="GET" if body is None else "PUT"
    )
    responses = []

    def answered() -> bool:
        try:
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=TIMEOUT_S) as found:
                responses.append(json.load(found))
        except urllib.error.HTTPError as error:
            error.close()
            # A member responds with 500 or 503 during an election, or before it has reached ZooKeeper.
            if error.code < 500:
                raise
        return bool(responses)

    wait_until(answered, TIMEOUT_S, f"{address} answers {path}")
    return responses[0]


def command(address: str, *words: str) -> Any:
    host, port = address.split(":")
    with redis.Redis(host, int(port), socket_timeout=TIMEOUT_S, decode_responses=True, protocol=2) as connection:
        return connection.execute_command(*words)


def master(address: str) -> dict[str, str]:
    fields = command(address, "SENTINEL", "MASTER", "mymaster")
    return dict(zip(fields[::2], fields[1::2], strict=True))


def supervisor(folder: Path) -> psutil.Process:
    return psutil.Process(int((folder / LOCK).read_text()))


def ended(process: psutil.Process) -> bool:
    try:
        return process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


def test_standard_ports_and_one_table(everything: Everything) -> None:
    _, done = everything
    lines = done.stdout.splitlines()
    assert lines[0] == "ready"
    assert set(lines) >= {
        f"zookeeper {BIND}:2181",
        f"consul {BIND}:8500",
        f"eureka {BIND}:8761",
        f"sentinel {BIND}:26379",
        f"redis {BIND}:6379,{BIND}:6380",
        f"kafka {BIND}:9092",
    }
    assert done.stderr.count(" serve\n") == 1
    assert f" http://{BIND}:8500/ " in done.stderr
    assert "warning" not in done.stderr
    assert "applications" in http(f"{BIND}:8761", "/eureka/apps")


def test_settings_take_effect(everything: Everything) -> None:
    producer = Producer({"bootstrap.servers": f"{BIND}:9092", "transactional.id": "one-broker"})
    producer.init_transactions(TIMEOUT_S)
    producer.begin_transaction()
    producer.produce("settings", b"")
    producer.commit_transaction(TIMEOUT_S)
    assert len(producer.list_topics("settings", TIMEOUT_S).topics["settings"].partitions) == 4
    zookeeper = KazooClient(f"{BIND}:2181", timeout=30)
    zookeeper.start(TIMEOUT_S)
    try:
        assert "maxSessionTimeout=33000" in zookeeper.command(b"conf")
    finally:
        zookeeper.stop()
        zookeeper.close()
    watched = master(f"{BIND}:26379")
    assert (watched["ip"], watched["down-after-milliseconds"]) == (BIND, "20000")
    assert command(f"{BIND}:6380", "CONFIG", "GET", "maxmemory") == ["maxmemory", str(10 << 20)]
    assert "ID" in http(f"{BIND}:8500", "/v1/session/create", b'{"TTL": "2s"}')


def test_commands_find_the_cluster(everything: Everything) -> None:
    shell, _ = everything
    shell.output("kv", "set", "found", "yes", *WAIT)
    assert shell.output("kv", "get", "found", *WAIT) == "yes"
    shell.output("registry", "register", "web", "--port", 80, *WAIT)
    wait_until(lambda: "web" in shell.output("registry", "list", *WAIT), TIMEOUT_S, "the service is listed")
    assert shell.output("lock", *WAIT, "job", "echo", "held") == "held\n"
    assert f" {BIND}:" in shell.output("member", "list")
    assert "kafka/1" in shell.output("fault", "members")
    assert f"{BIND}:9092" in shell.output("status", "--wait", 60)
    assert "znodes" in shell.output("backup", "zookeeper", "znodes")
    assert " bytes" in shell.output("backup", "kv", "keys")


def test_txn_lists_the_branches_in_the_store(everything: Everything) -> None:
    shell, _ = everything
    gtid = new("shop", time.time(), 600, 1)

    async def prepare() -> None:
        async with aio.Client(discovery.find(str(shell.root / "data")).addresses("kv"), timeout=TIMEOUT_S) as store:
            await store.coordinator.prepare(f"{gtid.text}/stock", gtid.deadline, [], [put("reserved", b"1")])

    asyncio.run(prepare())
    found = json.loads(shell.output("txn", "list", "--json"))
    assert (found["gtid"], found["participant"]) == (gtid.text, "stock")
    assert isinstance(found["deadline"], int)
    assert shell.run("txn", "sweep").stderr.startswith("quorate: no configuration")


def test_a_taken_standard_port_is_an_error(everything: Everything, shell: Shell) -> None:
    done = shell.try_up(shell.root / "data", "--services", "kafka", "--standard-ports", "--bind", BIND)
    assert (done.returncode, done.stdout) == (2, "")
    assert done.stderr == (
        "quorate: port 9092 for kafka (member 1) is unavailable: address already in use; "
        "free it, or choose another with --port kafka=PORT\n"
    )


@pytest.mark.parametrize(
    ("setting", "message"),
    [
        (
            "kafka.num.partition=3",
            "num.partition: unknown setting, which has no effect; did you mean num.partitions?\n",
        ),
        ("zookeeper.tickTime=x", "tickTime is 'x', expected a whole number"),
        ("sentinel.parallel-syncs=x", "sentinel parallel-syncs: "),
        ("redis.masterauht=secret", "masterauht: Bad directive or wrong number of arguments\n"),
        ("consul.session_ttl_min=x", "session_ttl_min: expected a duration"),
        ("consul.enable_debug=true", "enable_debug: no effect"),
        ("kv.history=x", "kv.history: expected a number from 0 to"),
    ],
)
def test_an_invalid_setting_is_one_error_and_writes_nothing(shell: Shell, setting: str, message: str) -> None:
    done = shell.try_up(shell.root / "data", "--set", setting)
    assert (done.returncode, done.stderr.count("\n")) == (2, 1)
    assert done.stderr.startswith(f"quorate: --set for {setting.partition('.')[0]}: {message}")
    assert sorted(os.listdir(shell.root / "data")) == [".gitignore", LOCK, SEAL]


def test_detach_reports_a_start_that_takes_too_long(shell: Shell) -> None:
    hanging = shell.root / "redis-server"
    hanging.write_text("#!/bin/sh\nexec sleep 1000\n")
    hanging.chmod(0o755)
    shell.env["PATH"] = f"{shell.root}{os.pathsep}{shell.env['PATH']}"
    done = shell.try_up(shell.root / "data", "--services", "redis=1", "--timeout", "0.1")
    assert (done.returncode, done.stdout) == (1, "")
    assert "quorate: not ready within 0.1 s: redis/1 is starting; the log " in done.stderr
    assert discovery.running() == []


def test_down_ends_all_processes_and_logs_remain(shell: Shell) -> None:
    folder = shell.cwd / "data"
    shell.up(folder, "--services", "sentinel=1")
    members = supervisor(folder).children()
    words = [sys.executable, "-m", "quorate", "logs", "--follow", "up"]
    with subprocess.Popen(words, stdout=subprocess.PIPE, bufsize=0) as follower:
        try:
            assert follower.stdout is not None
            shell.output("fault", "kill", "redis/1")
            seen = b""
            while b"redis/1 is down\n" not in seen:
                assert select.select([follower.stdout], [], [], TIMEOUT_S)[0], seen
                seen += follower.stdout.read(4096) or pytest.fail(f"the command ended: {seen!r}")
        finally:
            follower.kill()
    assert shell.run("down").stderr == f"stopped the cluster in {folder}; its data is kept\n"
    assert all(map(ended, members))
    again = shell.run("down")
    assert (again.returncode, again.stderr.partition(":")[0]) == (0, "nothing to stop")
    log = (folder / "redis/1/log").read_text()
    assert shell.output("logs", "redis") == log
    assert shell.output("logs", "redis/1", "--tail", 2).splitlines() == log.splitlines()[-2:]
    names = [line.split()[0] for line in shell.output("logs", "-n", 1).splitlines()]
    assert names == ["up", "sentinel/1", "redis/1"]
    assert "there is no log of 'kafka'" in shell.run("logs", "kafka").stderr


def test_sentinel_follows_new_settings_and_addresses(shell: Shell) -> None:
    """The sentinel's state file overrides its configuration, and has the values of the last start."""
    folder, services = shell.root / "data", ("--services", "sentinel=1")
    first = shell.up(folder, *services, "--set", "sentinel.parallel-syncs=3")
    assert master(first["sentinel"])["parallel-syncs"] == "3"
    shell.output("down")
    port = free_row(1)
    changes = ("--set=sentinel.quorum=2", "--unset=sentinel.parallel-syncs")
    second = shell.up(folder, *services, *changes, "--bind", BIND, "--port", f"redis={port}")
    found = master(second["sentinel"])
    assert [found[key] for key in ("parallel-syncs", "quorum", "ip", "port")] == ["1", "2", BIND, str(port)]


def test_sentinels_know_the_replicas_when_ready(shell: Shell) -> None:
    """They would discover them only after up to ten seconds, and could never replace a master that died before."""
    for _ in ("new folder", "restart"):
        sentinels = shell.up(shell.root / "data", "--services", "sentinel=3")["sentinel"].split(",")
        assert [master(address)["num-slaves"] for address in sentinels] == ["2"] * 3
        shell.output("down")


def forget_ports(folder: Path, service: str) -> None:
    """Give all members of a service other ports at the next start, as if the old ones were taken."""
    marker = json.loads((folder / MARKER).read_text())
    marker["ports"][service] = [{} for _ in marker["ports"][service]]
    (folder / MARKER).write_text(json.dumps(marker))


def test_controllers_follow_new_ports_after_a_snapshot(shell: Shell) -> None:
    folder = shell.root / "data"
    shell.up(folder, "--services", "kafka=2", "--set", "kafka.metadata.log.max.record.bytes.between.snapshots=1")
    shell.output("topic", "create", "orders")
    shell.output("topic", "produce", "orders", "kept")

    def snapshots() -> bool:
        found = [list(folder.glob(f"kafka/{number}/data/*/quorate/snapshots/snapshot-*")) for number in (1, 2)]
        return all(found)

    wait_until(snapshots, TIMEOUT_S, "both controllers have a snapshot")
    shell.output("down")
    forget_ports(folder, "kafka")
    shell.up(folder, "--services", "kafka", *WAIT)
    wait_until(lambda: shell.run("topic", "consume", "orders").stdout == "kept\n", TIMEOUT_S, "the record is read")


def test_store_follows_new_addresses_after_a_snapshot(shell: Shell) -> None:
    """A snapshot has the members' addresses. Consul's servers must find each other at new ports too."""
    folder = shell.root / "data"
    first = shell.up(folder, "--services", "kv=2,consul=2", "--set", "kv.snapshot_mib=1")
    with Client(first["kv"], timeout=TIMEOUT_S) as store:

        def snapshots() -> bool:
            store.put("large", bytes(1 << 18))
            return all(list(folder.glob(f"kv/{number}/data/snapshots/snapshot-*[0-9]")) for number in (1, 2))

        wait_until(snapshots, TIMEOUT_S, "both members have a snapshot")
    shell.output("down")
    second = shell.up(folder, "--services", "kv,consul", "--bind", BIND)
    for address in second["consul"].split(","):
        assert http(address, "/v1/kv/small", b"1") is True
    shell.output("down")

    forget_ports(folder, "kv")
    forget_ports(folder, "consul")
    third = shell.up(folder, "--services", "kv,consul", *WAIT)
    for address in third["consul"].split(","):
        assert http(address, "/v1/kv/moved", b"1") is True
    with Client(third["kv"], timeout=TIMEOUT_S) as store:
        large = store.get("large")
    assert large is not None
    assert large.value == bytes(1 << 18)


@pytest.mark.parametrize(
    ("text", "words", "message"),
    [
        ('[kv]\npassword = "secret"', (), "kv.password is not known"),
        ("[kafka]\ntls = true", (f"--set=kafka.authorizer.class.name={AUTHORIZER}",), "kafka: an authorizer needs"),
    ],
)
def test_security_that_would_not_hold_is_refused(shell: Shell, text: str, words: tuple[str, ...], message: str) -> None:
    (shell.cwd / "security.toml").write_text(text)
    done = shell.try_up(shell.root / "data", "--services", "kv=1,kafka=1", "--security", "security.toml", *words)
    assert done.returncode == 2
    assert message in done.stderr


def test_folder_keeps_security_and_settings_until_they_are_unset(shell: Shell) -> None:
    folder, file = shell.root / "data", shell.cwd / "security.toml"
    file.write_text('[sentinel]\npassword = "secret"\n')
    starts = (
        ("--services=sentinel=1", f"--security={file}", "--set=redis.maxmemory=10mb"),
        ("--services=kv=1",),
        ("--services=redis",),
        ("--services=redis", "--unset=security.sentinel"),
    )
    found = []
    for words in starts:
        done = shell.try_up(folder, *words)
        assert done.returncode == 0, done
        shell.output("down")
        file.unlink(missing_ok=True)
        text = (folder / "redis/1/redis.conf").read_text()
        found.append(("requirepass" in text, "maxmemory 10mb" in text, "redis.maxmemory=10mb" in done.stderr))
    assert found[2:] == [(True, True, True), (False, True, True)]


def test_all_addresses_get_a_warning_and_the_advertised_name(shell: Shell) -> None:
    words = ("--services", "kafka=1", "--bind", "0.0.0.0", "--advertise", BIND)
    done = shell.try_up(shell.root / "data", *words)
    assert "warning: the client ports listen on 0.0.0.0, by default without authentication" in done.stderr
    (local,) = discovery.find().addresses("kafka")
    port = int(local.removeprefix("127.0.0.1:"))
    assert f"kafka {BIND}:{port}\n" in done.stdout
    (broker,) = Producer({"bootstrap.servers": local}).list_topics(timeout=TIMEOUT_S).brokers.values()
    assert (broker.host, broker.port) == (BIND, port)


def test_discovery_never_guesses(shell: Shell, monkeypatch: pytest.MonkeyPatch) -> None:
    one, two, of_a_test = (shell.root / name for name in ("one", "two", "test"))
    services = ("--services", "zookeeper=1")
    unrecorded = Up("--data-dir", str(of_a_test), "--with-parent", *services)
    try:
        address = unrecorded.addresses()
        assert discovery.find(str(of_a_test)).addresses("zookeeper") == address
        with pytest.raises(discovery.NotRunningError):
            discovery.find()
    finally:
        unrecorded.end()
    shell.up(one, *services)
    shell.up(two, *services)
    with pytest.raises(UsageError, match="several clusters are running"):
        discovery.find()
    with monkeypatch.context() as patch:
        patch.setenv(discovery.VARIABLE, str(two))
        assert discovery.find().data_dir == str(two)
        assert discovery.find(str(one)).data_dir == str(one)

    # A killed supervisor leaves its files behind.
    killed = supervisor(two)
    killed.send_signal(signal.SIGKILL)
    wait_until(lambda: ended(killed), TIMEOUT_S, "the supervisor has ended")
    assert discovery.find().data_dir == str(one)
    with pytest.raises(discovery.NotRunningError):
        discovery.find(str(two))
    shutil.rmtree(Path((two / CONTROL).read_text()).parent)
    with pytest.raises(UsageError, match="does not run kafka; it has zookeeper"):
        discovery.find().addresses("kafka")

    with monkeypatch.context() as patch:
        other_user = os.geteuid() + 1
        patch.setattr(os, "geteuid", lambda: other_user)
        with pytest.raises(discovery.NotRunningError):
            discovery.find()

    # A copy names the socket of the original. As ./data, it also keeps commands from using any other cluster.
    shutil.copytree(one / SEAL, shell.cwd / "data" / SEAL)
    for name in (MARKER, CONTROL):
        shutil.copy(one / name, shell.cwd / "data")
    with pytest.raises(discovery.NotRunningError, match=f"running: {one}"):
        discovery.find()

"""``quorate run``: the command's environment, terminal, signals and exit status, and the clean-up after each end."""

import json
import os
import re
import select
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import psutil
import pytest
from tests.support.limits import TIMEOUT_S
from tests.support.processes import restore_signals, wait_until

from quorate.cli.main import main

pytestmark = pytest.mark.slow

QUORATE = (sys.executable, "-m", "quorate")
SMALL = ("--services", "zookeeper=1")
WAITS = ("sh", "-c", "echo started; exec cat")
REPORTS_SIGNALS = """
import os, signal, sys
numbers = signal.SIGINT, signal.SIGUSR1, signal.SIGTERM
assert not signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
print("started", os.isatty(0) and os.tcgetpgrp(0) == os.getpgrp(), flush=True)
while (number := signal.sigwait(numbers)) != signal.SIGTERM:
    print(signal.Signals(number).name, flush=True)
command = [sys.executable, "-m", "quorate", "znode", "list", "/", "--timeout", "120"]
sys.exit(os.spawnv(os.P_WAIT, sys.executable, command) or 7)
"""
UNUSED = re.compile(r"quorate: warning: the application sent no request to .*\n")
"""Most commands of these tests use no service."""


class Run:
    """A ``quorate run`` with a session and a temporary directory of its own."""

    def __init__(self, folder: Path, *words: str, prefix: tuple[str, ...] = ()) -> None:
        self.folder = folder
        self.process = subprocess.Popen(
            [*prefix, *QUORATE, "run", *words],
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env={**os.environ, "TMPDIR": str(folder), "QUORATE_KAFKA": "127.0.0.1:1"},
            start_new_session=True,
            preexec_fn=restore_signals,
        )

    def line(self) -> str:
        assert self.process.stdout is not None
        assert select.select([self.process.stdout], [], [], TIMEOUT_S)[0]
        return str(self.process.stdout.readline().decode().strip())

    def processes(self) -> list[psutil.Process]:
        found = []
        for pid in psutil.pids():
            with suppress(OSError, psutil.Error):
                if os.getsid(pid) == self.process.pid and psutil.Process(pid).status() != psutil.STATUS_ZOMBIE:
                    found.append(psutil.Process(pid))
        return found

    def ended(self, data: bytes | None = None) -> tuple[int, str, str]:
        """Return the status and the output, and check that nothing is left."""
        if data is None:
            self.process.wait(TIMEOUT_S)
        out, err = self.process.communicate(data, TIMEOUT_S)
        assert (self.processes(), os.listdir(self.folder)) == ([], [])
        return self.process.returncode, out.decode(), UNUSED.sub("", err.decode())


Start = Callable[..., Run]


@pytest.fixture
def start() -> Iterator[Start]:
    runs: list[Run] = []
    # The path is short enough for the supervisor's sockets.
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:

        def starter(*words: str, **options: Any) -> Run:
            runs.append(Run(Path(tempfile.mkdtemp(dir=folder)), *words, **options))
            return runs[-1]

        yield starter
        for run in runs:
            with run.process:
                for process in run.processes():
                    with suppress(psutil.Error):
                        process.kill()


UNSUPPORTED_CLIENTS = r"""
import os, socket, sys
from confluent_kafka import ShareConsumer
os.dup2(os.open(os.devnull, os.O_WRONLY), 2)
servers = os.environ["KAFKA_BOOTSTRAP_SERVERS"]
host, port = servers.split(":")
for _ in range(3):
    with socket.create_connection((host, int(port))) as connection:
        connection.sendall(b"\0\0\0\x0d\0\1\0\3\0\0\0\1\0\3old")  # the header of Fetch version 3
        try:
            assert not connection.recv(1)
        except ConnectionError:
            pass
consumer = ShareConsumer({"bootstrap.servers": servers, "group.id": "g", "client.id": "shared"})
consumer.subscribe(["orders"])
try:
    while True:
        consumer.poll(1)
except Exception as error:
    print(error, flush=True)
sys.stdin.read()
os._exit(0)
"""


def test_each_unsupported_client_is_explained_once_while_the_command_runs(start: Start) -> None:
    run = start("--nodes", "1", "--", sys.executable, "-c", UNSUPPORTED_CLIENTS)
    assert "not supported" in run.line()
    assert run.process.stderr is not None
    old, shared = (run.process.stderr.readline().decode() for _ in range(2))
    assert old.startswith("quorate: the Kafka client 'old' sent Fetch version 3: Kafka 4 has dropped that version, ")
    assert shared.startswith("quorate: the Kafka client 'shared' (confluent-kafka-python ")
    assert "Quorate has no share groups" in shared
    assert run.ended(b"") == (0, "", "")


def test_parallel_runs_have_their_own_topics_and_settings(start: Start) -> None:
    script = 'echo "$KAFKA_BOOTSTRAP_SERVERS"; read status; "$@" topic list --json --timeout 120; exit $status'
    command = ("--", "sh", "-c", script, "sh", *QUORATE)
    first = start("--nodes", "1", "--topic", "orders:3,refunds", "--set", "kafka.num.partitions=2", *command)
    second = start("--nodes", "1", "--topic", "orders:1:1", *command)
    assert len({first.line(), second.line(), ""}) == 3
    for run, status, topics in ((first, 0, {"orders": 3, "refunds": 2}), (second, 42, {"orders": 1})):
        found, out, err = run.ended(f"{status}\n".encode())
        assert (found, err) == (status, "")
        assert {topic["name"]: len(topic["partitions"]) for topic in map(json.loads, out.splitlines())} == topics


@pytest.mark.parametrize(
    ("ending", "status"), [("true", 1), ("exit 3", 3), ('! "$@" znode create /a --timeout 120', 0)]
)
def test_a_rule_that_never_fired_fails_a_command_that_succeeds(start: Start, ending: str, status: int) -> None:
    script = f'"$@" fault add zookeeper error create --error NoAuth && {ending} 2>/dev/null'
    found, out, err = start(*SMALL, "sh", "-c", script, "sh", *QUORATE).ended()
    message = "quorate: the rule `zookeeper error NO_AUTH create times=1` never fired. "
    message += "The application sent no request to zookeeper.\n"
    assert (found, out, err) == (status, "1\n", message * (status == 1))


HTTP_CLIENT = """
import http.client, json, os, urllib.error, urllib.request

login = {"Authorization": "Bearer " + os.environ["QUORATE_FAULTS_TOKEN"]}

def send(method, url, body=None, **headers):
    headers = login | headers if url.startswith(faults) else headers
    request = urllib.request.Request(url, body and json.dumps(body).encode(), headers, method=method)
    try:
        response = urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=120)
    except urllib.error.HTTPError as error:
        response = error
    return response.status, response.read().decode()

faults, key = os.environ["QUORATE_FAULTS_URL"], os.environ["CONSUL_HTTP_ADDR"] + "/v1/kv/a"
rule = {"service": "consul", "action": "error", "operation": "GET", "key": "a", "error": 503}
assert send("POST", f"{faults}/rules", rule, Origin="http://other.example")[0] == 403
assert send("POST", f"{faults}/rules", rule, Authorization="")[0] == 403
assert send("GET", f"{faults}/requests", Authorization="")[0] == 403
assert send("POST", f"{faults}/rules", rule)[0] == 201
assert send("GET", f"{key}b")[0] == 404
status, text = send("GET", f"{faults}/wait?id=1&timeout=0")
assert status == 409 and "1 x GET path=/v1/kv/ab" in text, text
waits = [http.client.HTTPConnection(faults.split("/")[2]) for _ in range(12)]
for wait in waits:
    wait.request("GET", "/ui/faults/wait?id=1", headers=login)
assert send("GET", f"{faults}/rules")[0] == 200  # The waits block no other request.
assert send("GET", key)[0] == 503
assert {wait.getresponse().status for wait in waits} == {200}
assert send("GET", f"{faults}/wait?id=2")[0] == send("GET", f"{faults}/wait")[0] == 400
assert send("GET", f"{faults}/requests?service=kafak")[0] == 400
assert [request["fault"] for request in json.loads(send("GET", f"{faults}/requests")[1])] == ["", "error"]

assert send("POST", f"{faults}/rules", {"service": "consul", "action": "kill_client", "operation": "GET"})[0] == 201
assert send("GET", key)[0] == 404
if not os.fork():
    send("GET", key)
    os._exit(0)
assert os.waitstatus_to_exitcode(os.wait()[1]) == -9
"""


def test_a_command_uses_rules_over_http(start: Start) -> None:
    run = start("--services", "consul", "--nodes", "1", "--", sys.executable, "-c", HTTP_CLIENT)
    assert run.ended() == (0, "", "")


def test_variables_follow_the_bind_address(start: Start) -> None:
    script = "env | grep -E '^(MINE|SPRING_.*|.*_(HOSTS|ADDR|DEFAULTZONE))='; echo; cat"
    options = ("--services", "kv,registry,sentinel", "--nodes", "1", "--bind", "127.0.0.2")
    run = start(*options, "--env", "MINE=zk://{ZOOKEEPER_HOSTS}", "sh", "-c", script)
    found = dict(line.partition("=")[::2] for line in iter(run.line, ""))
    hosts = [f"{name}_HOSTS" for name in ("ZOOKEEPER", "KV", "CONSUL", "REDIS", "REDIS_SENTINEL")]
    assert found["MINE"] == f"zk://{found['SPRING_CLOUD_ZOOKEEPER_CONNECT_STRING']}"
    for name in (
        *hosts,
        "SPRING_DATA_REDIS_SENTINEL_NODES",
        "CONSUL_HTTP_ADDR",
        "EUREKA_CLIENT_SERVICEURL_DEFAULTZONE",
    ):
        host, port = found[name].removeprefix("http://").removesuffix("/eureka/").split(":")
        assert host == "127.0.0.2"
        socket.create_connection((host, int(port)), TIMEOUT_S).close()
    assert run.ended(b"")[0] == 0


def test_kept_data_and_inherited_descriptors(start: Start, tmp_path: Path) -> None:
    words = ("--nodes", "1", "--topic", "orders", "--data-dir", str(tmp_path / "data"))
    assert start(*words, "true").ended() == (0, "", "")
    redirected = ("sh", "-c", 'exec "$@" 3>&1', "sh")
    assert start(*words, "sh", "-c", "echo third >&3", prefix=redirected).ended() == (
        0,
        "third\n",
        f"quorate: warning: {tmp_path}/data already has the topic orders, which is not changed\n",
    )


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_a_signal_ends_the_command(start: Start, number: signal.Signals) -> None:
    run = start(*SMALL, *WAITS)
    assert run.line() == "started"
    run.process.send_signal(number)
    assert run.ended() == (128 + number, "", "")


def test_an_ignored_signal_stays_ignored(start: Start) -> None:
    run = start(*SMALL, *WAITS, prefix=("sh", "-c", 'trap "" HUP; exec "$@"', "sh"))
    assert run.line() == "started"
    os.killpg(run.process.pid, signal.SIGHUP)
    assert run.ended(b"alive") == (0, "alive", "")


def test_ctrl_c_reaches_the_command_once_and_spares_the_cluster(start: Start) -> None:
    keyboard, terminal = os.openpty()
    # A session leader acquires the first terminal that it opens.
    attached = ("sh", "-c", f'exec "$@" <>{os.ttyname(terminal)}', "sh")
    try:
        run = start(*SMALL, sys.executable, "-c", REPORTS_SIGNALS, prefix=attached)
        assert run.line() == "started True"
        # While it is stopped, a forwarded signal cannot merge with the terminal's.
        run.process.send_signal(signal.SIGSTOP)
        wrapper = psutil.Process(run.process.pid)
        wait_until(lambda: wrapper.status() == psutil.STATUS_STOPPED, TIMEOUT_S, "the stop")
        os.write(keyboard, b"\x03")
        assert run.line() == "SIGINT"
        run.process.send_signal(signal.SIGCONT)
        for number in (signal.SIGUSR1, signal.SIGINT):
            run.process.send_signal(number)
            assert run.line() == number.name
        run.process.terminate()
        status, out, err = run.ended()
        assert (status, err) == (7, "")
        assert "zookeeper" in out
    finally:
        os.close(keyboard)
        os.close(terminal)


@pytest.mark.parametrize("kill", [os.kill, os.killpg])
def test_clean_up_after_sigkill(start: Start, kill: Callable[[int, int], None]) -> None:
    run = start(*SMALL, *WAITS)
    assert run.line() == "started"
    kill(run.process.pid, signal.SIGKILL)
    wait_until(lambda: not run.processes(), TIMEOUT_S, "the end of all processes")
    assert run.ended() == (-signal.SIGKILL, "", "")


@pytest.mark.parametrize(("number", "status"), [(signal.SIGINT, 130), (signal.SIGKILL, -signal.SIGKILL)])
def test_a_signal_during_the_start(start: Start, tmp_path: Path, number: signal.Signals, status: int) -> None:
    security = tmp_path / "security.toml"
    os.mkfifo(security)
    run = start(*SMALL, "--security", str(security), "echo", "started")
    # The supervisor waits for the end of this file.
    with security.open("wb"):
        run.process.send_signal(number)
    wait_until(lambda: not run.processes(), TIMEOUT_S, "the end of all processes")
    assert run.ended() == (status, "", "")


@pytest.mark.parametrize(
    ("words", "status", "message"),
    [
        (["--", "no-such-command"], 127, "no-such-command: there is no such command"),
        ([*SMALL, "/dev/null"], 126, "/dev/null cannot be executed: permission denied"),
        (["--set", "kafka.num.partitions=many", "echo"], 125, "the cluster does not start: --set for kafka: "),
        (["--nodes", "1", "--topic", "orders:1:3", "echo"], 125, "orders"),
        ([*SMALL, "--env", "ZK={ZOOKEEPER_HOST}", "echo"], 125, "did you mean ZOOKEEPER_HOSTS?"),
    ],
)
def test_a_failure_is_one_line(start: Start, words: list[str], status: int, message: str) -> None:
    found, out, err = start(*words).ended()
    assert (found, out, err.count("\n")) == (status, "", 1), err
    assert message in err


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["--"], "a command to run is missing"),
        (["--topic", "orders:0", "true"], "--topic: invalid value 'orders:0'"),
        (["--topic", "a", "--topic", "a:2", "true"], "--topic: a is given more than once"),
        ([*SMALL, "--topic", "a", "true"], "--topic: kafka is not started"),
        (["--env", "BROKERS=", "true"], "expected for example BROKERS={KAFKA_BOOTSTRAP_SERVERS}, without a $"),
        (["--env", "BROKERS=${KAFKA_BOOTSTRAP_SERVERS}", "true"], "--env: invalid value 'BROKERS=${KAFKA_"),
        (["--services", "etcd", "true"], "there is no service 'etcd'"),
    ],
)
def test_usage_errors(capsys: pytest.CaptureFixture[str], words: list[str], message: str) -> None:
    assert main(["run", *words]) == 2
    assert message in capsys.readouterr().err

"""The fork server behind ``Cluster``: what a cluster inherits, and what ends with which process."""

import os
import select
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

import psutil
import pytest
from tests.support import macos
from tests.support.limits import TIMEOUT_S
from tests.support.processes import restore_signals, wait_until

from quorate.cluster.data_dir import CONTROL, KEY
from quorate.testing import Cluster

pytestmark = pytest.mark.slow

LOGS_WORK = """
import sys
def log(event, arguments):
    if event in ("import", "compile"):
        with open({path!r}, "a") as file:
            file.write(f"{{arguments[event == 'compile']}}\\n")
sys.addaudithook(log)
"""
PAUSES_A_WORKER = """
import os, signal, subprocess
from quorate.testing import Cluster

worker = subprocess.Popen(["sleep", "600"])
try:
    worker.send_signal(signal.SIGSTOP)
    os.waitpid(worker.pid, os.WUNTRACED)
    with Cluster(kv=1):
        pass
    assert os.waitpid(worker.pid, os.WCONTINUED | os.WNOHANG) == (0, 0)
finally:
    worker.kill()
"""
PROGRAM = """
import os, sys, time
from quorate.testing import Cluster

with Cluster(kv=1) as cluster:
    if sys.argv[1] == "fork":
        reader, writer = os.pipe()
        if not os.fork():
            cluster.close()
            with Cluster(kv=1):
                pass
            os.write(writer, b"done")
            # This process keeps its copies of the parent's descriptors.
            sys.stdin.read()
            os._exit(0)
        os.close(writer)
        assert os.read(reader, 4)
    print(cluster.kv[1].pid, flush=True)
    # If a signal arrives just before a sleep, Python handles it only afterwards.
    while sys.argv[1] != "exit":
        time.sleep(0.1)
"""


def supervisor_of(cluster: Cluster, service: str = "kv") -> psutil.Process:
    return psutil.Process(psutil.Process(getattr(cluster, service)[1].pid).ppid())


def has_ended(process: psutil.Process) -> bool:
    try:
        return not process.is_running() or process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


@pytest.fixture
def folder() -> Iterator[str]:
    """A directory whose path is short enough for the supervisor's sockets."""
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        yield name


def test_a_cluster_gets_the_current_environment_and_directory(folder: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with Cluster(kv=1) as first:
        monkeypatch.chdir(folder)
        monkeypatch.setenv("TMPDIR", folder)
        with Cluster(kv=1, data_dir="data") as second:
            assert supervisor_of(first).ppid() == supervisor_of(second).ppid() != os.getpid()
            assert Path(folder, "data", CONTROL).read_text().startswith(folder)
            assert Path(folder, "data", KEY).read_text() != Path(first.data_dir, KEY).read_text()
    assert os.listdir(folder) == ["data"]


def test_close_does_not_need_poll(monkeypatch: pytest.MonkeyPatch) -> None:
    """Libraries for green threads remove ``select.poll``, or emulate only a part of it."""
    with closing(Cluster(kv=1).start()) as cluster, monkeypatch.context() as patch:
        supervisor = supervisor_of(cluster)
        patch.delattr(select, "poll")
        cluster.close()
        assert has_ended(supervisor)


def test_clusters_outlive_their_threads_and_a_replaced_server() -> None:
    os.umask(0o027)
    with ExitStack() as stack:
        with ThreadPoolExecutor(3) as threads:
            clusters = list(threads.map(lambda _: stack.enter_context(Cluster(kv=1)), range(3)))
        (server,) = {psutil.Process(supervisor_of(cluster).ppid()) for cluster in clusters}
        os.umask(0o022)
        with Cluster(kv=1) as later:
            assert supervisor_of(later).ppid() != server.pid
        for cluster in clusters:
            cluster.reset()
    wait_until(lambda: has_ended(server), TIMEOUT_S, "the end of the replaced server")


@pytest.mark.parametrize("victim", ["supervisor", "server"])
def test_close_leaves_nothing_after_a_kill(victim: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # Clusters of wider scopes must not share this server.
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    with closing(Cluster(kv=1).start()) as cluster:
        sockets = Path(Path(cluster.data_dir, CONTROL).read_text()).parent
        member, supervisor = psutil.Process(cluster.kv[1].pid), supervisor_of(cluster)
        (supervisor if victim == "supervisor" else psutil.Process(supervisor.ppid())).kill()
        wait_until(lambda: has_ended(member), TIMEOUT_S, "the member's end")
    assert not os.path.exists(cluster.data_dir)
    assert not sockets.exists()
    with Cluster(kv=1) as cluster:
        member = psutil.Process(cluster.kv[1].pid)
    assert has_ended(member)


def test_later_brokers_neither_import_nor_compile_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log = tmp_path / "log"
    (tmp_path / "sitecustomize.py").write_text(LOGS_WORK.format(path=str(log)))
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    counts = []
    for _ in range(3):
        log.write_text("")
        with Cluster(kafka=1):
            counts.append([name in log.read_text() for name in ("quorate.servers.kafka.", "<RegisterBrokerRecord")])
    # The server compiles the first broker's codecs when the second one is requested.
    assert (counts[0], counts[2]) == ([True, True], [False, False])


@contextmanager
def program(folder: str, mode: str) -> Iterator[tuple[subprocess.Popen[bytes], int]]:
    """Run PROGRAM, and yield it with its member's PID."""
    with subprocess.Popen(
        [sys.executable, "-c", PROGRAM, mode],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env={**os.environ, "TMPDIR": folder},
        start_new_session=True,
        preexec_fn=restore_signals,
    ) as process:
        try:
            assert process.stdout is not None
            yield process, int(process.stdout.readline())
        finally:
            process.kill()


def running_in_session(session: int) -> list[int]:
    found = []
    for pid in psutil.pids():
        with suppress(OSError, psutil.Error):
            if os.getsid(pid) == session and not has_ended(psutil.Process(pid)):
                found.append(pid)
    return found


@pytest.mark.parametrize("system", ["Linux", "macOS"])
def test_a_program_leaves_nothing_at_its_exit(
    system: str, folder: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if system == "macOS":
        shutil.copy(macos.__file__, tmp_path / "sitecustomize.py")
        monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    with program(folder, "exit") as (process, _):
        assert process.wait(TIMEOUT_S) == 0
        assert (running_in_session(process.pid), os.listdir(folder)) == ([], [])


@pytest.mark.parametrize("number", [pytest.param(signal.SIGINT, marks=pytest.mark.slow), signal.SIGKILL])
def test_a_signal_for_the_process_group_leaves_nothing(folder: str, number: signal.Signals) -> None:
    with program(folder, "wait") as (process, _):
        os.killpg(process.pid, number)
        wait_until(lambda: not running_in_session(process.pid), TIMEOUT_S, "the end of all processes")
        assert os.listdir(folder) == []


def test_closing_a_cluster_sends_no_signal_to_its_program() -> None:
    """A process group gets SIGHUP if it has a stopped process, and loses its last member with a parent outside it."""
    command = [sys.executable, "-c", PAUSES_A_WORKER]
    subprocess.run(command, start_new_session=True, preexec_fn=restore_signals, timeout=TIMEOUT_S, check=True)


def test_a_forked_child_neither_closes_nor_keeps_its_parents_cluster(folder: str) -> None:
    with program(folder, "fork") as (process, pid):
        member = psutil.Process(pid)
        ancestors = member.parents()[:2]
        process.kill()
        wait_until(lambda: all(map(has_ended, [member, *ancestors])), TIMEOUT_S, "the end of the cluster")
        assert os.listdir(folder) == []

"""``pytest --quorate-explore`` in real processes."""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest
from tests.support.processes import ROOT, restore_signals, wait_until

pytestmark = pytest.mark.slow

CLIENT = """
import os, threading, time
import pytest
from kazoo.client import KazooClient
from kazoo.exceptions import KazooException

@pytest.fixture
def client(zookeeper):
    client = KazooClient(zookeeper.hosts, timeout=40)
    client.start(60)
    client.create("/count", b"0")
    client.set("/count", b"0")
    yield client
    client.set("/count", client.retry(client.get, "/count")[0])
    client.stop()

def increment(client):
    client.set("/count", b"%d" % (int(client.get("/count")[0]) + 1))
"""


def start(folder: Path, tests: str, *options: str, **variables: str) -> subprocess.Popen[str]:
    (folder / "test_app.py").write_text(tests)
    (folder / "pytest.ini").write_text("[pytest]\nquorate_nodes = 1\n")
    return subprocess.Popen(
        [sys.executable, "-m", "pytest", "-p", "quorate.fixtures", "-ra", *options],
        cwd=folder,
        env={**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "COLUMNS": "200", **variables},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
        preexec_fn=restore_signals,
    )


def run(folder: Path, tests: str, *options: str, **variables: str) -> subprocess.CompletedProcess[str]:
    with start(folder, tests, *options, **variables) as process:
        stdout, stderr = process.communicate()
    return subprocess.CompletedProcess(process.args, process.returncode, stdout, stderr)


@pytest.mark.timeout(1200)
def test_ctrl_c_reports_the_faults_that_were_injected(tmp_path: Path) -> None:
    """Two runs are recordings, the third loses a response, and the fourth waits for Ctrl-C."""
    tests = """
def test_counter(client):
    os.mkdir(f"runs/{len(os.listdir('runs')) + 1}")
    if os.path.exists("runs/4"):
        threading.Event().wait()
    client.retry(increment, client)
    assert client.retry(client.get, "/count")[0] == b"1"
"""
    (runs := tmp_path / "runs").mkdir()
    with start(tmp_path, CLIENT + tests, "--quorate-explore", "--quorate-jobs=1", "--quorate-limit=1200") as search:
        try:
            wait_until(lambda: (runs / "4").exists() or search.poll() is not None, 1100, "the fourth run")
        finally:
            if search.returncode is None:
                os.killpg(search.pid, signal.SIGINT)
        output = "".join(search.communicate())
    assert search.returncode == pytest.ExitCode.INTERRUPTED, output
    assert "lost response at test: zookeeper setData /count\n    AssertionError: assert b'2' == b'1'" in output
    assert "the search was interrupted" in output
    assert " 1 skipped in " in output


@pytest.mark.soak
def test_an_assertion_that_fails_because_a_stalled_run_is_ended_is_no_finding(tmp_path: Path) -> None:
    tests = """
def test_counter(client):
    try:
        increment(client)
    except KazooException:
        try:
            threading.Event().wait()
        finally:
            assert False
"""
    done = run(tmp_path, CLIENT + tests, "--quorate-explore", "--quorate-limit=15", "--quorate-jobs=5")
    assert done.returncode == 3, done.stdout + done.stderr
    assert "It was still running after 15 s" in done.stdout


@pytest.mark.soak
def test_a_bug_is_found_in_the_call_with_fresh_state(tmp_path: Path) -> None:
    tests = """
CALLS = []

@pytest.mark.parametrize("_", ["a b::c[d]"])
def test_counter(client, session_zookeeper, _):
    # Replay
    CALLS.append(1)
    client.retry(increment, client)
    assert client.retry(client.get, "/count")[0] == b"%d" % len(CALLS)

def test_without_a_fixture():
    assert False
"""
    tests = CLIENT.replace("zookeeper", "session_zookeeper") + tests
    done = run(tmp_path, tests, "--quorate-explore", "--quorate-jobs=1", "--junitxml=junit.xml")
    assert done.returncode == 1, done.stdout + done.stderr
    assert "1 failed, 1 deselected" in done.stdout
    (failure,) = ElementTree.parse(tmp_path / "junit.xml").iterfind(".//failure")
    assert "AssertionError: assert b'2' == b'1'" in str(failure.text)
    # The rule has no `skip`, although the fixture has sent the same request.
    (rule,) = re.findall(r"Replay +(.*)", str(failure.text))
    assert rule == 'session_zookeeper.faults.drop_response("setData", path="/count", application=True)'
    assert "AssertionError: assert b'2' == b'1'" in run(tmp_path, tests.replace("# Replay", rule)).stdout


@pytest.mark.soak
@pytest.mark.parametrize("workers", [[], ["-p", "xdist.plugin", "-n2"]], ids=["alone", "xdist"])
def test_only_a_wrong_outcome_exits_with_1(tmp_path: Path, workers: list[str]) -> None:
    tests = """
@pytest.mark.parametrize("reaction", [lambda: os._exit(9), lambda: time.sleep(600)], ids=["crash", "hang"])
def test_safe(client, reaction):
    threading.Thread(target=time.sleep, args=[600]).start()
    try:
        increment(client)
    except KazooException:
        reaction()

def test_session(session_kv):
    from quorate.kv.client.sync import Client
    with Client(session_kv.hosts) as client:
        client.put("a", b"b")

def test_broken(zookeeper):
    assert 1 == 2

def test_silent(zookeeper):
    pass

@pytest.mark.skip("not today")
def test_skipped(zookeeper):
    pass

@pytest.mark.xfail
def test_xfail(zookeeper):
    assert False

def test_own_fault(client, zookeeper):
    with zookeeper.faults.delay("setData", 1):
        increment(client)

def test_two_clusters(zookeeper, session_zookeeper):
    pass

class TestOverridden:
    @pytest.fixture
    def kafka(self):
        pass

    def test_other_fixture(self, kafka):
        assert False
"""
    done = run(tmp_path, CLIENT + tests, "--quorate-explore", "--quorate-limit=15", "--quorate-jobs=4", *workers)
    assert done.returncode == 3, done.stdout + done.stderr
    for text in (
        "1 passed, 4 skipped",
        "4 errors",
        "It exited with 9",
        "It was still running after 15 s",
        "fails without any fault",
        "sends no request",
        "not today",
        "expected to fail",
        "injects a fault itself",
        "both zookeeper and session_zookeeper start zookeeper",
    ):
        assert text in done.stdout, done.stdout


@pytest.mark.soak
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("fixed", [False, True], ids=["bug", "twin"])
@pytest.mark.parametrize("program", sorted(ROOT.glob("examples/explore/*.py")), ids=lambda path: path.stem)
def test_only_the_bug_of_an_example_is_found(tmp_path: Path, program: Path, fixed: bool) -> None:
    done = run(tmp_path, program.read_text(), "--quorate-explore", FIXED=str(int(fixed)))
    sys.stdout.write(done.stdout)
    assert done.returncode == (0 if fixed else 1), done.stderr

"""No server outlives a test run, however the run ends."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT, wait_until

pytestmark = pytest.mark.slow

LEAKING_TEST = """
import os, subprocess, time
from pathlib import Path
from tests.support import watchdog

def test_leak():
    server = subprocess.Popen(["/bin/sleep", "1000"], env={}, start_new_session=True)
    Path("pid.tmp").write_text(str(server.pid))
    os.rename("pid.tmp", "pid")
    watchdog.EXIT_TIMEOUT = 0
    # If a signal arrives just before a sleep, Python handles it only afterwards.
    for _ in range(int(os.environ["SECONDS"])):
        time.sleep(1)
"""


def start_run(folder: Path, seconds: int) -> tuple[subprocess.Popen[str], int]:
    """Start pytest on a test that leaks a server. Return the run and the server's process id."""
    (folder / "test_leak.py").write_text(LEAKING_TEST)
    run = subprocess.Popen(
        [sys.executable, "-m", "pytest", "-p", "tests.support.watchdog"],
        cwd=folder,
        env={"PYTHONPATH": str(ROOT), "SECONDS": str(seconds), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        stdout=subprocess.PIPE,
        text=True,
        process_group=0,
    )
    wait_until((folder / "pid").exists, TIMEOUT_S, "the test starts its server")
    return run, int((folder / "pid").read_text())


def has_exited(pid: int) -> bool:
    try:
        return not Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return True


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL], ids=lambda number: number.name)
def test_an_interrupted_run_leaves_no_server(tmp_path: Path, number: signal.Signals) -> None:
    run, server = start_run(tmp_path, 1000)
    assert not has_exited(server)
    os.killpg(run.pid, number)
    run.communicate(timeout=TIMEOUT_S)
    wait_until(lambda: has_exited(server), TIMEOUT_S, "the server is killed")


def test_a_complete_run_that_leaks_a_server_fails(tmp_path: Path) -> None:
    run, server = start_run(tmp_path, 0)
    output, _ = run.communicate(timeout=TIMEOUT_S)
    assert f"left behind: process {server}: /bin/sleep 1000" in output
    assert run.returncode == pytest.ExitCode.TESTS_FAILED
    assert has_exited(server)

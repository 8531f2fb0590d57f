"""Ctrl-C stops every long-running command, at any moment."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest
from tests.support.kv_cluster import format_store
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports, wait_until

from quorate.cli.interrupts import INTERRUPTED

pytestmark = pytest.mark.slow

MOMENTS = {
    "watch": [("cb", 1), ("cb", 30), ("_watch", 1)],
    "up": [("cb", 1), ("cb", 30), ("preload", 2), ("_set_role", 4)],
    "serve": [("cb", 1), ("cb", 30), ("new_event_loop", 1), ("recover", 1), ("call_at", 1)],
    "zookeeper": [("cb", 1), ("cb", 30), ("new_event_loop", 1), ("call_at", 1)],
}
"""For each command, pairs of a function and the number of the call to interrupt."""


def words(command: str, folder: Path) -> list[str]:
    ports = free_ports(3)
    if command == "watch":
        return ["kv", "watch", "--address", f"127.0.0.1:{ports[0]}", "--timeout", "1000"]
    if command == "up":
        return ["up", "--data-dir", str(folder / "data"), "--services", "zookeeper", "--nodes", "3"]
    if command == "zookeeper":
        (folder / "zoo.cfg").write_text(f"dataDir={folder}\nclientPort={ports[0]}\nadmin.enableServer=false\n")
        return ["zookeeper", str(folder / "zoo.cfg")]
    addresses = "\n".join(
        f'{name} = "127.0.0.1:{port}"' for name, port in zip(("peer", "client", "http"), ports, strict=True)
    )
    (folder / "node.toml").write_text(f'[node]\nid = 1\ndata_dir = "data"\n[[kv.members]]\nid = 1\n{addresses}\n')
    format_store(folder / "node.toml")
    return ["serve", str(folder / "node.toml")]


@pytest.mark.parametrize("command", MOMENTS)
def test_sigint_stops_command_at_any_point(command: str, tmp_path: Path) -> None:
    runner = str(Path(__file__).with_name("interrupted.py"))
    running: dict[str, subprocess.Popen[bytes]] = {}
    try:
        for function, times in MOMENTS[command]:
            moment = f"{function} {times}"
            folder = tmp_path / moment.replace(" ", "-")
            folder.mkdir()
            running[moment] = subprocess.Popen(
                [sys.executable, "-P", runner, function, str(times), *words(command, folder)],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
            )
        for moment, process in running.items():
            _, err = process.communicate(timeout=TIMEOUT_S)
            assert process.returncode in (0, INTERRUPTED), (moment, err)
            assert b"KeyboardInterrupt" not in err, (moment, err)
    finally:
        for process in running.values():
            if process.poll() is None:
                process.kill()
                process.communicate()


def test_sigint_stops_command_blocked_on_input(tmp_path: Path) -> None:
    pipe = tmp_path / "history"
    os.mkfifo(pipe)
    command = [sys.executable, "-m", "lab", "check", str(pipe), "--model", "register"]
    # Opening the FIFO blocks until the program has opened the other end.
    with subprocess.Popen(command) as process, pipe.open("wb"):
        # If a signal arrives just before a read, Python handles it only afterwards.
        wait_until(lambda: psutil.Process(process.pid).status() == psutil.STATUS_SLEEPING, TIMEOUT_S, "the read")
        process.send_signal(signal.SIGINT)
        assert process.wait(TIMEOUT_S) == INTERRUPTED


def test_ignored_sigint_stays_ignored() -> None:
    """A script that starts the program with ``&`` makes it ignore SIGINT."""
    command = [sys.executable, "-m", "lab", "simulate", "tests.servers.mutation.bugs.zab:acknowledge-before-durable"]
    command += ["--seeds", "1..1000000", "--workers", "1", "--stop-after", "2"]
    ignoring = ["sh", "-c", 'trap "" INT; exec "$@"', "sh", *command]
    with subprocess.Popen(ignoring, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stdout.readline().startswith(b"seed ")
        process.send_signal(signal.SIGINT)
        assert process.wait(TIMEOUT_S) == 1

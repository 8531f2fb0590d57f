"""Notifications to systemd or ``quorate up``: sd_notify(3) and sd_watchdog_enabled(3)."""

import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT, free_ports

pytestmark = pytest.mark.slow


@pytest.fixture
def manager(tmp_path: Path) -> Iterator[tuple[socket.socket, str]]:
    """A socket like systemd's, and its address in the form of NOTIFY_SOCKET."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.settimeout(TIMEOUT_S)
        # systemd uses abstract names in containers. An empty name lets the kernel choose one.
        listener.bind("")
        yield listener, listener.getsockname().decode().replace("\0", "@")


@pytest.mark.skipif(sys.platform != "linux", reason="abstract sockets are Linux's")
def test_member_sends_ready_watchdog_and_stopping(manager: tuple[socket.socket, str], tmp_path: Path) -> None:
    listener, address = manager
    (port,) = free_ports(1)
    (tmp_path / "zoo.cfg").write_text(f"dataDir={tmp_path}\nclientPort={port}\nadmin.enableServer=false\n")
    member = subprocess.Popen(
        [sys.executable, "-m", "quorate", "zookeeper", str(tmp_path / "zoo.cfg")],
        env={**os.environ, "PYTHONPATH": str(ROOT / "src"), "NOTIFY_SOCKET": address, "WATCHDOG_USEC": "20000"},
        stderr=subprocess.DEVNULL,
    )
    try:
        messages: list[str] = []
        while "READY=1\nSTATUS=standalone" not in messages:
            messages.append(listener.recv(1000).decode())
        # A full queue drops reports, so each keep-alive repeats the role.
        while sum("WATCHDOG=1" in each for each in messages[messages.index("READY=1\nSTATUS=standalone") :]) < 5:
            messages.append(listener.recv(1000).decode())
        assert messages[-1] == "WATCHDOG=1\nSTATUS=standalone"
        with socket.create_connection(("127.0.0.1", port)) as client:
            client.sendall(b"srvr")
            assert b"Mode: standalone" in client.recv(1000)
        member.terminate()
        while messages[-1] != "STOPPING=1":
            messages.append(listener.recv(1000).decode())
        assert member.wait(TIMEOUT_S) == 0
    finally:
        member.kill()
        member.wait()

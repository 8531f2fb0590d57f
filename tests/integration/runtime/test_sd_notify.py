"""What a process tells systemd, or ``quorate up``: sd_notify(3) and sd_watchdog_enabled(3)."""

import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.support.processes import ROOT, free_ports

PATIENCE = 30.0


@pytest.fixture
def manager(tmp_path: Path) -> Iterator[tuple[socket.socket, str]]:
    """A listener such as systemd's, and what NOTIFY_SOCKET says of it."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.settimeout(PATIENCE)
        # systemd gives such names in containers; "" lets the kernel choose one
        listener.bind("")
        yield listener, listener.getsockname().decode().replace("\0", "@")


@pytest.mark.skipif(sys.platform != "linux", reason="abstract sockets are Linux's")
def test_a_member_tells_systemd_that_it_serves_and_that_it_lives(
    manager: tuple[socket.socket, str], tmp_path: Path
) -> None:
    listener, address = manager
    (port,) = free_ports(1)
    (tmp_path / "zoo.cfg").write_text(f"dataDir={tmp_path}\nclientPort={port}\nadmin.enableServer=false\n")
    member = subprocess.Popen(
        [sys.executable, "-m", "quorate", "zookeeper", str(tmp_path / "zoo.cfg")],
        env={**os.environ, "PYTHONPATH": str(ROOT / "src"), "NOTIFY_SOCKET": address, "WATCHDOG_USEC": "20000"},
        stderr=subprocess.DEVNULL,
    )
    try:
        heard: list[str] = []
        while heard.count("WATCHDOG=1") < 5 or "READY=1\nSTATUS=standalone" not in heard:
            heard.append(listener.recv(1000).decode())
        with socket.create_connection(("127.0.0.1", port)) as client:
            client.sendall(b"srvr")
            assert b"Mode: standalone" in client.recv(1000)
        member.terminate()
        while heard[-1] != "STOPPING=1":
            heard.append(listener.recv(1000).decode())
        assert member.wait(PATIENCE) == 0
    finally:
        member.kill()
        member.wait()

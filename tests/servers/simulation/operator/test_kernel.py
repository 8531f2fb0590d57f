"""The virtual operating system, on which the random operator runs."""

import socket
import time
from pathlib import Path

import pytest

from lab.simulation.system.kernel import Kernel
from quorate.node.zookeeper.process import MemberProcess

pytestmark = pytest.mark.slow


def _server(folder: Path, port: int = 2181) -> list[str]:
    file = folder / f"{port}.cfg"
    file.write_text(f"tickTime=2000\ndataDir={folder}/data\nclientPort={port}\nadmin.enableServer=false\n")
    return ["zookeeper", str(file)]


def test_a_killed_process_releases_its_port_and_its_directory(tmp_path: Path) -> None:
    status = ["status", "--wait", "5", "127.0.0.1:2181"]
    with Kernel() as kernel:
        first = kernel.spawn(_server(tmp_path), tmp_path / "log")
        assert kernel.run(status).returncode == 0
        assert "is in use" in kernel.run(_server(tmp_path, 2182), 5).stderr
        first.kill()
        assert kernel.run(status).returncode == 1
        second = kernel.spawn(_server(tmp_path), tmp_path / "log")
        assert kernel.run(status).returncode == 0
        second.terminate()
        assert (first.poll(), second.wait(5)) == (-9, 0)
    assert (tmp_path / "log").read_text().count("SIGTERM: stopping") == 1
    assert not kernel.failures


def test_an_unexpected_exception_is_recorded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(MemberProcess, "_secure")
    with Kernel() as kernel:
        assert kernel.run(_server(tmp_path), 5).returncode == 1
    assert "AttributeError" in kernel.failures[0]


def test_a_slow_link_takes_virtual_time() -> None:
    real = socket.socket
    with Kernel() as kernel, socket.create_server(("127.0.0.1", 7000)) as server:
        began = time.monotonic()
        with socket.create_connection(("127.0.0.1", kernel.network.slow_link(7000, 10))) as client:
            client.sendall(bytes(10_000))
        assert server.accept()[0].makefile("rb").read() == bytes(10_000)
        assert round(time.monotonic() - began) == 1000
    assert socket.socket is real

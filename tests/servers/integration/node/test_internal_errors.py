"""Bugs in real servers: the request gets an error, and the node shows it in status, on the page and in its metrics."""

import os
import re
import shutil
import socket
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis
from tests.support import planted
from tests.support.console import console_of
from tests.support.kafka_wire import Wire
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.up import Up
from tests.support.zookeeper_wire import RawClient, create_body, path_watch_body

from quorate.cluster.data_dir import recorded_ports
from quorate.servers.kv.protocol import commands, wire

CREATE, GET_DATA = 1, 4
HOST = "127.0.0.1"

pytestmark = [pytest.mark.slow, pytest.mark.patches]


class Platform:
    def __init__(self, folder: Path, console: str) -> None:
        self.folder = str(folder)
        self.console = console

    def page(self) -> str:
        with urllib.request.urlopen(self.console, timeout=TIMEOUT_S) as response:
            return str(response.read().decode())

    def port(self, service: str, name: str = "client") -> int:
        return recorded_ports(self.folder)[service][0][name]

    def get(self, service: str, port: str, path: str) -> str:
        with urllib.request.urlopen(f"http://{HOST}:{self.port(service, port)}{path}", timeout=TIMEOUT_S) as response:
            return str(response.read().decode())

    def shows(self, service: str, errors: int, metrics_port: str = "") -> None:
        port = self.port(service, "http" if service == "consul" else "client")
        address, role = f"{HOST}:{port}", f"(failing: {errors} recent internal errors)"
        command = [sys.executable, "-m", "quorate", "status", "--timeout", "60", "--data-dir", self.folder]
        status = subprocess.run(command, capture_output=True, text=True)
        assert status.returncode == 1
        assert re.search(rf"^{address} +\w+ {re.escape(role)}", status.stdout, re.MULTILINE), status

        def on_page() -> bool:
            row = rf'>{address}</span></td>\s*<td><span class="badge bad">\w+ {re.escape(role)}<'
            return re.search(row, self.page()) is not None

        wait_until(on_page, TIMEOUT_S, "the page shows the errors")
        if metrics_port:
            metrics = self.get(service, metrics_port, "/metrics")
            assert re.search(rf"^quorate_internal_errors_total {errors}(\.0)?$", metrics, re.MULTILINE)


@pytest.fixture(scope="module")
def platform(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Platform]:
    folder = tmp_path_factory.mktemp("planted")
    shutil.copy(planted.__file__, folder / "sitecustomize.py")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", str(folder), prepend=os.pathsep)
        up = Up("--data-dir", str(folder / "data"), "--nodes", "1", "--console-port", "0", lines=7)
    try:
        up.services()
        yield Platform(folder / "data", console_of(up))
    finally:
        up.end()


def test_kafka(platform: Platform) -> None:
    with Wire(HOST, platform.port("kafka")) as broker:
        for name, code in (("bug", -1), ("lost", 7), ("bug", -1), ("other", 3)):
            topics = [{"name": name, "partitions": [{"partition_index": 0, "timestamp": -1}]}]
            (topic,) = broker.request("ListOffsets", 7, replica_id=-1, topics=topics)["topics"]
            assert (topic["name"], topic["partitions"][0]["error_code"]) == (name, code)
    platform.shows("kafka", 3, "metrics")


def test_zookeeper(platform: Platform) -> None:
    """The last failing read waits behind a write, and runs while that write is applied."""
    with RawClient(HOST, platform.port("zookeeper"), timeout=TIMEOUT_S) as client:
        for _ in range(2):
            assert client.call(GET_DATA, path_watch_body("/bug"))[-1].err == -5
        client.send(CREATE, create_body("/a", b""))
        assert [frame.err for frame in client.call(GET_DATA, path_watch_body("/bug"))] == [0, -5]
        assert client.call(GET_DATA, path_watch_body("/a"))[-1].err == 0
    platform.shows("zookeeper", 3, "admin")


def test_sentinel(platform: Platform) -> None:
    with redis.Redis(HOST, platform.port("sentinel"), socket_timeout=60) as sentinel:
        for name in ("bug", "lost", "bug"):
            with pytest.raises(redis.ResponseError, match="internal error"):
                sentinel.sentinel_master(name)
        assert sentinel.ping()
    platform.shows("sentinel", 3)


def test_consul(platform: Platform) -> None:
    for name in ("bug", "lost", "bug"):
        with pytest.raises(urllib.error.HTTPError, match="500") as failed:
            platform.get("consul", "http", f"/v1/kv/{name}")
        failed.value.close()
    platform.shows("consul", 3)


def test_store(platform: Platform) -> None:
    with socket.create_connection((HOST, platform.port("kv")), TIMEOUT_S) as store, store.makefile("rb") as stream:
        head = wire.GET_HEAD.pack(0, 0)
        put = commands.pack_command(
            commands.COMMIT, commands.commit_body([], [commands.Write(commands.PUT, b"bug", b"")])
        )
        for op, body, expected in (
            (wire.GET, head + b"bug", wire.REFUSED),
            (wire.GET, head + b"bug", wire.REFUSED),
            (wire.WRITE, wire.U32.pack(0) + put, wire.UNKNOWN),
            (wire.GET, head + b"other", wire.DONE),
        ):
            store.sendall(wire.request(1, op, body))
            size, _, status = wire.HEAD.unpack(stream.read(wire.HEAD.size))
            stream.read(size - 5)
            assert status == expected
    platform.shows("kv", 3, "http")

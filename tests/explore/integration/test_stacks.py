"""A statement gets the line that has sent it, or no line. The server is a socket that never responds."""

import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from quorate.explore.application.idle import process_tree
from quorate.explore.application.locator import Locator
from quorate.explore.stacks.frames import CallSite
from quorate.explore.stacks.processes import remove_attach_socket, with_hook
from quorate.explore.stacks.project import SourceFiles
from quorate.explore.verdict.causes import Operation
from quorate.explore.workload import Point
from quorate.faults.request import Request

pytestmark = pytest.mark.slow

START = """import asyncio, os, sys, threading, redis, redis.asyncio
URL = f"redis://127.0.0.1:{sys.argv[1]}?socket_timeout=600"
def get():
    redis.from_url(URL).get("a")
async def get_later():
    await redis.asyncio.from_url(URL).get("a")
"""
SLOW_TO_WAIT = """import http.client, sys, time
sys.setswitchinterval(0.0001)
connection = http.client.HTTPConnection("127.0.0.1", sys.argv[1])
connection.request("GET", "/")
sent_at = time.thread_time()
while time.thread_time() < sent_at + 0.01:
    pass
connection.getresponse()
"""
JAVA = {
    "shop/Shop.java": """package shop;
public class Shop {
    public static void main(String[] arguments) throws Exception {
        redis.clients.Client.get(Integer.parseInt(arguments[0]));
    }
}""",
    ".library/Client.java": """package redis.clients;
public class Client {
    public static void get(int port) throws Exception {
        var socket = new java.net.Socket("127.0.0.1", port);
        socket.getOutputStream().write(1);
        socket.getInputStream().read();
    }
}""",
}


@contextmanager
def blocked(
    project: Path, command: list[str], connections: int = 1, service: str = "redis"
) -> Iterator[CallSite | None]:
    """Start a program, wait for its first requests, and yield the call site of one of them."""
    sockets = Path("/tmp", f"quorate-stacks-{os.getpid()}")  # The path of a Unix socket must be short.
    sockets.mkdir()
    environment = with_hook({**os.environ, "PYTHONPATH": str(project / "path")}, sockets)
    with socket.create_server(("127.0.0.1", 0)) as server:
        process = subprocess.Popen([*command, str(server.getsockname()[1])], cwd=project, env=environment)
        clients = [server.accept()[0] for _ in range(connections)]
        try:
            assert all(client.recv(1) for client in clients)
            locator = Locator(lambda: process_tree(process.pid), sockets, SourceFiles(project))
            yield locator.locate(Operation(Point("web", service, "GET", "a"), Request("GET", {})))
        finally:
            for pid in reversed(process_tree(process.pid)):
                os.kill(pid, 9)
                remove_attach_socket(pid)
            process.wait()
            for client in clients:
                client.close()
            shutil.rmtree(sockets)


@pytest.mark.parametrize(
    ("main", "lines"),
    [
        ("get()", [4, 7]),
        ("threading.Thread(target=get).start()", [4]),
        ("asyncio.run(get_later())", [6]),
        ("os.wait() if os.fork() else get()", [4, 7]),
        ("import agent; get()", [4, 7]),
        ("threading.Thread(target=get).start(); sum(0 for _ in iter(int, 1))", [4]),
    ],
    ids=["main thread", "other thread", "asyncio", "fork", "another sitecustomize", "never idle"],
)
def test_python(tmp_path: Path, main: str, lines: list[int]) -> None:
    (tmp_path / "path").mkdir()
    (tmp_path / "path/sitecustomize.py").write_text("import sys; sys.modules['agent'] = sys")
    (tmp_path / "app.py").write_text(START + main)
    with blocked(tmp_path, [sys.executable, "app.py"]) as site:
        assert site is not None
        assert [(frame.path, frame.line) for frame in site.frames][: len(lines)] == [("app.py", n) for n in lines]


def test_the_code_that_starts_an_event_loop_is_not_the_caller_of_its_tasks(tmp_path: Path) -> None:
    """A driver may send from a task of its own. While that task runs, its thread must not count as a second sender."""
    (tmp_path / "app.py").write_text(START + "async def task(): get()\nasyncio.run(task())")
    with blocked(tmp_path, [sys.executable, "app.py"]) as site:
        assert site is not None
        assert [frame.line for frame in site.frames] == [4, 7]


def test_a_sender_that_is_still_running_gets_the_line_at_which_it_waits(tmp_path: Path) -> None:
    """On a loaded machine, a request can arrive while its sender is between two calls of the driver."""
    (tmp_path / "app.py").write_text(SLOW_TO_WAIT)
    with blocked(tmp_path, [sys.executable, "app.py"], service="http") as site:
        assert site is not None
        assert [frame.code for frame in site.frames] == ["connection.getresponse()"]


def test_two_possible_senders_give_no_line(tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(START + "threading.Thread(target=get).start(); asyncio.run(get_later())")
    with blocked(tmp_path, [sys.executable, "app.py"], connections=2) as site:
        assert site is None


@pytest.mark.compat
def test_the_jvm(tmp_path: Path) -> None:
    if not shutil.which("javac"):
        pytest.skip("needs a JDK")
    for name, code in JAVA.items():
        (tmp_path / name).parent.mkdir()
        (tmp_path / name).write_text(code)
    subprocess.run(["javac", "-d", "target", *JAVA], cwd=tmp_path, check=True)
    with blocked(tmp_path, ["java", "-cp", "target", "shop.Shop"]) as site:
        assert site is not None
        assert [frame[:3] for frame in site.frames] == [("shop/Shop.java", 4, "Shop.main")]

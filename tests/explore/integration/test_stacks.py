"""A statement gets the line that has sent it, or no line. The server never responds."""

import os
import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import psycopg
import pytest
from tests.support.databases import Postgres, why_no_postgres
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate.explore.application.events import Operation
from quorate.explore.application.idle import process_tree
from quorate.explore.application.locator import Locator
from quorate.explore.application.workload import Point
from quorate.explore.stacks.frames import CallSite
from quorate.explore.stacks.processes import remove_attach_socket, with_hook
from quorate.explore.stacks.project import SourceFiles
from quorate.explore.stacks.sockets import Ports
from quorate.faults.request import Request

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patient_locator")]

START = """import asyncio, os, sys, threading, redis, redis.asyncio
URL = f"redis://127.0.0.1:{sys.argv[1]}?socket_timeout=600"
def get(name="shop"):
    redis.from_url(URL, password=name).get("a")
async def get_later(name="shop"):
    await redis.asyncio.from_url(URL, password=name).get("a")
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
TWO_TASKS = """import asyncio, sys, {library}
PORT = sys.argv[-1]
async def sender():
    await call("shop")
async def other():
    await call("other")
async def main():
    await asyncio.gather(sender(), other())
async def call(name):
    {call}
asyncio.run(main())
"""
POSTGRES_CALLS = {
    "psycopg": "await (await psycopg.AsyncConnection.connect('postgresql://{address}')).execute({sql})",
    "asyncpg": "await (await asyncpg.connect('postgresql://{address}')).fetch({sql})",
    "asyncpg.cursor": "connection = await asyncpg.connect('postgresql://{address}');"
    " await connection.transaction().start(); await (await connection.cursor({sql})).fetchrow()",
    "sqlalchemy.ext.asyncio": "engine = sqlalchemy.ext.asyncio.create_async_engine('postgresql+asyncpg://{address}');"
    " await (await engine.connect()).exec_driver_sql({sql})",
}
JAVA = {
    "shop/Shop.java": """package shop;
public class Shop {
    public static void main(String[] arguments) throws Exception {
        int port = Integer.parseInt(arguments[0]);
        new Thread(() -> redis.clients.Client.get(port, "other", 0)).start();
        redis.clients.Client.get(port, "shop", Integer.getInteger("timeout"));
    }
}""",
    ".library/Client.java": """package redis.clients;
public class Client {
    public static void get(int port, String name, int timeout) {
        try (var socket = new java.net.Socket("127.0.0.1", port)) {
            socket.setSoTimeout(timeout);
            socket.getOutputStream().write(name.getBytes());
            socket.getInputStream().read();
        } catch (java.io.IOException error) {
            throw new java.io.UncheckedIOException(error);
        }
    }
}""",
}


@contextmanager
def running(project: Path, command: list[str]) -> Iterator[Locator]:
    sockets = Path("/tmp", f"quorate-stacks-{os.getpid()}")  # The path of a Unix socket must be short.
    sockets.mkdir()
    environment = with_hook({**os.environ, "PYTHONPATH": str(project / "path")}, sockets)
    process = subprocess.Popen(command, cwd=project, env=environment)
    try:
        yield Locator(lambda: process_tree(process.pid), sockets, SourceFiles(project))
    finally:
        for pid in reversed(process_tree(process.pid)):
            os.kill(pid, 9)
            remove_attach_socket(pid)
        process.wait()
        shutil.rmtree(sockets)


def statement_of(service: str, operation: str = "GET") -> Operation:
    return Operation(Point("web", service, operation, "a"), Request(operation, {}))


@contextmanager
def blocked(
    project: Path, command: list[str], connections: int = 1, service: str = "redis", operation: str = "GET"
) -> Iterator[CallSite | None]:
    """Start a program, wait for its first requests, and yield the call site of the one without the word "other"."""
    with socket.create_server(("127.0.0.1", 0)) as server, ExitStack() as stack:
        port = server.getsockname()[1]
        locator = stack.enter_context(running(project, [*command, str(port)]))
        clients = [stack.enter_context(server.accept()[0]) for _ in range(connections)]
        [sender] = [client for client in clients if b"other" not in client.recv(1024)]
        yield locator.locate(statement_of(service, operation), Ports(sender.getpeername()[1], port))


@pytest.mark.parametrize(
    ("main", "lines"),
    [
        ("get()", [4, 7]),
        ("threading.Thread(target=get).start()", [4]),
        ("asyncio.run(get_later())", [6]),
        ("os.wait() if os.fork() else get()", [4, 7]),
        ("import agent; get()", [4, 7]),
        ("threading.Thread(target=get).start(); sum(0 for _ in iter(int, 1))", [4]),
        ("exec(compile('get()', 'a\\n\\nb', 'exec'))", [4, 7]),
    ],
    ids=["main thread", "other thread", "asyncio", "fork", "another sitecustomize", "never idle", "generated code"],
)
def test_python(tmp_path: Path, main: str, lines: list[int]) -> None:
    (tmp_path / "path").mkdir()
    (tmp_path / "path/sitecustomize.py").write_text("import sys; sys.modules['agent'] = sys")
    (tmp_path / "app.py").write_text(START + main)
    with blocked(tmp_path, [sys.executable, "app.py"]) as site:
        assert site is not None
        assert [(frame.path, frame.line) for frame in site.frames][: len(lines)] == [("app.py", n) for n in lines]


def test_a_statement_of_a_package_gets_the_line_that_calls_the_driver(tmp_path: Path) -> None:
    (tmp_path / "site-packages").mkdir()
    (tmp_path / "site-packages/jobs.py").write_text(START + "get()")
    with blocked(tmp_path, [sys.executable, "site-packages/jobs.py"]) as site:
        assert site is not None
        assert site.is_of_library
        assert [frame[:3] for frame in site.package_frames] == [("jobs.py", 4, "get"), ("jobs.py", 7, "<module>")]


def test_the_code_that_starts_an_event_loop_is_not_the_caller_of_its_tasks(tmp_path: Path) -> None:
    """A driver may send from a task of its own. While that task runs, its thread must not count as a second sender."""
    (tmp_path / "app.py").write_text(START + "async def task(): get()\nasyncio.run(task())")
    with blocked(tmp_path, [sys.executable, "app.py"]) as site:
        assert site is not None
        assert [frame.line for frame in site.frames] == [4, 7]


def test_the_hook_reserves_no_descriptor(tmp_path: Path) -> None:
    """A blocked accept(2) holds the lowest free number. A daemon's dup2(2) onto that would fail with EBUSY."""
    program = """import os, pathlib, time
[hook] = set(os.listdir("/proc/self/task")) - {str(os.getpid())}
syscall = pathlib.Path(f"/proc/self/task/{hook}/syscall")
def is_blocked_on_its_own():
    before = syscall.read_text()
    time.sleep(0.001)  # A thread that only waits for the GIL gets it now.
    return before == syscall.read_text() != "running\\n"
while not is_blocked_on_its_own():
    pass
for number in range(4, 10):
    os.dup2(1, number)
"""
    (tmp_path / "app.py").write_text(program)
    with tempfile.TemporaryDirectory(dir="/tmp") as sockets:
        subprocess.run([sys.executable, "app.py"], cwd=tmp_path, env=with_hook(os.environ, Path(sockets)), check=True)


def test_a_statement_in_an_asynchronous_context_manager_gets_its_line(tmp_path: Path) -> None:
    """A dependency of FastAPI commits in this way."""
    main = """import contextlib
@contextlib.asynccontextmanager
async def session():
    yield
    await get_later()
async def main():
    async with session(): pass
asyncio.run(main())
"""
    (tmp_path / "app.py").write_text(START + main)
    with blocked(tmp_path, [sys.executable, "app.py"]) as site:
        assert site is not None
        assert [frame.function for frame in site.frames] == ["get_later", "session", "main"]


def test_a_sender_that_is_still_running_gets_the_line_at_which_it_waits(tmp_path: Path) -> None:
    """On a loaded machine, a request can arrive while its sender is between two calls of the driver."""
    (tmp_path / "app.py").write_text(SLOW_TO_WAIT)
    with blocked(tmp_path, [sys.executable, "app.py"], service="http") as site:
        assert site is not None
        assert [frame.code for frame in site.frames] == ["connection.getresponse()"]


@pytest.mark.parametrize(
    ("main", "lines"),
    [
        ("threading.Thread(target=get, args=['other']).start(); get()", [4, 7]),
        ("threading.Thread(target=get).start(); get('other')", [4]),
        ("threading.Thread(target=get).start(); asyncio.run(get_later('other'))", [4]),
        ("threading.Thread(target=get, args=['other']).start(); asyncio.run(get_later())", [6]),
        ("os.fork() and os.wait(); threading.Thread(target=get, args=['other']).start(); get()", [4, 7]),
        ("URL = URL.partition('?')[0]; threading.Thread(target=get).start(); get('other')", [4]),
    ],
    ids=["main thread", "other thread", "beside a task", "a task beside a thread", "fork", "no timeout"],
)
def test_a_second_thread_in_the_driver_does_not_hide_the_sender(tmp_path: Path, main: str, lines: list[int]) -> None:
    """A poller, such as the outbox's relay, can send its query at the same moment as a handler."""
    (tmp_path / "app.py").write_text(START + main)
    with blocked(tmp_path, [sys.executable, "app.py"], connections=2) as site:
        assert site is not None
        assert [frame.line for frame in site.frames] == lines


@pytest.mark.parametrize(
    ("library", "call"),
    [
        ("redis.asyncio", "await redis.asyncio.Redis(port=PORT, password=name, socket_timeout=600).get('a')"),
        ("httpx", "await httpx.AsyncClient(timeout=None, trust_env=False).get(f'http://127.0.0.1:{PORT}/{name}')"),
        pytest.param(
            "aiohttp", "await aiohttp.ClientSession().get(f'http://127.0.0.1:{PORT}/{name}')", marks=pytest.mark.compat
        ),
    ],
    ids=["redis", "httpx", "aiohttp"],
)
def test_a_second_task_in_the_driver_does_not_hide_the_sender(tmp_path: Path, library: str, call: str) -> None:
    (tmp_path / "app.py").write_text(TWO_TASKS.format(library=library, call=call))
    service = "redis" if "redis" in library else "http"
    with blocked(tmp_path, [sys.executable, "app.py"], connections=2, service=service) as site:
        assert site is not None
        assert [frame.function for frame in site.frames] == ["call", "sender"]


@pytest.mark.skipif(bool(why_no_postgres()), reason="needs PostgreSQL")
def test_two_tasks_in_a_driver_of_postgres_get_their_own_lines(tmp_path: Path) -> None:
    with Postgres(tmp_path / "postgres") as server, psycopg.connect(server.conninfo, autocommit=True) as observer:

        def client_ports(library: str) -> dict[str, int]:
            query = "select split_part(query, ' ', 5), client_port from pg_stat_activity where query like %s"
            query += " and wait_event = 'PgSleep'"
            return dict(observer.execute(query, [f"select pg_sleep(600) -- {library} %"]).fetchall())

        for library, template in POSTGRES_CALLS.items():
            sql = f"'select pg_sleep(600) -- {library} ' + name"
            call = template.format(address=f"postgres@127.0.0.1:{server.port}/postgres", sql=sql)
            (tmp_path / "app.py").write_text(TWO_TASKS.format(library=library, call=call))
            with running(tmp_path, [sys.executable, "app.py"]) as locator:
                wait_until(lambda: len(client_ports(library)) == 2, TIMEOUT_S, "both queries")  # noqa: B023
                for name, function in (("shop", "sender"), ("other", "other")):
                    site = locator.locate(statement_of("postgres"), Ports(client_ports(library)[name], server.port))
                    assert site is not None, library
                    assert [frame.function for frame in site.frames] == ["call", function], library


def test_a_sender_without_frames_of_the_project_is_not_replaced_by_a_guess(tmp_path: Path) -> None:
    """The call runs in a task of its own, while another task is inside the driver without a request."""
    main = """from redis.backoff import ConstantBackoff
async def standby():
    await redis.asyncio.Redis(port=1, retry=redis.asyncio.retry.Retry(ConstantBackoff(600), 1)).get("a")
async def main():
    other = asyncio.create_task(standby())
    await asyncio.sleep(0)
    await asyncio.gather(redis.asyncio.from_url(URL).get("a"))
asyncio.run(main())
"""
    (tmp_path / "app.py").write_text(START + main)
    with blocked(tmp_path, [sys.executable, "app.py"]) as site:
        assert site == CallSite(frames=())


@pytest.mark.parametrize(("service", "operation"), [("redis", "SUBSCRIBE"), ("kafka", "Produce"), ("zookeeper", "set")])
def test_a_reader_of_other_threads_responses_is_not_the_sender(tmp_path: Path, service: str, operation: str) -> None:
    """A subscription's listener reads the response to SUBSCRIBE. Drivers of the other two services have a reader."""
    program = """import socket, sys
connection = socket.create_connection(("127.0.0.1", sys.argv[1]))
connection.recv(1)
"""
    (tmp_path / "app.py").write_text(program)
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        with running(tmp_path, [sys.executable, "app.py", str(port)]) as locator, server.accept()[0] as client:
            ports = Ports(client.getpeername()[1], port)
            assert locator.locate(statement_of("redis"), ports) is not None
            assert locator.locate(statement_of(service, operation), ports) is None


def test_two_threads_that_wait_for_the_drivers_own_thread_give_no_line(tmp_path: Path) -> None:
    program = """import sys, threading, kazoo.client
def connect():
    kazoo.client.KazooClient(f"127.0.0.1:{sys.argv[1]}", timeout=600).start(600)
def other():
    kazoo.client.KazooClient("127.0.0.1:1").start(600)
threading.Thread(target=other).start()
connect()
"""
    (tmp_path / "app.py").write_text(program)
    with blocked(tmp_path, [sys.executable, "app.py"], service="zookeeper") as site:
        assert site is None


@pytest.mark.parametrize(
    ("call", "operation", "lines"),
    [
        ("kafka.KafkaConsumer('sales', group_id='shop', **settings).poll(600_000)", "Produce", None),
        ("kafka.KafkaConsumer('sales', group_id='shop', **settings).poll(600_000)", "OffsetCommit", [5]),
        ("kafka.KafkaProducer(**settings).partitions_for('sales')", "OffsetCommit", None),
        # As on the JVM, this thread waits for a future, and is no longer inside the driver.
        ("template.send('sales').get()", "Produce", [5]),
        ("template.sendAsync('request').get()", "Produce", None),
    ],
)
def test_a_kafka_request_gets_only_a_line_that_can_send_it(
    tmp_path: Path, call: str, operation: str, lines: list[int] | None
) -> None:
    program = f"""import queue, socket, sys, types, kafka
settings, own = {{"bootstrap_servers": f"127.0.0.1:{{sys.argv[1]}}"}}, socket.socket()
def send(text): own.connect(("127.0.0.1", int(sys.argv[1]))); own.send(text.encode()); return queue.SimpleQueue()
template = types.SimpleNamespace(send=send, sendAsync=send)
{call}
"""
    (tmp_path / "app.py").write_text(program)
    with blocked(tmp_path, [sys.executable, "app.py"], service="kafka", operation=operation) as site:
        assert (site and [frame.line for frame in site.frames]) == lines


def test_a_package_that_waits_for_the_drivers_own_thread_is_shown_but_is_no_evidence(tmp_path: Path) -> None:
    (tmp_path / "site-packages").mkdir()
    program = 'import sys, kazoo.client\nkazoo.client.KazooClient(f"127.0.0.1:{sys.argv[1]}", timeout=600).start(600)'
    (tmp_path / "site-packages/locks.py").write_text(program)
    with blocked(tmp_path, [sys.executable, "site-packages/locks.py"], service="zookeeper") as site:
        assert site is not None
        assert [frame[:2] for frame in site.package_frames] == [("locks.py", 2)]
        assert not site.is_of_library


@pytest.mark.compat
def test_the_jvm(tmp_path: Path) -> None:
    if not shutil.which("javac"):
        pytest.skip("needs a JDK")
    for name, code in JAVA.items():
        (tmp_path / name).parent.mkdir()
        (tmp_path / name).write_text(code)
    subprocess.run(["javac", "-d", "target", *JAVA], cwd=tmp_path, check=True)
    for timeout in (0, 600_000):  # A thread waits in read(2) or in poll(2).
        with blocked(tmp_path, ["java", f"-Dtimeout={timeout}", "-cp", "target", "shop.Shop"], connections=2) as site:
            assert site is not None
            assert [frame[:3] for frame in site.frames] == [("shop/Shop.java", 6, "Shop.main")]
    (tmp_path / "shop/Shop.java").unlink()
    with blocked(tmp_path, ["java", "-Dtimeout=0", "-cp", "target", "shop.Shop"], connections=2) as site:
        assert site is not None
        assert site.is_of_library
        assert [frame[:3] for frame in site.package_frames] == [("Shop.java", 6, "shop.Shop.main")]

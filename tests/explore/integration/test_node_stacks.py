"""A statement of Node.js gets the line that has sent it. Real drivers talk to real servers through a proxy."""

import json
import os
import re
import shutil
import subprocess
import tempfile
import threading
from collections.abc import Iterator, Mapping
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from tests.support import databases, redis
from tests.support.fault_policies import through_proxy
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT

from quorate.explore.application.events import Operation
from quorate.explore.application.locator import Locator
from quorate.explore.application.workload import Point
from quorate.explore.stacks.frames import CallSite
from quorate.explore.stacks.processes import with_hook
from quorate.explore.stacks.project import SourceFiles
from quorate.explore.stacks.sockets import Ports
from quorate.faults.policy import Exchange, FaultPolicy
from quorate.testing import Cluster

pytestmark = [pytest.mark.compat, pytest.mark.usefixtures("patient_locator")]

PROGRAMS = Path(__file__).with_name("node_drivers")
PACKAGES = ROOT / ".deps/node-drivers/node_modules"
MARK = r"mark_[a-z_]+"
"""Each statement contains a word that shows which line has sent it."""
CONNECT = 'const redis = new (require("ioredis"))({ port: process.argv[2] });\n'


class Sites(FaultPolicy):
    keeps_values = True

    def __init__(self, locator: Locator) -> None:
        self.found: list[tuple[str, CallSite | None]] = []
        self._locator = locator

    def arrived(self, exchange: Exchange) -> None:
        request = exchange.request
        assert request.capture
        sql = [execution.statement.sql + execution.bind for execution in request.capture.executions]
        if mark := re.search(MARK, b"".join([request.capture.sent, *sql]).decode("latin-1")):
            operation = Operation(Point.of("web", exchange.service, request), request)
            ports = Ports(*(port for _, port in exchange.sender.addresses))
            self.found.append((mark[0], self._locator.locate(operation, ports)))


@pytest.fixture
def project(tmp_path: Path) -> Path:
    if not PACKAGES.exists():
        pytest.skip("no drivers of Node.js: scripts/deps/node-drivers fetches them")
    (tmp_path / "node_modules").symlink_to(PACKAGES)
    return Path(shutil.copytree(PROGRAMS, tmp_path / "project"))


@pytest.fixture(scope="module")
def redis_port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    server = redis.DataServer(tmp_path_factory.mktemp("node") / "redis")
    server.start()
    yield server.port
    server.kill()


def sites_of(
    program: Path, service: str, port: int, variables: Mapping[str, str] = {}
) -> list[tuple[str, CallSite | None]]:
    """Run a program to its end, and return the site of each marked statement."""
    pids: list[int] = []
    with tempfile.TemporaryDirectory(dir="/tmp") as sockets:  # The path of a Unix socket must be short.
        policy = Sites(Locator(lambda: pids, Path(sockets), SourceFiles(program.parent)))

        def run(proxy: int) -> None:
            environment = with_hook({**os.environ, **variables}, Path(sockets))
            with subprocess.Popen(["node", program, str(proxy)], cwd=program.parent, env=environment) as process:
                pids.append(process.pid)
                try:
                    assert process.wait(TIMEOUT_S) == 0
                finally:
                    process.kill()

        through_proxy(service, f"127.0.0.1:{port}", run, policy)
    return policy.found


def check_lines(program: Path, service: str, port: int) -> None:
    lines = enumerate(program.read_text().split("\n"), 1)
    expected = {(mark, program.name, number) for number, line in lines for mark in re.findall(MARK, line)}
    sites = sites_of(program, service, port)
    assert {(mark, *(site.frames[0][:2] if site and site.frames else ())) for mark, site in sites} == expected


@pytest.mark.skipif(bool(databases.why_no_postgres()), reason="needs PostgreSQL")
def test_pg(project: Path, tmp_path: Path) -> None:
    with databases.Postgres(tmp_path / "postgres") as server:
        check_lines(project / "pg.mjs", "postgres", server.port)


@pytest.mark.skipif(bool(databases.why_no_mariadb()), reason="needs MariaDB")
def test_mysql2(project: Path, tmp_path: Path) -> None:
    with databases.MariaDB(tmp_path / "mariadb") as server:
        check_lines(project / "mysql2.mjs", "mysql", server.port)


@pytest.mark.parametrize("program", ["ioredis.cjs", "redis.mjs"])
def test_redis(project: Path, redis_port: int, program: str) -> None:
    check_lines(project / program, "redis", redis_port)


def test_fetch_and_http(project: Path) -> None:
    with ThreadingHTTPServer(("127.0.0.1", 0), SimpleHTTPRequestHandler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            check_lines(project / "http.mjs", "http", server.server_port)
        finally:
            server.shutdown()


def test_kafkajs(project: Path) -> None:
    with Cluster(kafka=1) as cluster:
        cluster.kafka.create_topic("orders")
        check_lines(project / "kafkajs.cjs", "kafka", int(cluster.kafka.hosts.rpartition(":")[2]))


def test_equal_commands_from_two_lines_get_no_line(project: Path, redis_port: int) -> None:
    calls = 'redis.pipeline()\n.get("mark_same")\n.get("mark_same")\n.exec(() => redis.disconnect());'
    (project / "app.cjs").write_text(CONNECT + calls)
    assert sites_of(project / "app.cjs", "redis", redis_port) == [("mark_same", None)] * 2


def test_a_package_is_shown_but_its_stack_is_no_evidence(project: Path, redis_port: int) -> None:
    """The application has asked for this write, but the timer has erased that from the stack."""
    (project / "node_modules").mkdir()
    (project / "node_modules/queue.js").write_text(
        'exports.add = (redis) => setTimeout(() => {\n  redis.incr("mark_job", () => redis.disconnect());\n});'
    )
    (project / "app.cjs").write_text(CONNECT + 'require("queue").add(redis);')
    [(_, site)] = sites_of(project / "app.cjs", "redis", redis_port)
    assert site is not None
    assert [frame[:2] for frame in site.package_frames] == [("queue.js", 2)]
    assert (site.frames, site.is_of_library) == ((), False)


def test_a_middleware_that_passes_a_request_on_is_no_caller(project: Path, redis_port: int) -> None:
    program = """async function handler() {
  await null;
  await redis.get("mark_handler");
}
async function middleware(next) {
  await next();
  redis.disconnect();
}
middleware(handler);"""
    (project / "app.cjs").write_text(CONNECT + program)
    [(_, site)] = sites_of(project / "app.cjs", "redis", redis_port)
    assert site is not None
    assert [frame.function for frame in site.frames] == ["handler"]


def test_the_users_options_and_source_maps_apply(project: Path, redis_port: int) -> None:
    (project / "app.ts").write_text('type Key = string;\n\nredis.get("mark_typed" as Key);\n')
    (project / "app.js.map").write_text(json.dumps({"version": 3, "sources": ["app.ts"], "mappings": ";AAEA"}))
    call = 'redis.get("mark_typed", () => redis.disconnect());\n//# sourceMappingURL=app.js.map'
    (project / "app.js").write_text(CONNECT + call)
    [(_, site)] = sites_of(project / "app.js", "redis", redis_port, {"NODE_OPTIONS": "--enable-source-maps"})
    assert site is not None
    assert site.frames[0][:2] == ("app.ts", 3)


def test_the_hook_hides_no_unhandled_rejection(project: Path, redis_port: int) -> None:
    program = """const redis = require("redis").createClient({ url: `redis://127.0.0.1:${process.argv[2]}` });
process.exitCode = 1;
process.on("unhandledRejection", () => process.exit(0));
redis.connect().then(() => { redis.sendCommand(["INCRBY", "mark_rejected", "many"]); });"""
    (project / "app.cjs").write_text(program)
    [(_, site)] = sites_of(project / "app.cjs", "redis", redis_port)
    assert site is not None
    assert site.frames[0].line == 4

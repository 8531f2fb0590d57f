"""Every entry point of the API reference has an example, and the example works against real servers.

The docstrings are read from the source files, because mypyc removes them from compiled modules.
docs/reference/api/index.md describes the names that an example may use without defining them.
"""

import ast
import asyncio
import doctest
import inspect
import os
import re
import sqlite3
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from contextlib import chdir, closing
from pathlib import Path
from typing import Any

import psycopg
import pytest
from scripts import conventions
from tests.support import databases
from tests.support.clusters import running_cluster, store_client, zookeeper_spec
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT

from quorate import optimistic, outbox
from quorate.clients.kv.sync import Client
from quorate.clients.zookeeper import requests
from quorate.clients.zookeeper.aio import AsyncClient
from quorate.testing import Cluster, Sentinel

pytestmark = pytest.mark.slow

RETURNED_TYPES = {
    "faults": "LoggedRequest",
    "inspection": "Partition Record",
    "kv": "AsyncTransaction Committed Event Item Lease TransactMetrics",
    "optimistic": "Metrics RowValues Versioned",
    "outbox": "Event FailingEvent PendingEvent Status",
    "registry": "Lock Registration Semaphore ServiceInstance",
    "testing": """FaultRule KafkaService KvService Member MySqlService PostgresService RecordedHttpService RedisService
        RegistryService SentinelService Service ZooKeeperService""",
    "transactions": """AsyncKv AsyncZnodes Branch Checkup Diagnosis Events Finding Guarantee Outcome Prepared SyncKv
        Transaction Vote Znodes""",
    "zookeeper": "Code Event KeeperState Reply Request Stat WatchedEvent",
}
"""The classes, by package, whose objects an application receives from an entry point."""
NOT_CALLED_DIRECTLY = {
    "quorate.testing.faults.Selection",  # It only describes keyword arguments.
    "quorate.transactions.protocol.participant.Participant",  # It is abstract, like the next one.
    "quorate.transactions.protocol.participant.ReplicatedParticipant",
    "quorate.clients.zookeeper.connection.Client",  # It needs the runtime of Quorate's servers.
}
NEEDS_MYSQL = re.compile(r"mysql_url|Cluster\(mysql=")
FIXTURES = ("celery_app", "cluster", "connection", "engine", "mysql_url", "postgres_url", "store", "tmp_path", "zk")
NEEDS_COMPAT = re.compile(f"celery_app|{NEEDS_MYSQL.pattern}")
PROGRAM = re.compile(r"```python\n(.*?)```", re.DOTALL)
STOCK_TABLE = (
    "create table stock (item text primary key, units int, version int)",
    "insert into stock values ('apples', 10, 1), ('pears', 10, 1)",
)


def read_docstrings() -> dict[str, str]:
    """Return the docstrings of the reference's top-level functions and classes, by their full names."""
    with chdir(ROOT):
        trees = {path: ast.parse(path.read_bytes()) for path in conventions.PACKAGE.rglob("*.py")}
        definitions = conventions.Sources(trees).api()
    return {
        f"{definition.module}.{definition.node.name}": ast.get_docstring(definition.node) or ""
        for definition in definitions
        if not isinstance(definition.node, ast.Module) and definition.node.col_offset == 0
    }


DOCSTRINGS = read_docstrings()
DOCTESTS = sorted(name for name, text in DOCSTRINGS.items() if ">>>" in text)
PROGRAMS = sorted(name for name, text in DOCSTRINGS.items() if PROGRAM.search(text))


def is_entry_point(full_name: str) -> bool:
    package, *_, name = re.sub(r"^quorate\.((clients|cluster|servers)\.)?", "", full_name).split(".")
    is_returned = name in RETURNED_TYPES.get(package, "").split()
    return not (is_returned or name.endswith("Error") or full_name in NOT_CALLED_DIRECTLY)


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    if reason := databases.why_no_postgres() or databases.why_no_mariadb():
        pytest.skip(reason)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", databases.path_with_postgres())
        patch.setenv("PATH", str(Path(databases.MariaDB.program("mariadbd")).parent), prepend=os.pathsep)
        sentinel = Sentinel(nodes=1, redis_nodes=3)
        with running_cluster(
            kafka=1, kv=1, mariadb=1, postgres=1, registry=1, sentinel=sentinel, zookeeper=zookeeper_spec(), fsync=False
        ) as running:
            yield running


@pytest.fixture
def connection() -> Iterator[sqlite3.Connection]:
    with closing(sqlite3.connect(":memory:")) as database:
        database.executescript(";".join([*STOCK_TABLE, *outbox.ddl("sqlite")]))
        yield database


@pytest.fixture
def engine(connection: sqlite3.Connection) -> object:
    from sqlalchemy import create_engine

    return create_engine("sqlite://", creator=lambda: connection)


@pytest.fixture
def celery_app() -> object:
    from celery import Celery

    return Celery(broker="memory://", set_as_current=False)


@pytest.fixture
def postgres_url(cluster: Cluster) -> str:
    cluster.postgres.reset()
    with psycopg.connect(cluster.postgres.url) as database:
        database.execute(";".join([*STOCK_TABLE, *outbox.ddl("postgresql")]))
    return cluster.postgres.url


@pytest.fixture
def mysql_url(tmp_path: Path) -> Iterator[str]:
    if reason := databases.why_no_mysql():
        pytest.skip(reason)
    with databases.MySQL(tmp_path) as server:
        yield server.url


@pytest.fixture
def store(cluster: Cluster) -> Iterator[Client]:
    with store_client(cluster.kv) as client:
        client.put("stock/apples", b"10")
        yield client


@pytest.fixture
def runner() -> Iterator[asyncio.Runner]:
    with asyncio.Runner() as opened:
        yield opened


@pytest.fixture
def zk(cluster: Cluster, runner: asyncio.Runner) -> Iterator[AsyncClient]:
    async def connect() -> AsyncClient:
        client = AsyncClient(cluster.zookeeper.hosts)
        await client.send(requests.delete("/stock"))
        await client.send(requests.create("/stock", b"10"))
        return client

    client = runner.run(connect())
    yield client
    runner.run(client.close())


def allow_await(test: doctest.DocTest, runner: asyncio.Runner) -> None:
    """Let the statements use ``await`` outside a function, as ``python -m asyncio`` does and doctest does not."""

    def execute(source: str) -> None:
        result = eval(compile(source, test.name, "single", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), test.globs)
        if inspect.iscoroutine(result):
            runner.run(result)

    test.globs["_execute"] = execute
    for statement in test.examples:
        if "await " in statement.source:
            statement.source = f"_execute({statement.source!r})\n"


def service_of(cluster: Cluster, fixture: str) -> Any:
    """Return the shared cluster's service of the type that one of Quorate's pytest fixtures returns."""
    name = fixture.removeprefix("session_")
    return getattr(cluster, {"redis_sentinel": "sentinel", "mariadb": "mysql"}.get(name, name))


def test_every_entry_point_has_an_example() -> None:
    entry_points = set(filter(is_entry_point, DOCSTRINGS))
    assert "quorate.testing.cluster.Cluster" in entry_points
    assert sorted(entry_points - {*DOCTESTS, *PROGRAMS}) == []


@pytest.mark.parametrize(
    "name",
    [pytest.param(name, marks=[pytest.mark.compat] * bool(NEEDS_COMPAT.search(DOCSTRINGS[name]))) for name in DOCTESTS],
)
def test_doctest(name: str, runner: asyncio.Runner, request: pytest.FixtureRequest) -> None:
    if NEEDS_MYSQL.search(DOCSTRINGS[name]):
        request.getfixturevalue("mysql_on_path")
    packages = {"optimistic": optimistic, "outbox": outbox}
    test = doctest.DocTestParser().get_doctest(DOCSTRINGS[name], packages, name, None, None)
    words = {word for statement in test.examples for word in re.findall(r"\w+", statement.source)}
    test.globs.update({fixture: request.getfixturevalue(fixture) for fixture in FIXTURES if fixture in words})
    allow_await(test, runner)
    checker = doctest.DocTestRunner(verbose=False, optionflags=doctest.ELLIPSIS | doctest.FAIL_FAST)
    assert checker.run(test, clear_globs=False).failed == 0

    # The example of a pytest fixture defines a test function.
    if name.startswith("quorate.fixtures."):
        fixture = name.rpartition(".")[2]
        (function,) = [value for key, value in test.globs.items() if key.startswith("test_")]
        function(**{fixture: service_of(request.getfixturevalue("cluster"), fixture)})


@pytest.mark.usefixtures("postgres_url")
@pytest.mark.parametrize("name", PROGRAMS)
def test_program(name: str, cluster: Cluster, tmp_path: Path) -> None:
    """An example that needs a process of its own is a complete program."""
    (source,) = PROGRAM.findall(DOCSTRINGS[name])
    program = tmp_path / "example.py"
    program.write_text(textwrap.dedent(source), encoding="utf-8")
    subprocess.run([sys.executable, program], env=os.environ | cluster.postgres.env(), check=True, timeout=TIMEOUT_S)

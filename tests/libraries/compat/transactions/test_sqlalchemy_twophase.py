"""Runs SQLAlchemy's own two-phase tests, from its source distribution, with its engines bound to a Quorate coordinator.

They run against real servers in a separate pytest process, with SQLAlchemy's plugins and
``tests.libraries.support.sqlalchemy_suite``. Without Quorate, all pass except the two recovery tests on MariaDB.
SQLAlchemy skips those ("still can't get recover to work w/ MariaDB / MySQL"), and they fail if forced to run. With
Quorate, all pass, including those two.
"""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pymysql
import pytest
from tests.libraries.support.bank_fixtures import only_mariadb
from tests.support.databases import Postgres, XaServer, why_no_mariadb, why_no_postgres, xa_server
from tests.support.processes import ROOT

SUITE = ROOT / ".deps" / "sqlalchemy"
FILES = (
    "test/engine/test_transaction.py",
    "test/orm/test_transaction.py",
    "test/engine/test_reconnect.py",
    "test/engine/test_execute.py",
    "test/dialect/postgresql/test_dialect.py",
)
TWO_PHASE = "two_phase or twophase or TwoPhase or transactional_advanced or no_sql_during_prepare"
SCHEMAS = ("test_schema", "test_schema_2")
LONG_TIMEOUT = 240.0


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Postgres, XaServer]]:
    if reason := why_no_postgres() or why_no_mariadb():
        pytest.skip(reason)
    if not (SUITE / "test" / "conftest.py").exists():
        pytest.skip("SQLAlchemy's source distribution, which has its tests, is not unpacked")
    folder = tmp_path_factory.mktemp("databases")
    # Waits for the locks of a lost branch should fail quickly. No server is killed here, so none needs to flush.
    settings = {"innodb-lock-wait-timeout": "1", "lock-wait-timeout": "2", "innodb-flush-log-at-trx-commit": "0"}
    postgres, mariadb = Postgres(folder / "postgres", {"fsync": "off"}), xa_server(folder / "mariadb", settings)
    with postgres, mariadb:
        with psycopg.connect(postgres.conninfo, autocommit=True) as connection:
            for schema in SCHEMAS:
                connection.execute(f"create schema {schema}".encode())
        for schema in (*SCHEMAS, "plain"):
            run(mariadb, f"create database {schema}")
        yield postgres, mariadb


def run(mariadb: XaServer, statement: str) -> list[tuple[object, ...]]:
    connection = pymysql.connect(host="127.0.0.1", port=mariadb.port, user="tester", autocommit=True)
    try:
        with connection.cursor() as cursor:
            cursor.execute(statement)
            return list(cursor.fetchall())
    finally:
        connection.close()


def suite(url: str, folder: Path, bind: bool, only: str = TWO_PHASE) -> tuple[dict[str, int], int, str]:
    """Run the suite and return the count of each result, the number of bound engines, and the output."""
    environment = {name: value for name, value in os.environ.items() if name not in ("CI", "PYTEST_ADDOPTS")}
    environment["PYTHONPATH"] = str(ROOT)
    environment.pop("QUORATE_BIND", None)
    if bind:
        environment["QUORATE_BIND"] = "1"
    # -s selects the installed SQLAlchemy instead of the copy next to the tests.
    command = [
        sys.executable,
        "-s",
        "-m",
        "pytest",
        "-p",
        "tests.libraries.support.sqlalchemy_suite",
        "-p",
        "no:cacheprovider",
        "-c",
        "pyproject.toml",
        "--dburi",
        url,
        "--basetemp",
        str(folder / "suite"),
        "-k",
        only,
        *FILES,
    ]
    done = subprocess.run(command, cwd=SUITE, env=environment, capture_output=True, text=True, timeout=LONG_TIMEOUT)
    printed = done.stdout + done.stderr
    counts = {
        what: int(number)
        for number, what in re.findall(r"(\d+) (passed|failed|skipped|errors?)\b", done.stdout.splitlines()[-1])
    }
    (bound,) = re.findall(r"bound to a coordinator: (\d+) engines", done.stdout) or ["0"]
    return counts, int(bound), printed


@pytest.mark.parametrize("driver", ["psycopg", pytest.param("asyncpg", marks=pytest.mark.soak)])
def test_on_postgres(servers: tuple[Postgres, XaServer], tmp_path: Path, driver: str) -> None:
    """Eight of the tests are specific to psycopg and do not run with asyncpg."""
    postgres, _ = servers
    url = postgres.url.replace("psycopg", driver)
    counts, bound, printed = suite(url, tmp_path, bind=True)
    assert counts == {"passed": 23 if driver == "psycopg" else 15}, printed[-4000:]
    assert bound
    with psycopg.connect(postgres.conninfo) as connection:
        assert connection.execute("select gid from pg_prepared_xacts").fetchall() == []


@pytest.mark.parametrize("driver", [pytest.param("pymysql", marks=pytest.mark.soak), "aiomysql"])
def test_on_mariadb_with_recovery(servers: tuple[Postgres, XaServer], tmp_path: Path, driver: str) -> None:
    _, mariadb = servers
    url = mariadb.url.replace("pymysql", driver)
    counts, bound, printed = suite(url, tmp_path, bind=True)
    assert counts == {"passed": 15}, printed[-4000:]
    assert bound
    assert len(re.findall(r"test_two_phase_recover\[\w+\] PASSED", printed)) == 2
    assert run(mariadb, "xa recover") == []


@pytest.mark.soak
@only_mariadb
def test_recovery_on_mariadb_fails_without_quorate(servers: tuple[Postgres, XaServer], tmp_path: Path) -> None:
    """The pitfall: XA RECOVER lists an XID that XA COMMIT rejects, because its owner has not disconnected yet."""
    _, mariadb = servers
    url = mariadb.url.removesuffix("/test") + "/plain"
    try:
        counts, bound, printed = suite(url, tmp_path, False, "test_two_phase_recover and not not_commit")
        assert counts.get("failed") == 1, printed[-4000:]
        assert bound == 0
    finally:
        for _, _, _, data in run(mariadb, "xa recover"):
            assert isinstance(data, bytes)
            run(mariadb, f"xa rollback X'{data.hex()}'")

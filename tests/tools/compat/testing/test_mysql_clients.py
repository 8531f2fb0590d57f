"""Go's driver, mysql2, Connector/J and mysqlclient get MySQL's faults, and reports show their values."""

import subprocess
from functools import cache
from pathlib import Path

import pytest
from tests.servers.compat.sentinel.clients.building import MAVEN, NPM, build
from tests.support import mysql_proxy
from tests.support.databases import XaServer
from tests.support.fault_policies import through_proxy
from tests.support.limits import TIMEOUT_S
from tests.support.processes import QUICK_JAVA

from quorate.explore.services.mysql import values as mysql_values
from quorate.faults.kinds import DropResponse, Error

CLIENTS = {
    "go": (["go", "build", "-buildvcs=false", "-o", "writer", "."], ["./writer"]),
    "node": (NPM, ["node", "writer.mjs"]),
    "java": (MAVEN, ["java", *QUICK_JAVA, "-cp", "jars/*", "Writer.java"]),
}
SYSTEM_PYTHON = "/usr/bin/python3"
"""It has Debian's build of mysqlclient, for which PyPI has no Linux wheel."""
pytestmark = pytest.mark.compat
started, server = mysql_proxy.started, mysql_proxy.server


@cache
def built(language: str) -> Path:
    return build(language, CLIENTS[language][0], name="mysql", source=Path(__file__).with_name("mysql_clients"))


@pytest.mark.parametrize("language", CLIENTS)
def test_an_error_writes_nothing_and_a_lost_response_writes(server: XaServer, language: str) -> None:
    folder = built(language)
    policy = mysql_proxy.Script({2: Error("lock_deadlock")}, {8: DropResponse()})

    def run(port: int) -> None:
        output = subprocess.check_output([*CLIENTS[language][1], str(port)], cwd=folder, text=True, timeout=TIMEOUT_S)
        assert output.split() == ["1213", "ok", "lost"]

    through_proxy("mysql", f"127.0.0.1:{server.port}", run, policy)
    assert server.query("select id from orders order by id") == [(2,), (3,)]
    insert, select, commit = policy.requests[-3:]
    values = ["3", "NULL", "2020-01-02 03:04:05", "1.5"]
    assert mysql_values.parameters(insert.execution) == values
    assert mysql_values.rows(select.execution) == [list(zip(["id", "note", "at", "price"], values, strict=True))]
    assert (insert.write, commit.write, commit.outcome.effect) == (False, True, True)


def test_mysqlclient_gets_an_error_and_a_lost_response(server: XaServer) -> None:
    if not Path(SYSTEM_PYTHON).exists() or subprocess.call([SYSTEM_PYTHON, "-c", "import MySQLdb"]):
        pytest.skip("python3-mysqldb is not installed")
    writer = Path(__file__).with_name("mysql_clients") / "writer.py"
    policy = mysql_proxy.Script({2: Error("lock_deadlock")}, {6: DropResponse()})

    def run(port: int) -> None:
        output = subprocess.check_output([SYSTEM_PYTHON, writer, str(port)], text=True, timeout=TIMEOUT_S)
        assert output.split() == ["1213", "ok", "2013"]

    through_proxy("mysql", f"127.0.0.1:{server.port}", run, policy)
    assert server.query("select id from orders order by id") == [(2,), (3,)]

"""The requests to MySQL and MariaDB as a policy sees them, and their faults."""

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pymysql
import pytest
from pymysql.constants import CLIENT
from tests.support import mysql_proxy
from tests.support.databases import XaServer
from tests.support.fault_policies import CommitHolder, through_proxy
from tests.support.limits import TIMEOUT_S
from tests.support.mysql_proxy import Script

from quorate.faults.kinds import DropRequest, DropResponse, Error
from quorate.faults.policy import FaultPolicy

pytestmark = pytest.mark.slow
started, server = mysql_proxy.started, mysql_proxy.server

INSERT, SECOND = "insert into orders (id) values (1)", "insert into orders (id) values (2)"
MANUAL = "set autocommit = 0"
LOST = 2013


def send(server: XaServer, policy: FaultPolicy, statements: Sequence[str], flags: int = 0) -> list[object]:
    """Return the first rows or the error's number for each statement."""
    results: list[object] = []

    def run(port: int) -> None:
        with server.connect(port=port, client_flag=CLIENT.MULTI_STATEMENTS | flags, local_infile=True) as connection:
            for statement in statements:
                try:
                    with connection.cursor() as cursor:
                        cursor.execute(statement)
                        rows = list(cursor.fetchall())
                    results.append(rows)
                except pymysql.Error as error:
                    results.append(error.args[0])

    through_proxy("mysql", f"127.0.0.1:{server.port}", run, policy)
    return results


def ids(server: XaServer) -> list[int]:
    return [number for (number,) in server.query("select id from orders order by id")]


@pytest.mark.parametrize(
    ("statements", "writer"),
    [
        ([INSERT], "INSERT"),
        (["select * from orders", INSERT], "INSERT"),
        (["begin", INSERT, "commit"], "COMMIT"),
        ([MANUAL, INSERT, "select * from orders", "commit", "commit"], "COMMIT"),
        ([MANUAL, INSERT, INSERT, "commit"], "COMMIT"),
        ([MANUAL, INSERT, "rollback", "commit"], None),
        ([MANUAL, INSERT, "set autocommit = 1"], "SET"),
        (["begin", INSERT, "begin", "rollback"], "BEGIN"),
        (["begin", INSERT, "commit and chain", SECOND, "rollback"], "COMMIT"),
        (["begin", INSERT, "drop table missing", "rollback"], "DROP"),
        (["begin", INSERT, "create temporary table scratch (id int)", "rollback"], None),
        ([MANUAL, "lock tables orders write", INSERT, "unlock tables"], "UNLOCK"),
        ([f"select 1; begin; {INSERT}; commit"], "COMMIT"),
        ([f"{INSERT}; {INSERT}"], "INSERT"),
        (["xa start 'a'", INSERT, "xa end 'a'", "xa commit 'a' one phase"], "XA_COMMIT"),
    ],
)
def test_the_request_that_commits_is_the_write(server: XaServer, statements: list[str], writer: str | None) -> None:
    send(server, policy := Script(), statements)
    writes = [request for request in policy.requests if request.write or request.outcome.effect]
    seen = [(request.operation, request.names["table"], request.write, request.outcome.effect) for request in writes]
    assert (seen, ids(server)) == (([(writer, ["orders"], True, True)], [1]) if writer else ([], []))


@pytest.mark.parametrize("flags", [0, CLIENT.FOUND_ROWS])
def test_an_update_counts_its_matched_rows_with_every_driver(server: XaServer, flags: int) -> None:
    server.query(INSERT)
    send(server, policy := Script(), [f"update orders set note = null where id = {n}" for n in (1, 2)], flags)
    assert [request.outcome for request in policy.requests] == [("", True, "UPDATE"), ("", False, "UPDATE 0")]


def test_a_login_with_a_password_passes(server: XaServer) -> None:
    server.query("create user clerk identified by 'sesame'")
    login = {"user": "clerk", "database": "information_schema", "program_name": "shop"}

    def run(port: int) -> None:
        with pytest.raises(pymysql.OperationalError, match="Access denied"):
            server.connect(port=port, password="wrong", **login)
        for _ in range(2):  # MySQL's second login is a shorter one, from its cache.
            with server.connect(port=port, password="sesame", **login) as connection:
                connection.query("select * from engines")

    through_proxy("mysql", f"127.0.0.1:{server.port}", run, policy := Script())
    assert [(request.client, request.outcome.shape) for request in policy.requests] == [("shop", "SELECT")] * 2


def test_stored_programs_write(server: XaServer) -> None:
    server.query(f"create function place() returns int deterministic begin {INSERT}; return 1; end")
    server.query(f"create procedure ship() begin select 5; {SECOND}; select 6; end")
    policy = Script()
    assert send(server, policy, ["select place()", "call ship()", "select abs(7)"])[2] == [(7,)]
    seen = [(request.names["function"], request.outcome.effect) for request in policy.requests]
    assert seen == [(["place"], True), (["ship"], True)]


@pytest.mark.parametrize(
    ("policy", "error", "expected"),
    [
        (lambda: Script({2: Error("lock_deadlock")}), 1213, []),
        (lambda: Script({2: Error("lock_wait_timeout")}), 1205, [1]),
        (lambda: Script({3: Error("record_file_full")}), 1114, []),
        (lambda: Script({3: DropRequest()}), LOST, []),
        (lambda: Script(after={3: DropResponse()}), LOST, [1, 2]),
        (lambda: Script(after={3: Error("query_interrupted")}), 1317, [1, 2]),
    ],
)
def test_a_fault_undoes_as_much_as_a_real_one(
    server: XaServer, policy: type[Script], error: int, expected: list[int]
) -> None:
    assert error in send(server, policy(), [MANUAL, INSERT, SECOND, "commit", "commit"])
    assert ids(server) == expected


def test_long_packets_and_files_pass(server: XaServer, tmp_path: Path) -> None:
    server.query("set global max_allowed_packet = 67108864")
    server.query("set global local_infile = 1")
    note = "x" * (17 << 20)
    (file := tmp_path / "orders").write_text(f"1\t{note}\n")
    load = f"load data local infile '{file}' into table orders (id, note)"
    statements = [load, "select note from orders", f"select id from orders where note = '{note}'", SECOND]
    is_intact = send(server, policy := Script(), statements) == [[], [(note,)], [(1,)], []]
    assert is_intact
    assert [request.outcome.shape for request in policy.requests] == ["LOAD", "SELECT", "SELECT", "INSERT"]


@pytest.mark.parametrize(
    ("statement", "result", "expected"),
    [(INSERT, [], [1]), ("delete from orders", [], []), (f"{INSERT}, (1)", 1062, [])],
)
def test_a_held_commit_is_invisible(server: XaServer, statement: str, result: object, expected: list[int]) -> None:
    with ThreadPoolExecutor() as threads:
        response = threads.submit(send, server, policy := CommitHolder(), [statement, "select 1"])
        has_rows, release = policy.held.get(timeout=TIMEOUT_S)
        try:
            assert (has_rows, ids(server), response.done()) == (bool(expected), [], False)
        finally:
            release()
        assert response.result(TIMEOUT_S) == [result, [(1,)]]
    assert ids(server) == expected


@pytest.mark.parametrize(
    ("statement", "count"), [(INSERT, 1), (f"{INSERT}, (2), (3)", 3), ("delete from orders", 0), (f"{INSERT}, (1)", -1)]
)
def test_a_held_commit_keeps_the_row_count(server: XaServer, statement: str, count: int) -> None:
    with ThreadPoolExecutor() as threads:
        response = threads.submit(send, server, policy := CommitHolder(), [statement, "select row_count()"])
        _, release = policy.held.get(timeout=TIMEOUT_S)
        release()
        assert response.result(TIMEOUT_S)[1] == [(count,)]


def test_a_held_commit_keeps_the_warnings(server: XaServer) -> None:
    statements = ["insert ignore into orders (id) values (1), (1), ('ö')", "show warnings", "SHOW WARNINGS LIMIT 1"]
    statements += ["select id from orders where id = 1", "show warnings"]
    expected = send(server, Script(), statements)
    assert [len(rows) for rows in expected if isinstance(rows, list)] == [0, 2, 1, 1, 0]
    server.query("delete from orders")
    with ThreadPoolExecutor() as threads:
        response = threads.submit(send, server, policy := CommitHolder(), statements)
        _, release = policy.held.get(timeout=TIMEOUT_S)
        release()
        assert response.result(TIMEOUT_S) == expected


def test_a_trigger_writes_although_its_row_is_skipped(server: XaServer) -> None:
    server.query("create table keyed (id int primary key) select 1 as id")
    server.query(f"create trigger noted before insert on keyed for each row {INSERT}")
    send(server, policy := Script(), ["insert ignore into keyed values (1)"])
    assert ([request.outcome.effect for request in policy.requests], ids(server)) == ([True], [1])

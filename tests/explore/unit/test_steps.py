"""The values in the steps of a finding, and the request to which each step belongs."""

import base64
import json
import struct

import pytest

from quorate.explore.application.events import Event
from quorate.explore.application.request_labels import RequestLabels
from quorate.explore.explain.findings import ExperimentOutcome, Verdict
from quorate.explore.reports import statements, steps
from quorate.explore.reports.values import Formatter
from quorate.explore.secrets import Secrets
from quorate.faults.capture import CAPTURE_MAX, Capture, Execution, Prepared
from quorate.faults.protocols.postgres import PostgresAdapter
from quorate.faults.protocols.postgres_wire import message
from quorate.faults.protocols.redis import RedisAdapter
from quorate.servers.sentinel.protocol.resp import command


def shown(service: str, capture: Capture, fault: str = "") -> tuple[str, str]:
    outcome = ExperimentOutcome("pause", "", Verdict.WRONG, events=[Event("web", service, "", fault, capture=capture)])
    (event,) = steps.explained(outcome, Secrets())
    return event.detail, event.result


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        ('SELECT "t"."a", b, c, d, "t"."paid", f FROM "t" WHERE a = 1', "SELECT a, …, paid, … FROM t WHERE a = 1"),
        ("UPDATE t SET a=1, b='x, y', c=f(1, 2), d=4, e=5, paid=6 WHERE a=7", "UPDATE t SET a=1, …, paid=6 WHERE a=7"),
        ("INSERT INTO t (a,b,c,d,e,paid) VALUES (1,2,3,4,5,6)", "INSERT INTO t (a, …, paid) VALUES (1, …, 6)"),
        ("INSERT INTO t (a,token) VALUES (1,'x'),(2,'y')", "INSERT INTO t (a, token) VALUES (1, '***'),(2,'***')"),
        ("INSERT INTO t (token) SELECT 'x'", "INSERT INTO t (token) SELECT '***'"),
        ("UPDATE t SET password = crypt('x') WHERE a = 'b'", "UPDATE t SET password = crypt('***') WHERE a = 'b'"),
        ("UPDATE t SET token = CASE WHEN a=1 THEN 'x' END", "UPDATE t SET token = CASE WHEN a=1 THEN '***' END"),
        ("DELETE FROM sessions WHERE id IN ('x', 'y')", "DELETE FROM sessions WHERE id IN ('***', '***')"),
    ],
)
def test_a_statement_shows_the_damaged_columns_and_no_secret(sql: str, expected: str) -> None:
    for service, text in ("postgres", sql), ("mysql", sql.replace('"', "`")):
        execution = Execution(Prepared(text.encode()))
        assert statements.describe(service, execution, Formatter(Secrets(), {"paid"})) == (expected, "")


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        (r"""UPDATE t SET a = 'it\'s', token = "x" # y""", "UPDATE t SET a = 'it's', token = '***'"),
        ("REPLACE t (token) VALUE (_binary'x')", "REPLACE t (token) VALUE ('***')"),
        ("INSERT IGNORE INTO t (token) VALUES ('x')", "INSERT IGNORE INTO t (token) VALUES ('***')"),
    ],
)
def test_the_syntax_of_mysql_shows_no_secret(sql: str, expected: str) -> None:
    assert shown("mysql", Capture(executions=[Execution(Prepared(sql.encode()))])) == (expected, "")


@pytest.mark.parametrize(
    ("oid", "data", "expected"),
    [
        (23, struct.pack(">i", -7), "-7"),
        (16, b"\0", "false"),
        (1700, struct.pack(">6h", 2, 0, 0x4000, 2, 12, 5000), "-12.50"),
        (1184, struct.pack(">q", 1_000_000), "2000-01-01 00:00:01+00"),
        (1007, struct.pack(">7i", 1, 0, 23, 1, 1, 4, 9), "{9}"),
        (1186, bytes(16), "<16 bytes>"),
    ],
)
def test_a_statement_that_was_prepared_earlier_has_its_binary_values(oid: int, data: bytes, expected: str) -> None:
    adapter = PostgresAdapter()
    adapter.keeps_values = True

    def exchange(sent: bytes, *responses: bytes) -> Capture:
        request = adapter.parse(sent)
        assert request is not None
        capture = adapter.capture(request, sent)
        adapter.response_size(bytearray(framed(*responses, b"ZI")))
        return capture

    def framed(*messages: bytes) -> bytes:
        return b"".join(message(content[0], content[1:]) for content in messages)

    exchange(b"\0\0\0\x09\0\3\0\0\0")
    types, columns = b"t\0\1" + oid.to_bytes(4), b"T\0\1a\0" + bytes(6) + oid.to_bytes(4) + bytes(8)
    exchange(framed(b"Ps\0SELECT $1\0\0\0", b"DSs\0", b"S"), b"1", types, columns)
    binary, values = b"\0\1\0\1", b"\0\1" + len(data).to_bytes(4) + data
    execution = framed(b"B\0s\0" + binary + values + binary, b"E" + bytes(5), b"S")
    capture = exchange(execution, b"2", *[b"D" + values] * 9, b"CSELECT 9\0")
    statement, result = shown("postgres", capture)
    assert statement.replace("'", "") == f"SELECT {expected}"
    assert result == f"a={expected} | " * 3 + "… (9 rows)"
    assert shown("postgres", capture, "paused") == (statement, "")


def test_a_redis_transaction_shows_its_commands() -> None:
    adapter = RedisAdapter({})
    for line in ("MULTI", "HSET user name ann password x", "HMGET user password name", "EXEC"):
        request = adapter.parse(command(*line.split()))
        assert request is not None
        capture = adapter.capture(request, command(*line.split()))
    capture.received = b"*2\r\n:2\r\n" + command("x", "ann")
    assert shown("redis", capture) == (
        "HSET user name=ann, password=***; HMGET user password name; EXEC",
        "2; [***, ann]",
    )


def test_scripts_and_jobs_have_names() -> None:
    unlock = command("EVAL", "if redis.call('get', KEYS[1]) then redis.call('del', KEYS[1]) end", "1", "lock")
    assert shown("redis", Capture(unlock))[0].endswith("(GET, DEL) lock")
    body = base64.b64encode(b'[[7], {"token": "x"}, {}]').decode()
    push = command("LPUSH", "celery", json.dumps({"body": body, "headers": {"task": "shop.ship", "id": "1"}}))
    assert shown("redis", Capture(push))[0] == "LPUSH celery {Celery job shop.ship(7, token=***)}"


def test_an_http_call_shows_its_fields() -> None:
    capture = Capture(b"POST /pay?k=sesame HTTP/1.1\r\nX-Api-Key: sesame\r\n\r\namount=5", b"HTTP/1.1 201 Created")
    assert shown("http", capture) == ("POST /pay query.k=***, body.amount=5", "status 201")


@pytest.mark.parametrize("service", ["postgres", "redis", "kafka", "http"])
def test_incomplete_bytes_show_no_values(service: str) -> None:
    for sent in (b"*", command("SET", "a", "x" * CAPTURE_MAX)[:CAPTURE_MAX]):
        assert shown(service, Capture(sent)) == ("", "")


def test_two_requests_in_one_process_are_told_apart() -> None:
    labels = RequestLabels()

    def sender(connection: int, paused: str = "") -> str:
        return labels.sender("web", connection, is_second_copy=False, paused=paused)

    assert [labels.start(0), sender(1), sender(2)] == ["A", "A", "A"]
    assert [labels.start(1), sender(2, paused="A")] == ["B", "B"]
    assert [sender(1), sender(2), sender(3)] == ["A", "B", ""]
    assert [labels.end(1), sender(2)] == ["B", "A"]

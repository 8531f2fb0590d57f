"""Two requests conflict whenever their order can matter."""

import pytest

from quorate.explore.common.footprints import Catalog, ForeignKey, merged, stable_name
from quorate.explore.services import footprint_of
from quorate.faults.protocols import mysql_sql
from quorate.faults.protocols import postgres_wire as wire
from quorate.faults.protocols.mysql import MySqlRequest
from quorate.faults.protocols.postgres import PostgresAdapter, PostgresRequest
from quorate.faults.protocols.redis import RedisRequest
from quorate.faults.protocols.sql import analyze

CATALOG = Catalog(frozenset({"report"}), frozenset({"audited"}), (ForeignKey("items", "orders", cascades=True),))


@pytest.mark.parametrize(
    ("statement", "other", "conflicts"),
    [
        ("SELECT * FROM orders", "SELECT * FROM orders", False),
        ("SELECT * FROM orders", "UPDATE orders SET n = 1", True),
        ("SELECT * FROM users", "UPDATE orders SET n = 1", False),
        ("SELECT * FROM users, orders", "UPDATE orders SET n = 1", True),
        ("SELECT * FROM orders FOR UPDATE", "SELECT * FROM orders FOR UPDATE", True),
        ("SELECT * FROM report", "UPDATE orders SET n = 1", True),
        ("SELECT * FROM users", "UPDATE audited SET n = 1", True),
        ("SELECT * FROM items", "DELETE FROM orders", True),
        ("INSERT INTO items VALUES (1)", "INSERT INTO orders VALUES (1)", True),
        ("TABLE orders", "UPDATE orders SET n = 1", True),
        ("SELECT * FROM pg_search_documents", "UPDATE pg_search_documents SET n = 1", True),
        ("SELECT * FROM pg_type", "UPDATE audited SET n = 1", False),
        ("BEGIN", "UPDATE audited SET n = 1", False),
    ],
)
def test_sql(statement: str, other: str, conflicts: bool) -> None:
    requests = [PostgresRequest("", {}, statements=analyze(text).statements) for text in (statement, other)]
    first, second = (footprint_of("postgres", request, CATALOG) for request in requests)
    assert first.conflicts_with(second) == second.conflicts_with(first) == conflicts


@pytest.mark.parametrize(
    ("write", "conflicts"),
    [
        ("UPDATE users SET age = 2, name = 'b' WHERE id = 1", True),
        ('UPDATE users SET (age, "Name") = (1, 2)', True),
        ("UPDATE users SET age = (SELECT 1 WHERE a = b), name=-1", True),
        ("INSERT INTO users VALUES (1) ON CONFLICT (id) DO UPDATE SET name = 'b'", True),
        ("DELETE FROM users", True),
        ("UPDATE users SET nick = name WHERE name = 'a'", False),
    ],
)
def test_an_update_of_a_referenced_column_cascades(write: str, conflicts: bool) -> None:
    keys = [("wallets", "users", "name"), ("cards", "wallets", "owner")]
    catalog = Catalog(foreign_keys=tuple(ForeignKey(a, b, False, frozenset([name])) for a, b, name in keys))
    requests = [PostgresRequest("", {}, statements=analyze(text).statements) for text in ("TABLE cards", write)]
    first, second = (footprint_of("postgres", request, catalog) for request in requests)
    assert first.conflicts_with(second) == conflicts


@pytest.mark.parametrize(
    ("read", "write"),
    [
        ("SELECT * FROM Orders", "UPDATE ORDERS SET n = 1"),
        ("SELECT * FROM users", "UPDATE AUDITED SET n = 1"),
        ("SELECT * FROM ITEMS", "DELETE FROM ORDERS"),
        ("SELECT getstock()", "UPDATE orders SET n = 1"),
        ("SELECT * FROM pg_payments", "UPDATE pg_payments SET n = 1"),
    ],
)
def test_spelling_of_a_name_hides_no_conflict_on_mysql(read: str, write: str) -> None:
    catalog = Catalog(frozenset({"GetStock"}), frozenset({"Audited"}), (ForeignKey("Items", "Orders", cascades=True),))
    requests = [MySqlRequest("", {}, statements=mysql_sql.analyze(text).statements) for text in (read, write)]
    first, second = (footprint_of("mysql", request, merged([catalog])) for request in requests)
    assert first.conflicts_with(second)


@pytest.mark.parametrize(
    ("command", "conflicts"),
    [
        (RedisRequest("GET", {"key": ["job:a3f9"]}), True),
        (RedisRequest("GET", {"key": ["cart"]}), False),
        (RedisRequest("ZUNIONSTORE", {"key": ["sum"]}, write=True), True),
        (RedisRequest("SORT_RO", {"key": ["ids"]}), True),
        (RedisRequest("SCAN", {"key": []}), True),
        (RedisRequest("EVAL", {"key": ["cart"], "script": ["9f2c"]}), True),
        (RedisRequest("GET", {"key": ["job:17"]}, is_queued=True), False),
    ],
)
def test_redis(command: RedisRequest, conflicts: bool) -> None:
    write = footprint_of("redis", RedisRequest("SET", {"key": ["job:17"]}, write=True), CATALOG)
    assert footprint_of("redis", command, CATALOG).conflicts_with(write) == conflicts


@pytest.mark.parametrize(("condition", "tables"), [("1=0", []), ("1=1", ["users"]), ("1=0 or id=1", ["users"])])
def test_a_query_for_only_the_columns_reads_no_table(condition: str, tables: list[str]) -> None:
    (statement,) = mysql_sql.analyze(f"select * from `shop`.`users` where {condition}").statements
    assert statement.tables == tables


def test_a_read_only_block_is_a_long_poll_and_not_a_write() -> None:
    adapter = PostgresAdapter()
    adapter.parse(b"\0\0\0\x09\0\3\0\0\0")
    for prefix, waits in (b"set transaction read only; ", True), (b"", False):
        request = adapter.parse(wire.message(wire.QUERY, prefix + b"do $$ begin perform pg_sleep(1); end $$\0"))
        assert request is not None
        assert (request.blocking, request.write) == (waits, not waits)


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("cache_QmFzZStIYXNo/xwBw+aBcD", "cache_*"),
        ("cache_session0f8fad5b-bdad-469f-a165-70867728950e", "cache_*"),
        ("cache:/api/products/featuredItems", "cache:/api/products/featuredItems"),
        ("/api/v2/orders/17", "/api/v2/orders/*"),
    ],
)
def test_the_generated_parts_of_a_name(name: str, expected: str) -> None:
    assert stable_name(name) == expected

"""The search on real MySQL and MariaDB servers: their store, and the verdicts of the SQL recipes."""

import asyncio
import os
import re
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, suppress
from itertools import product
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pymysql
import pytest
from pymysql.constants import CLIENT
from tests.explore.integration.test_stores import Watcher, changes
from tests.explore.support.mysql_recipes import port_recipe
from tests.explore.support.restores import SEEDS, SIZES, check_restores
from tests.explore.support.scenarios import EXPECTED_FINDINGS, explore, findings_of
from tests.support import databases
from tests.support.clusters import running_cluster
from tests.support.fault_policies import through_proxy
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate.explore.common.footprints import Catalog, ForeignKey
from quorate.explore.services.mysql.store import MySqlStore
from quorate.explore.services.store import StoreBusyError
from quorate.testing import Cluster

pytestmark = [pytest.mark.compat, pytest.mark.timeout(1200)]

SCHEMA = """
    CREATE TABLE `Users` (id int AUTO_INCREMENT PRIMARY KEY, name text, size int AS (length(name)) STORED,
        weight float, active bit(1), token binary(16), settings json, place point, born timestamp(6) NULL,
        kind enum('2', '1'), city varchar(9) CHARACTER SET gbk);
    CREATE TABLE history (id bigint AUTO_INCREMENT PRIMARY KEY, owner int, step text,
        FOREIGN KEY (owner) REFERENCES `Users` (id) ON DELETE CASCADE);
    CREATE TABLE users_seq (next_val bigint); INSERT INTO users_seq VALUES (1);
    CREATE DATABASE `other %s`; CREATE TABLE `other %s`.stock (amount int); INSERT INTO `other %s`.stock VALUES (10);
    CREATE TRIGGER z_first BEFORE INSERT ON `Users` FOR EACH ROW SET NEW.name = concat(NEW.name, 'n');
    CREATE TRIGGER a_second BEFORE INSERT ON `Users` FOR EACH ROW SET NEW.name = concat(NEW.name, 'a');
    CREATE TRIGGER added AFTER INSERT ON `Users` FOR EACH ROW
        INSERT INTO history (owner, step) VALUES (NEW.id, NEW.name);
    INSERT INTO `Users` VALUES (1, 'It''s \\\\An', DEFAULT, 1.2345678, 1, unhex(repeat('ff00', 8)), '{"a": [1]}',
        point(1, 2), now(6), '1', '北京')
"""


@pytest.fixture(scope="module", autouse=True)
def servers_on_path() -> Iterator[None]:
    if reason := databases.why_no_mariadb() or databases.why_no_mysql():
        pytest.skip(reason)
    with pytest.MonkeyPatch.context() as patch:
        for name in (databases.MYSQL_LTS, "mariadb"):
            patch.setenv("PATH", str(databases.INSTALLED / name / "bin"), prepend=os.pathsep)
        yield


@pytest.fixture(scope="module", params=["mysql", "mariadb"])
def cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    with running_cluster(**{request.param: 1}) as started:
        yield started


@pytest.fixture
def url(cluster: Cluster) -> str:
    cluster.mysql.reset()
    execute(cluster.mysql.url, SCHEMA).close()
    return cluster.mysql.url


def execute(url: str, script: str) -> pymysql.Connection[Any]:
    """Run statements on a new connection, and return it."""
    address = urlsplit(url)
    connection = pymysql.connect(
        host=address.hostname,
        port=address.port or 0,
        user=address.username,
        password=address.password or "",
        database=address.path[1:],
        autocommit=True,
        client_flag=CLIENT.MULTI_STATEMENTS,
    )
    with connection.cursor() as cursor:
        cursor.execute(script)
    return connection


def test_restore_fires_no_trigger_and_keeps_every_value(url: str) -> None:
    writes = """
        UPDATE `Users` SET active = 0; UPDATE `other %s`.stock SET amount = 9;
        UPDATE users_seq SET next_val = next_val + 50;
        INSERT INTO `Users` (name) VALUES ('Le')"""
    found = changes(lambda: MySqlStore(url), lambda: execute(url, writes).close())
    assert [line for line in found if not line.startswith("extra row Users")] == [
        "changed row Users (id=1): active is 0, expected 1",
        "changed row other %s.stock: amount is 9, expected 10",
        "extra row history: id=<id>, owner=<id>, step=Lena",
    ]


RANDOM_SCHEMA = """
    CREATE TABLE people (name varchar(20) PRIMARY KEY, weight float, token blob, size int AS (length(token)) STORED);
    CREATE TABLE wallets (id int PRIMARY KEY, owner varchar(20), sum int,
        FOREIGN KEY (owner) REFERENCES people (name) ON UPDATE CASCADE ON DELETE CASCADE);
    CREATE TABLE events (id int, at timestamp(6), body json, PRIMARY KEY (id, at)) PARTITION BY HASH (id) PARTITIONS 2;
    CREATE TABLE audit (line text);
    CREATE TRIGGER added AFTER INSERT ON wallets FOR EACH ROW INSERT INTO audit VALUES (NEW.id % 900);
    CREATE TRIGGER altered AFTER UPDATE ON wallets FOR EACH ROW INSERT INTO audit VALUES ('changed');
    INSERT INTO people (name, weight, token) SELECT concat('u', n), n / 3, X'00ff' FROM {numbers};
    INSERT INTO wallets SELECT n, concat('u', n), 0 FROM {numbers};
    INSERT INTO events SELECT n, now(6), '[1]' FROM {numbers}
"""
RANDOM_STATEMENTS = [
    "UPDATE people SET name = concat(name, '''é{b}') WHERE name = 'u{a}'",
    "UPDATE people SET name = 'U{a}' WHERE name = 'u{a}'",
    "UPDATE people SET token = 'http://127.0.0.1:{b}', weight = 0.1 * {b} WHERE name = 'u{a}'",
    "DELETE FROM people WHERE name = 'u{a}'",
    "REPLACE INTO people (name) VALUES ('u{a}')",
    "UPDATE wallets SET sum = {b} WHERE id <= {a}",
    "INSERT INTO wallets VALUES (9000 + {a}, NULL, {b})",
    "UPDATE events SET id = id + 9000 + {b} WHERE id = {a}",
    "SET time_zone = '+09:00'; DELETE FROM events WHERE id = {a}",
    "BEGIN; DELETE FROM wallets WHERE id = {a}; ROLLBACK",
    "DELETE FROM audit WHERE line = '{a}' LIMIT 1",
    "TRUNCATE audit",
    "ALTER TABLE events TRUNCATE PARTITION p1",
    "CREATE TABLE tenant_{a} (id serial); CREATE VIEW view_{a} AS SELECT * FROM tenant_{a}",
    "CREATE PROCEDURE p{a}() SELECT 1; CREATE INDEX i{a} ON wallets (sum)",
    "ALTER TABLE people ADD extra_{a} int",
    "CREATE USER tenant_{a}",
]


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize("seed", SEEDS)
def test_random_statements_are_undone(cluster: Cluster, size: int, seed: int) -> None:
    url = cluster.mysql.url

    def run(script: str) -> None:
        with suppress(pymysql.IntegrityError):
            execute(url, script).close()

    def dump() -> Counter[str]:
        """Return the server's own definitions, and all rows."""
        lines: Counter[str] = Counter()
        with closing(execute(url, "DO 0")) as connection, connection.cursor() as cursor:
            cursor.execute("SHOW TABLES")
            names = [name for (name,) in cursor.fetchall()]
            queries = [query for name in names for query in (f"SHOW CREATE TABLE {name}", f"SELECT * FROM {name}")]
            queries.append("SELECT trigger_name, TRIM(';' FROM action_statement) FROM information_schema.triggers")
            queries += ["SELECT routine_name FROM information_schema.routines", "SELECT user FROM mysql.user"]
            for query in queries:
                cursor.execute(query)
                lines.update(f"{query} {row}" for row in cursor.fetchall())
        return lines

    cluster.mysql.reset()
    numbers = f"JSON_TABLE('{list(range(size))}', '$[*]' COLUMNS (n FOR ORDINALITY)) AS numbers"
    run(RANDOM_SCHEMA.format(numbers=numbers))
    check_restores(MySqlStore(url), RANDOM_STATEMENTS, run, dump, seed)


@pytest.mark.parametrize("cluster", ["mariadb"], indirect=True)
def test_a_value_of_more_than_half_a_packet_is_restored(url: str) -> None:
    execute(url, "CREATE TABLE files (n int, content longblob) SELECT 0 AS n, repeat('x', 9000000) AS content").close()
    update = "UPDATE files SET n = length(content) + @@max_allowed_packet"
    assert changes(lambda: MySqlStore(url), lambda: execute(url, update).close())[0].endswith("25777216, expected 0")


def test_changed_privileges_and_global_variables_are_gaps(url: str) -> None:
    store, address = MySqlStore(url), urlsplit(url).netloc.rpartition("@")[2]

    def gaps_after(script: str) -> set[str]:
        def client(port: int) -> None:
            execute(url.replace(address, f"127.0.0.1:{port}"), script).close()

        through_proxy("mysql", address, client, Watcher(store))
        asyncio.run(store.read_schema())
        return set(store.gaps)

    execute(url, "CREATE USER clerk; SET GLOBAL max_connect_errors = 100").close()
    try:
        asyncio.run(store.keep_schema())
        assert gaps_after("SET GLOBAL max_connect_errors = 100; CREATE TABLE other (id int)") == set()
        assert gaps_after("SET @@global.max_connect_errors = 101") == {"variable max_connect_errors"}
        assert "account clerk@%" in gaps_after("GRANT SELECT ON history TO clerk")
    finally:
        execute(url, "DROP USER clerk").close()
        asyncio.run(store.close())


def test_a_query_locks_the_gap_where_a_restore_has_deleted_a_row(url: str) -> None:
    async def restore() -> None:
        store = MySqlStore(url)
        try:
            saved = await store.save()
            execute(url, "INSERT INTO history (id) VALUES (77)").close()
            await store.restore(saved)
        finally:
            await store.close()

    asyncio.run(restore())
    # Two transactions can lock one gap, but not one deleted record.
    with closing(execute(url, "BEGIN")) as first, closing(execute(url, "BEGIN")) as second:
        query = "SELECT * FROM history WHERE id = 77 FOR UPDATE NOWAIT"
        assert [connection.cursor().execute(query) for connection in (first, second)] == [0, 0]


def test_a_purged_row_of_a_large_table_is_restored(url: str) -> None:
    async def run() -> None:
        store = MySqlStore(url)
        try:
            await store.take_baselines()
            saved = await store.save()
            execute(url, "DELETE FROM carts WHERE id = 3").close()
            deleted_at = innodb_number("Trx id counter")
            await store.read()
            wait_until(lambda: innodb_number("Purge done for trx's n:o <") > deleted_at, TIMEOUT_S, "the purge")
            await store.restore(saved)
            assert await store.save() == saved
        finally:
            await store.close()

    def innodb_number(label: str) -> int:
        with closing(execute(url, "DO 0")) as connection, connection.cursor() as cursor:
            cursor.execute("SHOW ENGINE INNODB STATUS")
            return int(cursor.fetchall()[0][2].partition(label)[2].split()[0])

    numbers = f"JSON_TABLE('{list(range(SIZES[-1]))}', '$[*]' COLUMNS (id FOR ORDINALITY)) AS numbers"
    execute(url, f"CREATE TABLE carts (PRIMARY KEY (id)) SELECT id FROM {numbers}").close()
    asyncio.run(run())


def test_open_transaction_makes_the_store_busy_and_loses_no_trigger(url: str) -> None:
    async def run() -> Catalog:
        store = MySqlStore(url)
        try:
            saved = await store.save()
            with (
                closing(execute(url, "UPDATE `Users` SET active = 0; BEGIN; SELECT * FROM `Users`")),
                pytest.raises(StoreBusyError),
            ):
                await store.restore(saved)
            owner = execute(url, "XA START 'left'; DELETE FROM `Users`; XA END 'left'; XA PREPARE 'left'")
            asyncio.get_running_loop().call_later(0.3, owner.close)  # A busy server notices a killed client this late.
            await store.restore(saved)
            assert await store.save() == saved
            return await store.catalog()
        finally:
            await store.close()

    catalog = asyncio.run(run())
    assert "stock amount int" in catalog.columns
    assert catalog == Catalog(
        frozenset(), frozenset(["Users"]), (ForeignKey("history", "Users", cascades=True),), columns=catalog.columns
    )


@pytest.mark.parametrize(
    ("service", "name", "fixed"),
    [
        pytest.param(*case, marks=() if case == ("mariadb", "sql_check_then_act", False) else pytest.mark.soak)
        for case in product(
            ["mysql", "mariadb"],
            [name for name in EXPECTED_FINDINGS["recipes"] if name.startswith("sql_")],
            [False, True],
        )
    ],
)
def test_recipe_has_the_same_verdict_as_on_postgres(tmp_path: Path, service: str, name: str, fixed: bool) -> None:
    scenario = port_recipe(name, tmp_path, service)
    if fixed:
        explore(scenario, 0, "--jobs=1", FIXED="1")
    else:
        assert findings_of(scenario, "--jobs=1", FIXED="0") == EXPECTED_FINDINGS["recipes"][name]


def test_transaction_on_myisam_can_be_left_half_done(tmp_path: Path) -> None:
    scenario = port_recipe("sql_check_then_act", tmp_path, "mariadb")
    tables = "(free int) ENGINE = MyISAM; CREATE TABLE tickets (seat int)"
    scenario.write_text("races = false\n" + scenario.read_text().replace("(free int)", tables))
    app = scenario.with_suffix(".py")
    insert = '        db.execute("INSERT INTO tickets VALUES (1)")\n'
    app.write_text(app.read_text().replace("    return 200", f"{insert}    return 200"))
    output = explore(scenario, 1, "--jobs=1", FIXED="1")
    assert re.search(r"web: mysql UPDATE hall .* wrong", output)


def test_upstream_server_needs_the_name_of_its_database(cluster: Cluster, tmp_path: Path) -> None:
    options = f"--upstream=mysql={cluster.mysql.addresses[0]}", "--reset=true"
    variables = cluster.mysql.env() | {"MYSQL_DATABASE": ""}
    assert "MYSQL_DATABASE is not set" in explore(port_recipe("sql_check_then_act", tmp_path), 2, *options, **variables)


def test_defaults_of_clients_do_not_lead_to_the_users_own_server(tmp_path: Path) -> None:
    scenario = port_recipe("sql_check_then_act", tmp_path, "mariadb")
    schema = """schema = 'echo "[$((MYSQL_PORT - MYSQL_TCP_PORT))] $MYSQL_UNIX_PORT"; false'"""
    scenario.write_text(re.sub("schema = .*", schema, scenario.read_text()))
    assert "[0] /dev/null/" in explore(scenario, 3, "--jobs=1", MYSQL_PORT="3306")


def test_report_says_that_a_procedure_is_not_searched_inside(tmp_path: Path) -> None:
    scenario = port_recipe("sql_check_then_act", tmp_path, "mariadb")
    update = "UPDATE hall SET free = free - 1 WHERE free > 0"
    procedure = f"(free int); CREATE PROCEDURE book() {update}"
    scenario.write_text("races = false\n" + scenario.read_text().replace("(free int)", procedure))
    app = scenario.with_suffix(".py")
    app.write_text(app.read_text().replace(update, "CALL book()"))
    assert "of a stored procedure, at web: mysql CALL book" in explore(scenario, 0, "--jobs=1", FIXED="1")


@pytest.mark.parametrize("cluster", ["mariadb"], indirect=True)
@pytest.mark.parametrize(("named", "status"), [("quorate", 1), ("other %s", 3)])
def test_search_of_the_wrong_upstream_database_is_incomplete(
    cluster: Cluster, url: str, tmp_path: Path, named: str, status: int
) -> None:
    execute(url, "CREATE TABLE hall (free int); CREATE TABLE `other %s`.hall (free int)").close()
    scenario = port_recipe("sql_check_then_act", tmp_path)
    scenario.write_text(re.sub("schema = .*", "", scenario.read_text()))
    shared = tmp_path / "_shared.py"
    shared.write_text(shared.read_text().replace("url.path[1:]", '"quorate"'))
    reset = "--reset=python _shared.py 'DELETE FROM hall; INSERT INTO hall VALUES (1)'"
    variables = cluster.mysql.env() | {"MYSQL_DATABASE": named, "FIXED": "0"}
    app = scenario.with_suffix(".py")
    app.write_text(app.read_text().replace("409", "200"))  # Only the data shows the bug.
    output = explore(scenario, status, f"--upstream=mysql={cluster.mysql.addresses[0]}", reset, **variables)
    assert ("MYSQL_DATABASE" in output) == (named != "quorate")

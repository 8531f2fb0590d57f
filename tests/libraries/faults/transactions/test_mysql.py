"""MySQL as a participant: the conformance kit, and what differs from MariaDB.

Most tests share one MySQL 9 server. MySQL 8.4 runs the failover and, with PostgreSQL 18, a selection of the kit.
``make test-databases`` runs all other transaction tests on these servers.
"""

import asyncio
import contextlib
import json
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import aiomysql  # type: ignore[import-untyped]  # aiomysql has no type hints
import asyncmy
import pymysql
import pytest
import uvloop
from pymysql.constants import CLIENT
from tests.libraries.support.bank import INNODB_SECONDS, TRANSACTION_TIMEOUT, until
from tests.libraries.support.database_harnesses import RESTARTS, PostgresHarness, XaHarness
from tests.libraries.support.dropping_proxy import DroppingProxy
from tests.libraries.unit.transactions.memory import MemoryLog
from tests.support.databases import (
    MYSQL_LTS,
    MYSQL_NEWEST,
    POSTGRES_NEWEST,
    MariaDB,
    MySQL,
    NewestPostgres,
    XaServer,
    why_no_mariadb,
    why_no_mysql,
    why_not_installed,
)
from tests.support.limits import TIMEOUT_S

from lab.checkers.conformance import RULES, Conformance, Harness
from quorate import transactions
from quorate.cli.main import main
from quorate.sql.drivers import session_for
from quorate.transactions import Branch, ConfigurationError, Outcome, ParticipantError, VotedNoError
from quorate.transactions.errors import StepTimeoutError
from quorate.transactions.executors.aio import AsyncExecutor
from quorate.transactions.executors.blocking import BlockingExecutor
from quorate.transactions.gtid import RANDOM_BITS, SPACE_MAX, new
from quorate.transactions.protocol.flow import with_timeout
from quorate.transactions.sync import Coordinator

if reason := why_no_mysql() or why_no_mariadb() or why_not_installed(POSTGRES_NEWEST):
    pytestmark = pytest.mark.skip(reason)

ADD = "update counters set n = n + 1 where id = 1"
RESET_CONNECTION = 0x1F
GTIDS = {"gtid-mode": "ON", "enforce-gtid-consistency": "ON"}
_numbers = iter(range(1 << RANDOM_BITS))


@pytest.fixture(scope="module")
def newest(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MySQL]:
    with MySQL(tmp_path_factory.mktemp("mysql") / "server", version=MYSQL_NEWEST) as server:
        yield server


@pytest.fixture(scope="module")
def lts(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MySQL]:
    with MySQL(tmp_path_factory.mktemp("mysql") / "server", GTIDS, MYSQL_LTS) as server:
        yield server


@pytest.fixture(scope="module")
def maria(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MariaDB]:
    with MariaDB(tmp_path_factory.mktemp("mariadb") / "server") as server:
        yield server


@pytest.fixture(scope="module")
def postgres(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NewestPostgres]:
    with NewestPostgres(tmp_path_factory.mktemp("postgres") / "server") as server:
        yield server


def with_counters(server: XaServer) -> Iterator[XaServer]:
    server.query("create table counters (id int primary key, n int not null)")
    server.query("insert into counters values (1, 0), (2, 0)")
    yield server
    left = server.xids()
    XaHarness(server).end_all()
    server.query("drop table counters")
    assert left == []


@pytest.fixture
def mysql(newest: MySQL) -> Iterator[XaServer]:
    yield from with_counters(newest)


@pytest.fixture
def mariadb(maria: MariaDB) -> Iterator[XaServer]:
    yield from with_counters(maria)


@pytest.fixture(params=["mysql", "mariadb"])
def either(request: pytest.FixtureRequest) -> Any:
    return request.getfixturevalue(request.param)


def counter(server: XaServer) -> int:
    return int(server.query("select n from counters where id = 1")[0][0])


def execute(connection: Any, *statements: str) -> list[Any]:
    with connection.cursor() as cursor:
        for statement in statements:
            cursor.execute(statement)
        return list(cursor.fetchall())


def run(flow: Any) -> Any:
    return BlockingExecutor().run(flow)


def opened(server: XaServer, name: str = "stock", **changed: Any) -> contextlib.closing[Any]:
    return contextlib.closing(server.participant(name, **{"ssl_disabled": True, **changed}))


def begun(participant: Any, *statements: str, connection: Any = None) -> Branch:
    branch = Branch(new("facts", time.time(), 600.0, next(_numbers)), participant.name)
    session = participant.connect() if connection is None else session_for(connection)
    run(participant.begin_on(branch, session, TRANSACTION_TIMEOUT))
    execute(session.connection, *statements)
    return branch


def prepared(participant: Any, *statements: str, connection: Any = None) -> Branch:
    branch = begun(participant, *statements, connection=connection)
    run(participant.prepare(branch))
    return branch


def coordinator_of(decisions: MemoryLog, *participants: Any) -> Coordinator:
    return Coordinator(decisions, participants, sweep_every=None, timeout=TRANSACTION_TIMEOUT)


def all_but(*rules: str) -> list[str]:
    assert set(rules) <= {rule.name for rule in RULES}
    return [rule.name for rule in RULES if rule.name not in rules]


# ---- The conformance kit


class TestMySQL(Conformance):
    @pytest.fixture(autouse=True)
    def _server(self, newest: MySQL) -> None:
        self.server = newest

    def make(self) -> Harness:
        return XaHarness(self.server)


@pytest.mark.soak
class TestMySQLAsync(TestMySQL):
    asynchronous = True
    without = RESTARTS


SELECTION = all_but(
    "a_prepared_branch_ends_only_by_commit_or_rollback",
    "another_process_ends_it_when_its_owner_has_died",
    "recover_lists_what_is_prepared_and_nothing_else",
    "a_fenced_branch_cannot_prepare",
    "one_phase_with_a_lost_response_is_not_reported_as_rolled_back",
    RESTARTS[0],
)


@pytest.mark.soak
class TestLongTermSupport(Conformance):
    without = SELECTION

    @pytest.fixture(autouse=True)
    def _server(self, lts: MySQL) -> None:
        self.server = lts

    def make(self) -> Harness:
        return XaHarness(self.server)


@pytest.mark.soak
class TestNewestPostgres(Conformance):
    without = SELECTION

    @pytest.fixture(autouse=True)
    def _server(self, postgres: NewestPostgres) -> None:
        self.server = postgres

    def make(self) -> Harness:
        return PostgresHarness(self.server)


# ---- Configuration


def test_one_transaction_spans_both_kinds(mysql: XaServer, mariadb: XaServer, decisions: MemoryLog) -> None:
    """The coordinator finds the participant of each connection, although they share a driver."""
    with (
        coordinator_of(decisions, mysql.participant("one"), mariadb.participant("other")) as coordinator,
        mysql.connect() as one,
        mariadb.connect() as other,
        coordinator.transaction() as tx,
    ):
        execute(tx.enlist(other), ADD)
        execute(tx.enlist(one), ADD)
    assert (counter(mysql), counter(mariadb)) == (1, 1)


def test_the_other_kind_of_server_is_named(either: XaServer, decisions: MemoryLog) -> None:
    right = either.participant_class.__name__
    wrong = transactions.MariaDB if right == "MySQL" else transactions.MySQL
    message = rf"the server is {right} \d.*, expected {wrong.__name__}; use {right}\(...\), or kind = .{either.kind}"
    with contextlib.closing(wrong("stock", **either.parameters)) as participant:
        # Recovery may be the first to connect.
        for flow in (participant.recover(), participant.check_server()):
            with pytest.raises(ConfigurationError, match=message):
                run(flow)


def test_the_right_to_recover_is_checked_and_dumps_are_warned_of(mysql: XaServer) -> None:
    with mysql.connect(unix_socket=str(mysql.folder / "socket"), user="root") as root:
        execute(root, "create user plain", "grant all on test.* to plain")
        with opened(mysql, user="plain") as stock, pytest.raises(ConfigurationError, match="grant it XA_RECOVER_ADMIN"):
            run(stock.check_server())
        execute(root, "grant xa_recover_admin on *.* to plain")
    with opened(mysql, user="plain") as stock, opened(mysql, user="plain") as recovery:
        branch = prepared(stock, ADD)
        (warning,) = stock.warnings
        assert "a dump that is taken while a branch is prepared" in warning
        with pytest.raises(ParticipantError, match="data_locks"):
            run(recovery.blocking(branch))
        run(recovery.fence(branch))
        run(recovery.commit(branch))
    assert counter(mysql) == 1


def test_every_sql_mode_works(either: XaServer) -> None:
    """Each mode is the server's default, so it applies to recovery's connections too."""
    modes = ["ANSI", "TRADITIONAL", "NO_BACKSLASH_ESCAPES,HIGH_NOT_PRECEDENCE,PAD_CHAR_TO_FULL_LENGTH"]
    if either.kind == "mariadb":
        modes += ["ORACLE", "MSSQL,MAXDB,DB2,POSTGRESQL,EMPTY_STRING_IS_NULL,ONLY_FULL_GROUP_BY"]
    try:
        for number, mode in enumerate(modes):
            either.query(f"set global sql_mode = '{mode},NO_UNSIGNED_SUBTRACTION'")
            either.query("drop table if exists quorate_txn")
            with opened(either) as stock, opened(either) as recovery, either.connect() as own:
                assert run(stock.identity(session_for(own))) == run(recovery.identity())
                run(stock.commit(prepared(stock, ADD, connection=own)))
                run(stock.commit_one_phase(begun(stock, ADD, connection=own)))
                run(stock.rollback(begun(stock, ADD, connection=own)))
                run(stock.rollback(prepared(stock, ADD, connection=own)))
                fenced = begun(stock, ADD)
                run(recovery.fence(fenced))
                assert run(recovery.outcome(fenced)) is Outcome.ABORTED
                branch = prepared(stock, ADD)
                assert [found.branch.gtid for found in run(recovery.recover())] == [branch.gtid]
                assert run(recovery.blocking(branch)).waiters == []
                assert run(recovery.measure())["prepared_branches"] == 1
                run(recovery.tidy(time.time() + 3600, "facts"))
                run(recovery.commit(branch))
                assert set(mode.split(",")) <= set(execute(own, "select @@sql_mode")[0][0].split(","))
            assert counter(either) == 3 * (number + 1), mode
            # The one-phase commit's row, and that of the branch that was prepared during the cleanup.
            assert either.query("select kind from quorate_txn order by kind") == [(0,), (2,)]
    finally:
        either.query("set global sql_mode = default")


# ---- Branches


def test_branch_that_changed_no_row_keeps_its_locks(mysql: XaServer) -> None:
    lock = "select * from counters where id = 1 for update"
    with mysql.connect() as connection:
        # The pitfall: MySQL releases them at the prepare.
        execute(connection, "xa start 'plain'", lock, "xa end 'plain'", "xa prepare 'plain'")
        assert mysql.query(f"{lock} nowait")
        execute(connection, "xa commit 'plain'")
    with opened(mysql) as stock:
        branch = prepared(stock, lock)
        with pytest.raises(pymysql.OperationalError, match="3572"):
            mysql.query(f"{lock} nowait")
        run(stock.commit(branch))


def test_binary_xid_of_another_application_is_listed(mysql: XaServer, decisions: MemoryLog) -> None:
    with mysql.connect() as connection:
        execute(connection, "xa start X'ff80'", ADD, "xa end X'ff80'", "xa prepare X'ff80'")
    with coordinator_of(decisions, mysql.participant("stock")) as coordinator:
        report = coordinator.sweep()
        assert (len(report.foreign), report.unreachable) == (1, {})
    mysql.roll_back_prepared()


@pytest.mark.parametrize("setting", ["xa_detach_on_prepare = off", "autocommit = 0"])
def test_session_settings_do_not_matter(mysql: XaServer, setting: str) -> None:
    with opened(mysql) as stock, opened(mysql) as recovery, mysql.connect() as own:
        execute(own, f"set {setting}")
        run(stock.commit(prepared(stock, ADD, connection=own)))
        run(stock.rollback(prepared(stock, ADD, connection=own)))
        run(recovery.commit(prepared(stock, ADD, connection=own)))
    assert counter(mysql) == 2


@pytest.fixture
def unprivileged(either: XaServer) -> str:
    """Return a user to whom ``init_connect`` applies."""
    with either.connect(unix_socket=str(either.folder / "socket"), user="root") as root:
        execute(root, "create user if not exists app", "grant all on test.* to app")
        if either.kind == "mysql":
            execute(root, "grant xa_recover_admin on *.* to app")
    return "app"


@pytest.mark.parametrize(
    "setting",
    ["init_connect = 'set autocommit = 0'", "sql_safe_updates = 1", "completion_type = 2", "max_join_size = 1"],
)
def test_server_defaults_do_not_affect_recovery(either: XaServer, unprivileged: str, setting: str) -> None:
    with either.connect() as admin:
        execute(admin, "drop table if exists quorate_txn", f"set global {setting}")
        try:
            with opened(either, user=unprivileged) as stock, opened(either, user=unprivileged) as recovery:
                branch, fenced = prepared(stock, ADD), begun(stock, "do 1")
                assert run(recovery.outcome(branch)) is Outcome.PREPARED
                run(recovery.commit(branch))
                run(recovery.fence(fenced))
                assert execute(admin, "select kind from quorate_txn order by kind") == [(0,), (1,)]
                run(recovery.tidy(time.time() + 3600, "facts"))
                assert execute(admin, "select kind from quorate_txn") == []
        finally:
            execute(admin, f"set global {setting.split()[0]} = default")
    assert counter(either) == 1


def test_connection_of_another_user_without_autocommit_is_enlisted(either: XaServer, unprivileged: str) -> None:
    with opened(either) as stock, either.connect(user=unprivileged, autocommit=False) as own:
        run(stock.commit(prepared(stock, ADD, connection=own)))
    assert counter(either) == 1


@pytest.mark.parametrize("names", [["stock"], ["stock", "other"]])
def test_branch_that_a_reconnect_lost_is_reported(either: XaServer, decisions: MemoryLog, names: list[str]) -> None:
    participants = [either.participant(name, ssl_disabled=True) for name in names]

    def add() -> None:
        with coordinator_of(decisions, *participants) as coordinator, coordinator.transaction() as tx:
            connection, *_ = [tx.enlist(name) for name in names]
            execute(connection, ADD)
            connection.close()
            connection.connect()

    with pytest.raises(transactions.HeuristicOutcomeError, match="lost in a reconnect"):
        add()
    assert counter(either) == 0


@pytest.mark.parametrize("ending", ["one phase", "prepare", "with the decision", "rollback"])
def test_new_session_with_the_same_id_is_reported(either: XaServer, decisions: MemoryLog, ending: str) -> None:
    """After a restart of the server, a reconnect can get the old id. A reset has the same effect."""
    stock, other = (either.participant(name, ssl_disabled=True) for name in ("stock", "other"))
    with coordinator_of(stock if ending == "with the decision" else decisions, stock, other) as coordinator:
        tx = coordinator.transaction()
        connection = tx.enlist(stock)
        if ending != "one phase":
            tx.enlist(other)
        connection._execute_command(RESET_CONNECTION, b"")
        connection._read_ok_packet()
        execute(connection, ADD)
        with pytest.raises(transactions.HeuristicOutcomeError, match="later statements perhaps committed"):
            tx.rollback() if ending == "rollback" else tx.commit()
    assert counter(either) == 1


def test_ping_does_not_reconnect_a_pooled_connection(mariadb: XaServer, decisions: MemoryLog) -> None:
    async def add() -> None:
        async with transactions.Coordinator(decisions, [mariadb.participant("stock")], sweep_every=None) as coordinator:
            tx = coordinator.transaction(TRANSACTION_TIMEOUT)
            connection = await tx.enlist("stock")
            connection.close()
            with pytest.raises(pymysql.Error):
                await connection.ping()
            await tx.rollback()

    asyncio.run(add())


@pytest.mark.parametrize("holds_log", [False, True])
def test_unread_error_of_the_application_is_not_taken_for_ours(
    either: XaServer, decisions: MemoryLog, holds_log: bool
) -> None:
    stock, other = (either.participant(name, client_flag=CLIENT.MULTI_STATEMENTS) for name in ("stock", "other"))
    with coordinator_of(stock if holds_log else decisions, stock, other) as coordinator:
        tx = coordinator.transaction()
        tx.enlist(other)
        tx.enlist(stock).query(f"{ADD}; insert into counters select * from counters")
        with pytest.raises(transactions.AbortedError, match="Duplicate entry '1'"):
            tx.commit()
    assert counter(either) == 0


@pytest.mark.parametrize("driver", [aiomysql, asyncmy])
def test_reconnect_by_a_ping_is_not_called_an_abort(mariadb: XaServer, decisions: MemoryLog, driver: Any) -> None:
    """These drivers reconnect by default. The next statement then commits by itself."""

    async def add() -> None:
        participants = [mariadb.participant("stock")]
        async with (
            transactions.Coordinator(
                decisions, participants, sweep_every=None, timeout=TRANSACTION_TIMEOUT
            ) as coordinator,
            coordinator.transaction() as tx,
        ):
            own = await driver.connect(host="127.0.0.1", port=mariadb.port, user="tester", db="test", autocommit=True)
            with contextlib.closing(own):
                session_for(await tx.enlist(own)).disconnect()
                await own.ping()
                await own.query(ADD)

    with pytest.raises(transactions.HeuristicOutcomeError, match="later statements perhaps committed"):
        asyncio.run(add())
    assert counter(mariadb) == 1


def query_with_asyncio(decisions: MemoryLog, participant: Any, query: str) -> Any:
    """Return the first row of a query on a connection that an asyncio coordinator opens."""

    async def ask() -> Any:
        async with (
            transactions.Coordinator(
                decisions, [participant], sweep_every=None, timeout=TRANSACTION_TIMEOUT
            ) as coordinator,
            coordinator.transaction() as tx,
            (await tx.enlist(participant.name)).cursor() as cursor,
        ):
            await cursor.execute(query)
            return await cursor.fetchone()

    return asyncio.run(ask())


@pytest.mark.parametrize("form", ["ssl", "ssl_ca", "option file", "required", "preferred"])
def test_asyncio_uses_the_tls_settings(mysql: XaServer, decisions: MemoryLog, tmp_path: Path, form: str) -> None:
    ca, file = str(mysql.folder / "data/ca.pem"), tmp_path / "my.cnf"
    file.write_text("[client]\nssl-cipher=HIGH\n")
    forms: dict[str, dict[str, Any]] = {
        "ssl": {"ssl": {"ca": ca, "check_hostname": False}},
        "ssl_ca": {"ssl_ca": ca, "ssl_verify_cert": True},
        "option file": {"read_default_file": str(file)},
        "required": {"ssl_mode": "REQUIRED"},
        "preferred": {"ssl_mode": "PREFERRED"},
    }
    _, cipher = query_with_asyncio(
        decisions, mysql.participant("stock", **forms[form]), "show status like 'Ssl_cipher'"
    )
    assert cipher


def test_asyncio_refuses_a_server_without_tls(mariadb: XaServer) -> None:
    with (
        opened(mariadb, ssl_disabled=False, ssl={"check_hostname": False}) as stock,
        pytest.raises(ParticipantError, match="TLS is configured, but the server lacks it"),
    ):
        asyncio.run(stock.aconnect())


def test_the_tls_mode_of_an_option_file_is_carried_out(mariadb: XaServer, decisions: MemoryLog, tmp_path: Path) -> None:
    file = tmp_path / "my.cnf"
    file.write_text("[client]\nssl-mode=REQUIRED\n")
    with opened(mariadb, ssl_disabled=False, read_default_file=str(file)) as stock:
        with pytest.raises(ParticipantError, match="2026"):
            stock.connect()
        with pytest.raises(ParticipantError, match="2026"):
            asyncio.run(stock.aconnect())
    file.write_text("[client]\nssl-mode=PREFERRED\n")
    assert query_with_asyncio(decisions, mariadb.participant("stock", read_default_file=str(file)), "select 1") == (1,)


def test_asyncio_reads_an_option_file_as_recovery_does(mariadb: XaServer, decisions: MemoryLog, tmp_path: Path) -> None:
    """Arguments override the file, values may be quoted, and options need no value."""
    file = tmp_path / "my.cnf"
    file.write_text('[client]\ndatabase=mysql\npassword=""\n[mysql]\nno-auto-rehash\n')
    stock = mariadb.participant("stock", read_default_file=str(file), ssl_disabled=True)
    assert query_with_asyncio(decisions, stock, "select database()") == ("test",)


@pytest.mark.filterwarnings("ignore:Previous unbuffered result")
def test_unread_results_of_the_application_do_not_matter(either: XaServer) -> None:
    """A procedure's rows are followed by a second result, which applications rarely fetch."""
    either.query(f"create procedure add_one() begin {ADD}; select 1; end")
    with opened(either) as stock, either.connect() as own:
        branch = begun(stock, "do 1", connection=own)
        own.cursor().execute("call add_one()")
        run(stock.prepare(branch))
        run(stock.commit(branch))
        branch = begun(stock, ADD, connection=own)
        unbuffered = own.cursor(pymysql.cursors.SSCursor)
        unbuffered.execute("select * from counters")
        run(stock.commit_one_phase(branch))
    assert counter(either) == 2


def test_asyncmy_without_autocommit_is_enlisted_again(either: XaServer, decisions: MemoryLog) -> None:
    async def add_twice() -> None:
        async with (
            transactions.Coordinator(
                decisions, [either.participant("stock")], sweep_every=None, timeout=TRANSACTION_TIMEOUT
            ) as coordinator,
            asyncmy.connect(**either.parameters) as own,
        ):
            for _ in range(2):
                async with coordinator.transaction() as tx, (await tx.enlist(own)).cursor() as cursor:
                    await cursor.execute(ADD)

    asyncio.run(add_twice())
    assert counter(either) == 2


def test_database_name_is_sent_in_the_character_set_of_the_connection(either: XaServer) -> None:
    either.query("create database café")
    with opened(either, database="café", charset="latin1") as stock:
        branch = prepared(stock, "do 1")
        run(stock.commit(branch))
        assert run(stock.outcome(branch)) is Outcome.COMMITTED


def test_outcome_is_right_if_the_server_reads_uncommitted_rows_by_default(either: XaServer) -> None:
    either.query("set global transaction isolation level read uncommitted")
    try:
        with opened(either) as stock:
            branch = prepared(stock, ADD)
            found = run(stock.outcome(branch))
            run(stock.rollback(branch))
    finally:
        either.query("set global transaction isolation level repeatable read")
    assert found is Outcome.PREPARED


def test_deadlock_is_a_no_vote_and_leaves_the_connection_usable(either: XaServer) -> None:
    other_row = ADD.replace("id = 1", "id = 2")
    with opened(either) as stock, either.connect() as own, either.connect() as rival:
        branch = begun(stock, ADD, connection=own)
        # InnoDB rolls back the transaction that has changed less.
        execute(
            rival, "begin", other_row, f"insert into counters values {', '.join(f'({n}, 0)' for n in range(3, 50))}"
        )
        waiting = threading.Thread(target=execute, args=(rival, ADD, "rollback"))
        waiting.start()
        with pytest.raises(pymysql.OperationalError, match="1213"):
            execute(own, other_row)
        waiting.join()
        with pytest.raises(VotedNoError):
            run(stock.prepare(branch))
        run(stock.rollback(branch))
        run(stock.commit(prepared(stock, ADD, connection=own)))
    assert counter(either) == 1


@pytest.mark.parametrize("tls", [False, True])
def test_application_cannot_send_several_statements(mysql: XaServer, decisions: MemoryLog, tls: bool) -> None:
    """PyMySQL's protection against injected statements holds during and after a transaction."""
    with (
        coordinator_of(decisions, mysql.participant("stock", ssl_disabled=not tls, max_open=1)) as coordinator,
        mysql.connect(ssl_disabled=not tls) as own,
    ):
        for what in ("stock", "stock", own):
            with coordinator.transaction() as tx:
                connection = tx.enlist(what)
                assert bool(execute(connection, "show status like 'Ssl_cipher'")[0][1]) == tls
                with pytest.raises(pymysql.ProgrammingError, match="1064"):
                    execute(connection, "do 1; do 2")
                execute(connection, ADD)
        with pytest.raises(pymysql.ProgrammingError, match="1064"):
            execute(own, "do 1; do 2")
    assert counter(mysql) == 3


@pytest.mark.parametrize("tls", [False, True])
def test_step_that_waits_after_its_first_response_times_out(mysql: XaServer, tls: bool) -> None:
    """A backup's global read lock holds up the commit, which is not the first statement of its packet."""
    with opened(mysql, ssl_disabled=not tls) as stock, mysql.connect() as backup:
        branch = prepared(stock, ADD)
        execute(backup, "flush tables with read lock")
        with pytest.raises(StepTimeoutError):
            run(with_timeout(0.2, stock.commit(branch)))
        execute(backup, "unlock tables")
        with contextlib.suppress(transactions.UnknownBranchError):
            run(stock.commit(branch))
        assert run(stock.outcome(branch)) is Outcome.COMMITTED


def test_response_in_several_parts_is_read_under_uvloop(either: XaServer) -> None:
    with opened(either) as stock:
        flow = stock._on_source("parts", "SELECT 1", "DO SLEEP(0.1)")
        assert uvloop.run(AsyncExecutor().run(flow)).rows == [(1,)]


def test_longest_names_have_their_locks_shown(mysql: XaServer) -> None:
    """InnoDB may shorten the key of the witness row, by which the branch is found."""
    with opened(mysql, "n" * 40) as stock:
        branch = Branch(new("s" * SPACE_MAX, time.time(), 600.0, 1), stock.name)
        run(stock.begin_on(branch, stock.connect(), TRANSACTION_TIMEOUT))
        run(stock.prepare(branch))
        until(lambda: run(stock.blocking(branch)).locks, "the locks are listed", pause=INNODB_SECONDS)
        run(stock.rollback(branch))


def test_fence_does_not_wait_for_a_prepared_branch(mysql: XaServer) -> None:
    """MySQL waits at least a second for a row lock, and a sweep fences its branches one after another."""
    waits = "show global status like 'Innodb_row_lock_waits'"
    with opened(mysql) as stock:
        branch = prepared(stock, ADD)
        stock.let_go(branch)
        before = mysql.query(waits)
        run(stock.fence(branch))
        assert mysql.query(waits) == before
        run(stock.rollback(branch))


@pytest.mark.parametrize("setting", ["innodb_flush_log_at_trx_commit", "sync_binlog"])
def test_log_that_is_not_flushed_is_refused(mysql: XaServer, setting: str) -> None:
    mysql.query(f"set global {setting} = 2")
    try:
        with contextlib.closing(Coordinator(mysql.participant("stock"), sweep_every=None)) as coordinator:
            with pytest.raises(ConfigurationError, match=f"{setting} is 2, expected 1"):
                coordinator.start()
            with pytest.raises(ConfigurationError, match=setting):
                coordinator.transaction(TRANSACTION_TIMEOUT).enlist("stock")
    finally:
        mysql.query(f"set global {setting} = 1")


def test_tidy_does_not_wait_for_locked_rows(mysql: XaServer) -> None:
    with opened(mysql) as stock, mysql.connect() as other:
        branch = prepared(stock, ADD)
        rows = ", ".join(f"({n}, 'q.facts.{n}', 'stock', 0)" for n in range(1200))
        mysql.query(f"insert into quorate_txn values {rows}")
        execute(other, "begin", "select * from quorate_txn where until = 7 for update")
        run(stock.tidy(time.time() + 3600, "facts"))
        assert mysql.query("select until from quorate_txn where until < 1200") == [(7,)]
        run(stock.commit(branch))
        assert run(stock.outcome(branch)) is Outcome.COMMITTED


def test_describe_lists_the_waiters_of_one_branch(
    mysql: XaServer, log_store: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "transactions.toml"
    file.write_text(
        f'[transactions]\nspace = "facts"\ndecisions = "{log_store}"\n'
        f'[[participants]]\nname = "stock"\nkind = "mysql"\nport = {mysql.port}\nuser = "tester"\ndatabase = "test"\n'
    )

    def txn(action: str, branch: Branch, *words: str) -> Any:
        assert main(["txn", action, "--config", str(file), branch.gtid.text, *words, "--json"]) == 0
        return json.loads(capsys.readouterr().out)

    def blocking(branch: Branch) -> Any:
        return txn("describe", branch)["branches"][0]["blocking"]

    with opened(mysql) as stock:
        first, second = prepared(stock, ADD), prepared(stock, ADD.replace("id = 1", "id = 2"))
        stock.let_go(first)
    waiting = threading.Thread(target=mysql.query, args=(ADD,))
    waiting.start()
    try:
        until(lambda: blocking(first)["waiters"], "the update is blocked", pause=INNODB_SECONDS)
        (waiter,) = blocking(first)["waiters"]
        assert (waiter["lock"], waiter["statement"]) == ("`test`.`counters`", ADD)
        assert (len(blocking(second)["locks"]), blocking(second)["waiters"]) == (1, [])
    finally:
        for branch in (first, second):
            txn("resolve", branch, "--abort", "--reason", "test")
        waiting.join()


# ---- Restarts and failovers


def test_first_login_after_a_restart(mysql: XaServer, decisions: MemoryLog) -> None:
    """The server has no password in its cache then, and FLUSH PRIVILEGES has the same effect."""
    login = {"user": "guarded", "password": "a test password"}
    with mysql.connect(unix_socket=str(mysql.folder / "socket"), user="root") as root:
        execute(root, "create user guarded identified by 'a test password'", "grant all on *.* to guarded")
    with opened(mysql, **login) as stock:
        branch = prepared(stock, ADD)
        mysql.kill()
        mysql.start()
        stock.let_go(branch)
        run(stock.commit(branch))
    mysql.query("flush privileges")
    with opened(mysql, ssl_disabled=False, **login) as stock:
        assert run(stock.outcome(branch)) is Outcome.COMMITTED

    async def add() -> None:
        address = {"host": "127.0.0.1", "port": mysql.port, "db": "test", "autocommit": True, **login}
        participants = [mysql.participant("stock", **login)]
        async with transactions.Coordinator(
            decisions, participants, sweep_every=None, timeout=TRANSACTION_TIMEOUT
        ) as coordinator:
            # Without TLS, asyncmy needs an earlier login of the same user.
            own = [await aiomysql.connect(**address), await asyncmy.connect(**address)]
            for what in ("stock", *own):
                mysql.query("flush privileges")
                async with coordinator.transaction() as tx, (await tx.enlist(what)).cursor() as cursor:
                    await cursor.execute(ADD)
            for connection in own:
                await connection.ensure_closed()

    mysql.query("flush privileges")
    asyncio.run(add())
    assert counter(mysql) == 4


def test_read_only_server_ends_no_branch(either: XaServer) -> None:
    """The user is privileged, so the server itself would allow each step."""
    with opened(either) as stock, opened(either) as recovery:
        branch, active, alone = prepared(stock, ADD), begun(stock, "do 1"), begun(stock, "do 1")
        either.query("set global read_only = 1")
        try:
            steps = [recovery.commit, recovery.rollback, recovery.fence, recovery.outcome]
            if either.kind == "mysql":
                steps.append(stock.commit)
                for flow in (stock.prepare(active), stock.commit_one_phase(alone)):
                    with pytest.raises(VotedNoError, match="read only"):
                        run(flow)
            for flow in (recovery.recover(), *(step(branch) for step in steps)):
                with pytest.raises(ParticipantError, match="the server is read only, expected the writable source"):
                    run(flow)
            with pytest.raises(ConfigurationError, match="read only"):
                run(recovery.check_server())
        finally:
            either.query("set global read_only = 0")
        run(recovery.commit(branch))
    assert counter(either) == 1


def test_first_check_during_a_failover_is_repeated_on_the_new_source(lts: MySQL, mysql: XaServer) -> None:
    with DroppingProxy(("127.0.0.1", lts.port)) as address, opened(mysql, port=address.port) as stock:
        lts.query("set global read_only = 1")
        try:
            with pytest.raises(ConfigurationError, match="read only"):
                run(stock.check_server())
            address.target = ("127.0.0.1", mysql.port)
            run(stock.commit(prepared(stock, ADD)))
        finally:
            lts.query("set global read_only = 0")
    assert counter(mysql) == 1


def test_branches_are_ended_on_the_promoted_replica(lts: MySQL, tmp_path: Path, decisions: MemoryLog) -> None:
    """The address moves to the replica, while the coordinator's open connections stay on the old source."""
    executed = "select @@gtid_executed"
    settings = {**GTIDS, "server-id": "2", "read-only": "ON"}
    with (
        contextlib.contextmanager(with_counters)(lts) as source,
        MySQL(tmp_path / "replica", settings, MYSQL_LTS) as replica,
        DroppingProxy(("127.0.0.1", source.port)) as address,
    ):
        replica.query(
            f"change replication source to source_host = '127.0.0.1', source_port = {source.port}, "
            "source_user = 'tester', source_auto_position = 1"
        )
        replica.query("start replica")

        def fail_over(when: str, point: str) -> None:
            if (when, point) != ("after", "log: decide") or replica.query("select @@read_only") == [(0,)]:
                return
            source.query("set global read_only = 1")
            until(lambda: replica.query(executed) == source.query(executed), "the replica has caught up", TIMEOUT_S)
            assert len(replica.xids()) == 2
            with opened(replica, "one") as early, pytest.raises(ParticipantError, match="read only"):
                run(early.recover())
            replica.query("stop replica")
            replica.query("set global read_only = 0")
            address.target = ("127.0.0.1", replica.port)

        participants = [source.participant(name, port=address.port, ssl_disabled=True) for name in ("one", "other")]
        try:
            with Coordinator(
                decisions, participants, sweep_every=None, timeout=2 * TRANSACTION_TIMEOUT, watch=fail_over
            ) as coordinator:
                for _ in range(2):
                    with coordinator.transaction() as tx:
                        execute(tx.enlist("one"), ADD)
                        execute(tx.enlist("other"), ADD.replace("id = 1", "id = 2"))
                report = coordinator.sweep()
            assert (report.unreachable, report.heuristic, report.in_doubt) == ({}, [], [])
            assert (replica.query("select n from counters"), replica.xids()) == ([(2,), (2,)], [])
            # The old source has no transaction of its own, so it can follow the new one.
            assert (counter(source), len(source.xids())) == (0, 2)
        finally:
            source.query("set global read_only = 0")
            source.roll_back_prepared()

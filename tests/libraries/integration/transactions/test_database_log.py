"""The decision log inside a participant's database, with real servers. See also ``test_decision_logs``."""

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import aiomysql  # type: ignore[import-untyped]  # aiomysql has no type hints
import asyncpg
import pytest
from tests.libraries.support.bank import START, TRANSACTION_TIMEOUT, Bank, until
from tests.libraries.support.decisions import decide_only, drop_database_logs, lower_keep, stored_records
from tests.support import snippets

from quorate import transactions
from quorate.errors import QuorateError, UsageError
from quorate.transactions.admin.operator import Operator
from quorate.transactions.database_log.losses import MISSING, LossCheck
from quorate.transactions.errors import (
    AbortedError,
    ConnectionBrokenError,
    HeuristicOutcomeError,
    InDoubtError,
    ParticipantError,
)
from quorate.transactions.executors.blocking import BlockingExecutor
from quorate.transactions.gtid import parse
from quorate.transactions.protocol.commit import decide
from quorate.transactions.protocol.participant import Outcome
from quorate.transactions.protocol.records import Decision, DecisionRecord, amended
from quorate.transactions.sync import Coordinator

OUT = "update accounts set balance = balance - 7 where id = 1"
IN = "update accounts set balance = balance + 7 where id = 1"
HOMES = pytest.mark.parametrize("home", ["orders", pytest.param("stock", marks=pytest.mark.slow)])
OTHER = {"orders": "stock", "stock": "orders"}


@pytest.fixture(autouse=True)
def _new_log(bank: Bank) -> Iterator[None]:
    yield
    drop_database_logs(bank)


def coordinator_in(bank: Bank, home: str, kind: Any = Coordinator, **options: Any) -> Any:
    named = {one.name: one for one in bank.participants()}
    return kind(named.pop(home), named.values(), sweep_every=None, timeout=TRANSACTION_TIMEOUT, **options)


def run(connection: Any, statement: str) -> None:
    with closing(connection.cursor()) as cursor:
        cursor.execute(statement)


def move(tx: Any) -> None:
    run(tx.enlist("orders"), OUT)
    run(tx.enlist("stock"), IN)


def abort(coordinator: Coordinator, text: str) -> DecisionRecord:
    """Try to abort, as recovery does with an overdue transaction. Return the stored decision."""
    gtid = parse(text)
    assert gtid is not None
    record = DecisionRecord(gtid, Decision.ABORT, [], gtid.began, "recovery", "it's overdue; \\ é")
    return BlockingExecutor().run(decide(coordinator.engine.log, record, None, 0.0))


def once_at(point: tuple[str, str], act: Callable[[], Any]) -> Callable[[str, str], None]:
    pending = [act]

    def watch(when: str, where: str) -> None:
        if (when, where) == point and pending:
            pending.pop()()

    return watch


@HOMES
def test_only_the_other_database_prepares(bank: Bank, home: str) -> None:
    steps: list[str] = []
    with coordinator_in(bank, home, watch=lambda _, step: steps.append(step)) as coordinator:
        with coordinator.transaction() as tx:
            move(tx)
        assert [branch.participant for branch in stored_records(coordinator)[0].branches] == [OTHER[home]]
    assert {step for step in steps if step.endswith(": prepare")} == {f"{OTHER[home]}: prepare"}
    bank.check(moved=7)
    with coordinator_in(bank, home) as coordinator:
        report = coordinator.sweep()
        assert (report.unreachable, report.unresolved) == ({}, [])


@pytest.mark.slow
@HOMES
def test_transactions_without_a_writing_branch_there(bank: Bank, home: str) -> None:
    with coordinator_in(bank, home) as coordinator:
        for name, statement in (("orders", OUT), ("stock", IN)):
            with coordinator.transaction() as tx:
                run(tx.enlist(name), statement)
        assert stored_records(coordinator) == []
        with coordinator.transaction() as tx:
            run(tx.enlist(home, read_only=True), "select * from accounts")
            run(tx.enlist(OTHER[home]), "update accounts set balance = balance where id = 1")
        assert len(stored_records(coordinator)) == 1
    bank.check(moved=7)


@HOMES
def test_abort_fences_a_slow_coordinator_and_frees_its_rows(bank: Bank, home: str) -> None:
    def recover() -> None:
        assert abort(other, tx.gtid).decision is Decision.ABORT
        query = bank.pg_run if home == "orders" else bank.my_run
        until(lambda: query("select id from accounts where id = 1 for update skip locked"), "the row is free")

    watch = once_at(("before", "log: decide"), recover)
    with coordinator_in(bank, home) as other, coordinator_in(bank, home, watch=watch) as slow:
        tx = slow.transaction()
        move(tx)
        with pytest.raises(AbortedError):
            tx.commit()
        assert stored_records(other)[0].reason == "it's overdue; \\ é"
    bank.check(moved=0)


@HOMES
@pytest.mark.parametrize("horizon", ["before the deadline", "after the deadline"])
def test_branch_sees_a_horizon_that_is_newer_than_its_snapshot(bank: Bank, home: str, horizon: str) -> None:
    with coordinator_in(bank, home) as coordinator:
        tx = coordinator.transaction()
        run(tx.enlist(home, isolation="repeatable read"), "select * from accounts")
        move(tx)
        gtid = tx._txn.gtid
        refuses = horizon == "after the deadline"
        coordinator.executor.run(coordinator.engine.log.forget([], gtid.deadline + (0.001 if refuses else 0)))
        if refuses:
            with pytest.raises(InDoubtError, match="no longer accepts its commit"):
                tx.commit()
            until(lambda: not coordinator.sweep().in_doubt, "recovery rolls back")
        else:
            tx.commit()
    bank.check(moved=0 if refuses else 7)


def test_recovery_waits_for_an_uncommitted_decision(bank: Bank) -> None:
    """A deferred trigger holds the commit after the decision's row is inserted."""
    bank.pg_run(
        "create or replace function held() returns trigger language plpgsql as "
        "'begin perform pg_advisory_xact_lock(48); return null; end'; create constraint trigger held after update on "
        "accounts deferrable initially deferred for each row execute function held()"
    )
    with coordinator_in(bank, "orders") as coordinator, ThreadPoolExecutor(1) as threads, bank.pg() as holder:
        holder.execute("select pg_advisory_lock(48)")
        tx = coordinator.transaction()
        move(tx)
        committing = threads.submit(tx.commit)
        until(lambda: bank.pg_run("select 1 from pg_locks where not granted"), "the commit waits")
        with pytest.raises(QuorateError, match="does not respond"):
            abort(coordinator, tx.gtid)
        holder.execute("select pg_advisory_unlock(48)")
        committing.result()
        assert abort(coordinator, tx.gtid).decision is Decision.COMMIT
    bank.check(moved=7)


@HOMES
@pytest.mark.parametrize("lost", ["request", "response"])
def test_lost_commit_is_resolved_from_the_row(
    bank: Bank, home: str, lost: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with coordinator_in(bank, home) as coordinator:
        database = coordinator.engine.participants[home]
        execute = database._execute

        def losing(session: Any, statement: str, what: str) -> Any:
            if what != "commit with the decision":
                return (yield from execute(session, statement, what))
            if lost == "response":
                yield from execute(session, statement, what)
            raise ConnectionBrokenError("the connection was reset")

        monkeypatch.setattr(database, "_execute", losing)
        tx = coordinator.transaction()
        move(tx)
        if lost == "response":
            tx.commit()
            remembered = [commit.gtid.text for commit in coordinator.engine.log.commits]
            assert remembered == [tx.gtid], "the log knows the commit as its own, to restore it after a failover"
        else:
            with pytest.raises(AbortedError, match=f"{home}: the connection was reset"):
                tx.commit()
    bank.check(moved=7 if lost == "response" else 0)


@pytest.mark.slow
@pytest.mark.parametrize("version", [0, 1])
@pytest.mark.parametrize("lost", ["request", "response"])
def test_retried_compare_and_set_does_not_take_its_own_write_for_a_conflict(
    bank: Bank, version: int, lost: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with coordinator_in(bank, "orders") as coordinator:
        log, execute = coordinator.engine.log, coordinator.executor.run
        execute(log.check())
        if version:
            assert execute(log.write_register("p", "r", 0, b"old"))
        use, losses = log.last_resource.pool.use, [lost]

        def use_with_loss(work: Any) -> Any:
            def attempt(session: Any) -> Any:
                if not losses:
                    return (yield from work(session))
                if losses.pop() == "response":
                    yield from work(session)
                raise ConnectionBrokenError("the connection was reset")

            return use(attempt)

        monkeypatch.setattr(log.last_resource.pool, "use", use_with_loss)
        if lost == "request":
            assert execute(log.write_register("p", "r", version, b"new"))
        else:
            with pytest.raises(ParticipantError, match="lost during a write"):
                execute(log.write_register("p", "r", version, b"new"))
        assert not execute(log.write_register("p", "r", version, b"late"))
        assert execute(log.read_register("p", "r")).value == b"new"


def seem_restarted(bank: Bank) -> None:
    """Change the server's incarnation in the register."""
    changed = "replace(encode(value, 'escape'), '\"incarnation\": \"', '\"incarnation\": \"x')::bytea"
    bank.pg_run(f"update quorate.quorate_registers set value = {changed} where name like '%/server'")


@pytest.mark.slow
def test_late_note_of_the_coordinator_keeps_the_report_of_a_loss(bank: Bank) -> None:
    """Coordinators mark their records as done in batches, perhaps after another process has restored one."""
    with coordinator_in(bank, "orders") as coordinator, coordinator_in(bank, "orders") as other:
        other.sweep()
        with coordinator.transaction() as tx:
            move(tx)
        (record,) = stored_records(coordinator)
        bank.pg_run("delete from quorate.quorate_decisions")
        seem_restarted(bank)
        assert other.sweep().unresolved == [(tx.gtid, "orders", MISSING)]
        coordinator.executor.run(coordinator.engine.log.amend([amended(record, done=True)]))
        assert other.sweep().unresolved == [(tx.gtid, "orders", MISSING)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("took_part", "aborted", "lost"), [(True, False, True), (False, False, False), (False, True, True)]
)
def test_coordinator_restores_its_commit_that_the_log_has_lost(
    bank: Bank, took_part: bool, aborted: bool, lost: bool
) -> None:
    """A restored decision is a loss only if the log's database had a branch, or if recovery has aborted meanwhile."""
    with coordinator_in(bank, "orders") as coordinator:
        with coordinator.transaction() as tx:
            run(tx.enlist("orders", read_only=not took_part), OUT if took_part else "select 1")
            run(tx.enlist("stock"), IN)
        bank.pg_run("delete from quorate.quorate_decisions")
        if aborted:
            assert abort(coordinator, tx.gtid).decision is Decision.ABORT
        check = LossCheck(coordinator.engine.log, coordinator.engine.space)
        assert [gtid.text for gtid in coordinator.executor.run(check.own_commits())] == [tx.gtid]
        (record,) = stored_records(coordinator)
        assert record.decision is (Decision.ABORT if aborted else Decision.COMMIT)
        assert record.heuristic == ({"orders": MISSING} if lost else {})
        assert coordinator.executor.run(check.own_commits()) == []


def test_late_note_of_the_coordinator_does_not_replace_an_abort(bank: Bank) -> None:
    """The log has lost the commit, and recovery has aborted. A commit in its place would hide the loss."""
    with coordinator_in(bank, "orders") as coordinator:
        with coordinator.transaction() as tx:
            move(tx)
        (record,) = stored_records(coordinator)
        bank.pg_run("delete from quorate.quorate_decisions")
        abort(coordinator, tx.gtid)
        coordinator.executor.run(coordinator.engine.log.amend([amended(record, done=True)]))
        assert coordinator.sweep().unresolved == [(tx.gtid, "orders", MISSING)]
        assert stored_records(coordinator)[0].decision is Decision.ABORT


def test_late_note_of_a_lost_abort_does_not_replace_a_commit(bank: Bank) -> None:
    with coordinator_in(bank, "orders") as coordinator:
        with coordinator.transaction() as tx:
            move(tx)
        (record,) = stored_records(coordinator)
        note = DecisionRecord(record.gtid, Decision.ABORT, [], record.at, "recovery", done=True)
        coordinator.executor.run(coordinator.engine.log.amend([note]))
        assert stored_records(coordinator)[0].decision is Decision.COMMIT


def test_emptied_log_is_an_error_and_is_then_set_up_again(bank: Bank) -> None:
    with coordinator_in(bank, "orders") as coordinator:
        log = coordinator.engine.log
        coordinator.executor.run(log.horizon())
        bank.pg_run("delete from quorate.quorate_registers")
        with pytest.raises(QuorateError, match="orders: the decision log was emptied"):
            coordinator.executor.run(log.horizon())
        assert coordinator.executor.run(log.horizon()) < 1


@pytest.mark.slow
def test_invalid_record_is_reported_and_does_not_hide_the_others(bank: Bank) -> None:
    with coordinator_in(bank, "orders") as coordinator:
        # Store the decisions directly. After a real commit, a background thread would settle them at any moment.
        log = coordinator.engine.log
        valid, invalid = coordinator.engine.new_gtid(None), coordinator.engine.new_gtid(None)
        for gtid in (valid, invalid):
            coordinator.executor.run(log.decide(DecisionRecord(gtid, Decision.COMMIT, [], gtid.began, "test")))
        bank.pg_run(f"update quorate.quorate_decisions set record = '{{}}' where gtid = '{invalid.text}'")
        assert [record.gtid for record in stored_records(coordinator)] == [valid]
        assert [line.partition(":")[0] for line in log.unreadable] == [invalid.text]


@pytest.mark.slow
def test_a_transaction_with_an_invalid_record_waits_until_the_record_is_back(bank: Bank) -> None:
    with coordinator_in(bank, "stock") as stalled, coordinator_in(bank, "stock") as recovering:
        tx = stalled.transaction()
        move(tx)
        finish = decide_only(tx)
        try:
            own = f"gtid = '{tx.gtid}'"
            ((record,),) = bank.my_run(f"select hex(record) from quorate_decisions where {own}")
            bank.my_run(f"update quorate_decisions set record = '{{}}' where {own}")
            assert recovering.sweep().unreadable
            assert bank.prepared()
            bank.my_run(f"update quorate_decisions set record = unhex('{record}') where {own}")
            until(lambda: not recovering.sweep().unreadable and not bank.prepared(), "the recovery")
        finally:
            finish()
    bank.check(moved=7)


@pytest.mark.slow
def test_restart_does_not_turn_a_known_heuristic_commit_into_a_loss(bank: Bank) -> None:
    with coordinator_in(bank, "orders") as coordinator:
        coordinator.sweep()
        tx = coordinator.transaction()
        move(tx)
        tx.prepare()
        engine = coordinator.engine
        coordinator.executor.run(engine.participants["stock"].commit(tx._txn.branches[1].branch))
        with pytest.raises(QuorateError, match="decided to abort, but stock committed"):
            tx.rollback()
        coordinator.acknowledge([tx.gtid], "repaired")
        seem_restarted(bank)
        assert coordinator.sweep().unresolved == []


@pytest.mark.slow
def test_deferred_constraint_aborts_the_other_branch(bank: Bank) -> None:
    bank.pg_run("alter table accounts add tag int unique deferrable initially deferred")
    with coordinator_in(bank, "orders") as coordinator:
        tx = coordinator.transaction()
        move(tx)
        run(tx.enlist("orders"), "update accounts set tag = 1")
        with pytest.raises(AbortedError, match="orders: duplicate key"):
            tx.commit()
    bank.check(moved=0)


@pytest.mark.slow
def test_session_settings_do_not_affect_the_decision(bank: Bank) -> None:
    with coordinator_in(bank, "orders") as coordinator, coordinator.transaction() as tx:
        move(tx)
        run(tx.enlist("orders"), "set local search_path = pg_catalog; set local synchronous_commit = off; notify sold")
    bank.check(moved=7)


@pytest.mark.slow
@HOMES
def test_blocking_drivers_and_sqlalchemy(bank: Bank, home: str) -> None:
    import sqlalchemy
    from sqlalchemy.orm import Session

    with coordinator_in(bank, home) as coordinator:
        with bank.pg() as pg, closing(bank.my()) as my, coordinator.transaction() as tx:
            run(tx.enlist(pg), OUT)
            run(tx.enlist(my), IN)
        engines = [sqlalchemy.create_engine(server.url) for server in (bank.postgres, bank.mariadb)]
        with Session() as session, coordinator.transaction() as tx:
            tx.enlist(session)
            for engine, statement in zip(engines, (OUT, IN), strict=True):
                session.execute(sqlalchemy.text(statement), bind_arguments={"bind": engine})
        for engine in engines:
            engine.dispose()
        assert len(stored_records(coordinator)) == 2
    bank.check(moved=14)


@pytest.mark.slow
@HOMES
def test_asyncio_drivers(bank: Bank, home: str) -> None:
    async def main() -> None:
        own: Any = await asyncpg.connect(host="127.0.0.1", port=bank.postgres.port, user="postgres")
        parameters = dict(bank.mariadb.parameters)
        mine = await aiomysql.connect(db=parameters.pop("database"), **parameters)
        async with coordinator_in(bank, home, transactions.Coordinator) as coordinator:
            for pg, my in (("orders", "stock"), (own, mine)):
                async with coordinator.transaction() as tx:
                    await (await tx.enlist(pg)).execute(OUT)
                    async with (await tx.enlist(my)).cursor() as cursor:
                        await cursor.execute(IN)
            assert (await coordinator.sweep()).unreachable == {}
        await own.close()
        mine.close()

    asyncio.run(main())
    bank.check(moved=14)


@pytest.mark.slow
def test_own_commit_in_the_logs_database_is_noticed_before_the_others_vote(bank: Bank) -> None:
    """Only the connection shows such a commit, and it may be lost during the votes."""

    async def main() -> None:
        own: Any = await asyncpg.connect(host="127.0.0.1", port=bank.postgres.port, user="postgres")
        watch = once_at(("before", "stock: prepare"), own.terminate)
        async with coordinator_in(bank, "orders", transactions.Coordinator, watch=watch) as coordinator:
            tx = coordinator.transaction()
            await (await tx.enlist(own)).execute(OUT)
            await own.execute("close all; commit")
            async with (await tx.enlist("stock")).cursor() as cursor:
                await cursor.execute(IN)
            with pytest.raises(HeuristicOutcomeError, match="orders committed on its own connection"):
                await tx.commit()
        await own.close()

    asyncio.run(main())


@pytest.mark.slow
@HOMES
def test_emptied_table_is_reported_as_missing_decisions_and_acknowledged_at_once(
    bank: Bank, home: str, caplog: pytest.LogCaptureFixture
) -> None:
    with coordinator_in(bank, home) as coordinator:
        gtids = []
        for _ in range(3):
            with coordinator.transaction() as tx:
                move(tx)
            gtids.append(tx.gtid)
        (bank.pg_run if home == "orders" else bank.my_run)(f"truncate {coordinator.engine.log._sql.decisions}")
        assert sorted(coordinator.sweep().unresolved) == [(gtid, home, MISSING) for gtid in sorted(gtids)]
        assert caplog.text.count(f"its decision was missing from {home}; its changes there are lost only after") == 3
        assert coordinator.acknowledge(gtids[:1], "intact") == gtids[:1]
        with pytest.raises(UsageError, match="already"):
            coordinator.acknowledge(gtids[::-1], "intact")
        assert sorted(coordinator.acknowledge(None, "intact")) == sorted(gtids[1:])
        assert coordinator.sweep().unresolved == []
    bank.check(moved=21)


@pytest.mark.slow
@HOMES
def test_branch_is_still_shown_as_committed_after_its_witness_is_deleted(bank: Bank, home: str) -> None:
    """An operator who saw it as rolled back would enter its changes a second time."""
    with coordinator_in(bank, home) as coordinator:
        engine, execute = coordinator.engine, coordinator.executor.run
        operator = Operator(engine.participants, engine.log, engine.space, "operator")

        def commit() -> Any:
            tx = coordinator.transaction()
            move(tx)
            record = execute(tx._txn.commit())
            tx._txn.return_sessions()
            return record

        gtid = commit().gtid
        engine.log.commits.clear()
        (bank.pg_run if home == "orders" else bank.my_run)(f"delete from {engine.log._sql.decisions}")
        assert coordinator.sweep().unresolved == [(gtid.text, home, MISSING)]
        execute(engine.log.amend([amended(one, done=True) for one in (execute(engine.log.read(gtid)), commit())]))
        lower_keep(coordinator, -2 * TRANSACTION_TIMEOUT)
        assert coordinator.sweep().forgotten == 1
        assert execute(engine.participants[OTHER[home]].witnesses(engine.space, 0.0)) == {}

        assert [found.outcome for found in execute(operator.examine(gtid)).branches] == [Outcome.COMMITTED]
        assert execute(operator.commit(gtid)).against() == {}
        assert execute(operator.acknowledge(None, "intact"))[0].heuristic == {home: MISSING}


@pytest.mark.slow
@pytest.mark.parametrize(("home", "end"), [("orders", "commit"), ("stock", "commit"), ("orders", "rollback")])
def test_forced_commit_does_not_pass_for_that_of_the_branch_in_the_log(bank: Bank, home: str, end: str) -> None:
    with coordinator_in(bank, home) as coordinator:
        engine, execute = coordinator.engine, coordinator.executor.run
        tx = coordinator.transaction()
        move(tx)
        tx.prepare()
        other = next(enlisted for enlisted in tx._txn.branches if enlisted.name != home)
        execute(other.participant.commit(other.branch))
        execute(engine.log.decide(DecisionRecord(tx._txn.gtid, Decision.COMMIT, [other.branch], 0.0, "operator")))
        with pytest.raises(HeuristicOutcomeError, match=f"decided to commit, but {home} rolled back"):
            getattr(tx, end)()
        assert coordinator.sweep().unresolved == [(tx.gtid, home, "rolled back")]
    assert bank.balances()[0][home == "stock"] == START


@pytest.mark.slow
def test_branch_that_commits_after_the_first_sweep_is_reported(bank: Bank) -> None:
    """Its coordinator had the decision from the old primary. No sweep has preceded the failover."""
    with coordinator_in(bank, "stock") as old, coordinator_in(bank, "stock") as new:
        tx = old.transaction()
        move(tx)
        finish = decide_only(tx)
        old.engine.log.commits.clear()
        bank.my_run("delete from quorate_decisions")
        old.executor.run(new.engine.sweeper._losses.witnesses(new.engine.participants, "new"))
        finish()
        assert new.sweep().unresolved == [(tx.gtid, "stock", MISSING)]


@pytest.mark.slow
def test_sweep_that_cannot_read_the_witnesses_says_so_and_is_repeated(bank: Bank) -> None:
    with coordinator_in(bank, "stock") as coordinator:
        with coordinator.transaction() as tx:
            move(tx)
        coordinator.engine.log.commits.clear()
        bank.my_run("delete from quorate_decisions")
        with coordinator_in(bank, "stock") as partial:
            del partial.engine.participants["orders"]
            assert partial.sweep().unresolved == []
        bank.pg_run("alter table quorate.quorate_txn rename gtid to other")
        assert list(coordinator.sweep().unreachable) == ["orders"]
        bank.pg_run("alter table quorate.quorate_txn rename other to gtid")
        assert coordinator.sweep().unresolved == [(tx.gtid, "stock", MISSING)]


@contextmanager
def second_service(bank: Bank, home: str, space: str) -> Iterator[Coordinator]:
    """Run a service that calls the other database ``billing``. It has made a decision, and has deleted it."""
    log = next(one for one in bank.participants() if one.name == home)
    billing = (
        transactions.MariaDB("billing", **bank.mariadb.parameters)
        if home == "orders"
        else transactions.Postgres("billing", bank.postgres.conninfo)
    )
    with Coordinator(log, [billing], space=space, sweep_every=None, timeout=TRANSACTION_TIMEOUT) as second:
        with second.transaction() as tx:
            run(tx.enlist(home), OUT)
            run(tx.enlist("billing"), IN)
        lower_keep(second, -2 * TRANSACTION_TIMEOUT)
        until(lambda: second.sweep().forgotten, "the second service raises the horizon")
        yield second


@pytest.mark.slow
@HOMES
@pytest.mark.parametrize("evidence", ["witness", "memory"])
def test_second_service_does_not_hide_a_lost_decision(bank: Bank, home: str, evidence: str) -> None:
    with coordinator_in(bank, home) as first:
        if evidence == "memory":
            # The witnesses are compared only once for each incarnation.
            first.sweep()
        for _ in range(2):
            with first.transaction() as tx:
                move(tx)
        if evidence == "witness":
            first.engine.log.commits.clear()
        execute = bank.pg_run if home == "orders" else bank.my_run
        execute(f"delete from {first.engine.log._sql.decisions} where gtid = '{tx.gtid}'")
        with second_service(bank, home, first.engine.space):
            assert first.sweep().unresolved == [(tx.gtid, home, MISSING)]


@pytest.mark.slow
def test_second_service_does_not_take_the_turn_to_sweep(bank: Bank) -> None:
    with coordinator_in(bank, "orders") as first, second_service(bank, "orders", first.engine.space) as second:
        first.engine.sweeper.every = second.engine.sweeper.every = 3600.0
        swept = [one.executor.run(one.engine.sweeper.sweep()) is not None for one in (second, first, second, first)]
        assert swept == [True, True, False, False]


@pytest.mark.slow
def test_witness_rows_of_postgres(bank: Bank) -> None:
    """A branch that has made itself read only inserts none. A sweep creates a table that is gone."""
    with coordinator_in(bank, "stock") as coordinator:
        bank.pg_run("drop schema quorate cascade")
        assert coordinator.sweep().unreachable == {}
        with coordinator.transaction() as reading:
            run(reading.enlist("orders"), "set transaction read only")
            run(reading.enlist("stock"), "update accounts set balance = balance where id = 1")
        with coordinator.transaction() as tx:
            move(tx)
        orders, gtid = coordinator.engine.participants["orders"], tx._txn.gtid
        for before, space, left in ((0, "default", 1), (1, "other", 1), (1, "default", 0)):
            coordinator.executor.run(orders.tidy(gtid.deadline + before, space))
            assert bank.pg_run("select gtid from quorate.quorate_txn where until > 0") == [(tx.gtid,)] * left


@pytest.mark.slow
def test_configuration_file_names_the_database(bank: Bank, tmp_path: Path) -> None:
    file = tmp_path / "transactions.toml"
    file.write_text(
        '[transactions]\nspace = "shop"\ndecisions = "orders"\n'
        f'[[participants]]\nname = "orders"\nkind = "postgres"\nconninfo = "{bank.postgres.conninfo}"\n'
    )
    with Coordinator.from_file(file, sweep_every=None) as coordinator:
        assert coordinator.sweep().unreachable == {}
    assert bank.pg_run("select name from quorate.quorate_registers where name like '%horizon'") == [
        ("shop/quorate-log/horizon",)
    ]


def test_the_documented_example(bank: Bank, capsys: pytest.CaptureFixture[str]) -> None:
    bank.pg_run("drop table if exists orders; create table orders (item text, amount int)")
    bank.my_run("drop table if exists stock")
    bank.my_run("create table stock (item varchar(20) primary key, amount int check (amount >= 0)) engine = InnoDB")
    bank.my_run("insert into stock values ('apples', 10)")
    program = (
        snippets.snippet("fix/transactions.md", "Coordinator(orders")
        .replace("host=db1 dbname=shop user=app", bank.postgres.conninfo)
        .replace('host="db2", database="shop", user="app"', f"**{bank.mariadb.parameters!r}")
        .replace("MariaDB", bank.mariadb.participant_class.__name__)
        .replace("timeout=5", "timeout=60")
    )
    exec(program, {})
    state, _, orders = capsys.readouterr().out.splitlines()  # The error's text depends on the server.
    assert (state, orders) == ("committed", "[('apples', 3)]")
    assert bank.pg_run("select * from orders") == [("apples", 3)]
    assert bank.my_run("select amount from stock") == [(7,)]

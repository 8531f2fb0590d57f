"""A PostgreSQL that holds the decision log, and cannot prepare, fails over to a standby that lacks its last commits."""

import asyncio
from contextlib import closing
from pathlib import Path
from typing import Any

import asyncpg
import pytest
from tests.libraries.faults.transactions.test_failover import Standby
from tests.libraries.support.bank import TRANSACTION_TIMEOUT, Bank, until
from tests.support.databases import Postgres as Server

from quorate import transactions
from quorate.errors import QuorateError
from quorate.transactions import Postgres
from quorate.transactions.database_log.losses import MISSING
from quorate.transactions.sync import Coordinator

NO_SLOTS = {"max_prepared_transactions": "0"}


def move(coordinator: Coordinator) -> str:
    with coordinator.transaction() as tx:
        tx.enlist("orders").execute("update accounts set balance = balance - 7 where id = 1")
        with tx.enlist("stock").cursor() as cursor:
            cursor.execute("update accounts set balance = balance + 7 where id = 1")
    return tx.gtid


def test_lost_commits_are_reported(bank: Bank, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    def coordinator(space: str, *servers: Server) -> Any:
        hosts, ports = ",".join(["127.0.0.1"] * len(servers)), ",".join(str(server.port) for server in servers)
        orders = Postgres("orders", f"host={hosts} port={ports} user=postgres dbname=postgres")
        others = bank.participants()[1:]
        return closing(
            Coordinator(orders, others, space=space, sweep_every=None, timeout=TRANSACTION_TIMEOUT, keep=1e6)
        )

    with Server(tmp_path / "primary", NO_SLOTS) as primary:
        Bank(primary, bank.mariadb).open()
        for space in ("dies", "lives"):
            with coordinator(space, primary) as early:
                early.sweep()
                move(early)
        with Standby(tmp_path / "standby", primary) as standby, coordinator("lives", primary, standby) as living:
            with coordinator("dies", standby) as misled, pytest.raises(QuorateError, match="expected the primary"):
                misled.sweep()
            standby.stop()
            with coordinator("dies", primary) as dying:
                witnessed = move(dying)
            remembered = move(living)
            primary.kill()
            standby.start()
            assert Bank(standby, bank.mariadb).pg_run("select pg_promote()") == [(True,)]

            assert living.sweep().unresolved == [(remembered, "orders", MISSING)]
            with coordinator("dies", standby) as fresh:
                assert fresh.sweep().unresolved == [(witnessed, "orders", MISSING)]
                assert fresh.acknowledge(None, "entered the order again") == [witnessed]
                move(fresh)
                assert fresh.sweep().unresolved == []
    reported = [vars(line)["gtid"] for line in caplog.records if "decision was missing" in line.message]
    assert reported == [remembered, witnessed]


def test_cancelled_wait_for_the_standby_is_repeated_with_asyncpg(bank: Bank, tmp_path: Path) -> None:
    """The commit succeeds with a warning. Only the application's connection waits for the missing standby here."""
    cancel = "select pg_cancel_backend(pid) from pg_stat_activity where wait_event = 'SyncRep'"
    steps: list[str] = []

    async def main(both: Bank) -> None:
        own: Any = await asyncpg.connect(
            host="127.0.0.1", port=both.postgres.port, user="postgres", server_settings={"synchronous_commit": "on"}
        )
        orders, stock = both.participants()
        async with transactions.Coordinator(
            orders, [stock], sweep_every=None, timeout=TRANSACTION_TIMEOUT, watch=lambda _, step: steps.append(step)
        ) as coordinator:
            tx = coordinator.transaction()
            await (await tx.enlist(own)).execute("update accounts set balance = balance - 7 where id = 1")
            async with (await tx.enlist("stock")).cursor() as cursor:
                await cursor.execute("update accounts set balance = balance + 7 where id = 1")
            await asyncio.gather(tx.commit(), asyncio.to_thread(until, lambda: both.pg_run(cancel), "the commit waits"))
        own.terminate()

    with Server(tmp_path / "primary", {"synchronous_standby_names": "gone", "synchronous_commit": "local"}) as primary:
        both = Bank(primary, bank.mariadb)
        both.open()
        asyncio.run(main(both))
        both.check(moved=7)
    assert "orders: read, durably" in steps[: steps.index("stock: commit")]

"""Tests that a participant with the addresses of a primary and its standby survives a PostgreSQL failover."""

from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest
from tests.libraries.support.bank import TRANSACTION_TIMEOUT, Bank, until
from tests.libraries.unit.transactions.memory import MemoryLog
from tests.support.databases import Postgres as Server

from quorate.transactions import Postgres
from quorate.transactions.sync import Coordinator


class Standby(Server):
    """A streaming replica of ``primary``."""

    def __init__(self, folder: Path, primary: Server) -> None:
        self._primary = primary
        super().__init__(folder)

    def create(self) -> None:
        source = ["-h", "127.0.0.1", "-p", str(self._primary.port), "-U", "postgres"]
        self.run(
            [
                self.program("pg_basebackup"),
                *source,
                "-D",
                str(self.folder / "data"),
                "-R",
                "-X",
                "stream",
                "-c",
                "fast",
            ]
        )


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[tuple[Server, Standby]]:
    with Server(tmp_path / "primary") as primary, Standby(tmp_path / "standby", primary) as standby:
        yield primary, standby


def run(server: Server, statement: str) -> list[tuple[object, ...]]:
    with psycopg.connect(server.conninfo, autocommit=True) as connection:
        cursor = connection.execute(statement.encode())
        return cursor.fetchall() if cursor.description else []


def test_decided_transaction_commits_on_the_new_primary(
    bank: Bank, decisions: MemoryLog, pair: tuple[Server, Standby]
) -> None:
    primary, standby = pair
    run(primary, "create table moved (amount int)")

    def fail_over(when: str, point: str) -> None:
        """Fail over once, between the decision and the commit, when the branch is prepared on both servers."""
        if (when, point) == ("before", "orders: commit") and primary.process is not None:
            ((written,),) = run(primary, "select pg_current_wal_lsn()::text")
            until(
                lambda: run(standby, f"select pg_last_wal_replay_lsn() >= '{written}'") == [(True,)],
                "the standby has the prepared branch",
            )
            primary.kill()
            assert run(standby, "select pg_promote()") == [(True,)]

    hosts = f"host=127.0.0.1,127.0.0.1 port={primary.port},{standby.port} user=postgres"
    participants = [Postgres("orders", f"{hosts} dbname=postgres"), *bank.participants()[1:]]
    # Add a second PostgreSQL participant, so that a connection has to be matched to the right one.
    participants.append(Postgres("archive", bank.postgres.conninfo))
    with Coordinator(
        decisions, participants, sweep_every=None, timeout=TRANSACTION_TIMEOUT, watch=fail_over
    ) as coordinator:
        before = psycopg.connect(primary.conninfo, autocommit=True)
        for connection in (before, None):
            with coordinator.transaction(timeout=60) as tx:
                tx.enlist(connection or "orders").execute("insert into moved values (7)")
                with tx.enlist("stock").cursor() as cursor:
                    cursor.execute("update accounts set balance = balance + 7 where id = 1")
        with psycopg.connect(standby.conninfo, autocommit=True) as after, coordinator.transaction() as tx:
            tx.enlist(after).execute("insert into moved values (7)")
            assert [enlisted.name for enlisted in tx._txn.branches] == ["orders"]
    before.close()
    assert run(standby, "select count(*) from moved") == [(3,)]
    assert run(standby, "select gid from pg_prepared_xacts") == []
    assert bank.my_run("select balance from accounts where id = 1") == [(1014,)]

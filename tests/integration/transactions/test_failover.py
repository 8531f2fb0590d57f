"""PostgreSQL fails over to its standby: a participant with both addresses is the cluster, not the machine."""

from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest
from tests.support.bank import Bank, until
from tests.support.databases import Postgres as Server

from quorate.transactions import Postgres
from quorate.transactions.sync import Coordinator


class Standby(Server):
    """Copied from ``primary``, which it follows."""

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


def test_what_was_decided_is_committed_at_the_new_primary(
    bank: Bank, decisions: Path, pair: tuple[Server, Standby]
) -> None:
    primary, standby = pair
    run(primary, "create table moved (amount int)")

    def fail_over(when: str, point: str) -> None:
        """Once, between the decision and the commit: the branch is prepared at both."""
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
    # another one of the kind, so that a connection's own has to be found
    participants.append(Postgres("archive", bank.postgres.conninfo))
    with Coordinator(decisions, participants, sweep_every=None, watch=fail_over) as coordinator:
        before = psycopg.connect(primary.conninfo, autocommit=True)
        for connection in (before, None):
            with coordinator.transaction(timeout=60) as tx:
                tx.enlist(connection or "orders").execute("insert into moved values (7)")
                with tx.enlist("stock").cursor() as cursor:
                    cursor.execute("update accounts set balance = balance + 7 where id = 1")
        with psycopg.connect(standby.conninfo, autocommit=True) as after, coordinator.transaction() as tx:
            tx.enlist(after).execute("insert into moved values (7)")
            assert [part.name for part in tx._txn.parts] == ["orders"]
    before.close()
    assert run(standby, "select count(*) from moved") == [(3,)]
    assert run(standby, "select gid from pg_prepared_xacts") == []
    assert bank.my_run("select balance from accounts where id = 1") == [(1014,)]

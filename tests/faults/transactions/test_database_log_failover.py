"""A PostgreSQL that holds the decision log, and cannot prepare, fails over to a standby that lacks its last commits."""

from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from tests.faults.transactions.test_failover import Standby
from tests.support.bank import TRANSACTION_TIMEOUT, Bank
from tests.support.databases import Postgres as Server

from quorate.errors import QuorateError
from quorate.transactions import Postgres
from quorate.transactions.admin.operator import Operator
from quorate.transactions.database_log.losses import LOST, PERHAPS_LOST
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
            with coordinator("dies", standby) as misled, pytest.raises(QuorateError, match="read only"):
                misled.sweep()
            standby.stop()
            with coordinator("dies", primary) as dying:
                witnessed = move(dying)
            remembered = move(living)
            primary.kill()
            standby.start()
            assert Bank(standby, bank.mariadb).pg_run("select pg_promote()") == [(True,)]

            assert living.sweep().unresolved == [(remembered, "orders", LOST)]
            with coordinator("dies", standby) as fresh:
                assert fresh.sweep().unresolved == [(witnessed, "orders", PERHAPS_LOST)]
                operator = Operator(fresh.engine.participants, fresh.engine.log, "dies", "operator")
                fresh.executor.run(operator.acknowledge(operator.gtid(witnessed), "entered the order again"))
                move(fresh)
                assert fresh.sweep().unresolved == []
    reported = [vars(line)["gtid"] for line in caplog.records if "has lost it" in line.message]
    assert reported == [remembered, witnessed]

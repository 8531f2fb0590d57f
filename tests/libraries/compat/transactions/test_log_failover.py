"""The log's database fails over to a standby that lacks its last commits, after the program that made them has ended.

The other participant is another PostgreSQL, or Kafka.
``tests/libraries/faults/transactions/test_database_log_failover.py`` has MariaDB.
"""

import json
from contextlib import suppress
from pathlib import Path

import pytest
from tests.libraries.compat.transactions.kafka_shop import Shop
from tests.libraries.faults.transactions.test_failover import Standby, run
from tests.libraries.support.decisions import lower_keep
from tests.support.databases import Postgres as Server
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate.cli.main import main
from quorate.transactions import AbortedError, Postgres
from quorate.transactions.sync import Coordinator


def run_second_service(server: Server, space: str) -> None:
    """Raise the horizon past all earlier transactions, as a service does that shares only the log's database."""
    home, billing = (Postgres(name, server.conninfo) for name in ("home", "billing"))
    with Coordinator(home, [billing], space=space, sweep_every=None) as second:
        with second.transaction(TIMEOUT_S) as tx:
            for name in ("home", "billing"):
                tx.enlist(name).execute(f"insert into home values ('second {name}')")
        lower_keep(second, -2 * TIMEOUT_S)
        wait_until(lambda: second.sweep().forgotten > 0, TIMEOUT_S, "the second service deletes its decision")


def test_every_split_transaction_is_listed(shop: Shop, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    def txn(*words: str) -> tuple[int, str]:
        return main(["txn", *words, "--config", str(shop.file)]), capsys.readouterr().out

    def write(coordinator: Coordinator, other: str, item: str) -> str:
        with coordinator.transaction(TIMEOUT_S) as tx:
            tx.enlist("home").execute(f"insert into home values ('{item}')")
            if other == "events":
                tx.enlist(other).send(shop.name, item)
            else:
                tx.enlist(other).execute(f"insert into {shop.name} values ('{item}')")
        return tx.gtid

    def configure(server: Server) -> None:
        shop.configure(f'[[participants]]\nname = "home"\nkind = "postgres"\nconninfo = "{server.conninfo}"')
        shop.file.write_text(shop.file.read_text().replace(f'"{shop.decisions}"', '"home"'))

    others = ("orders", "events")
    with Server(tmp_path / "primary") as primary:
        run(primary, "create table home (item text unique deferrable initially deferred)")
        configure(primary)
        with Coordinator.from_file(shop.file, sweep_every=None) as old:
            for other in others:
                write(old, other, f"kept {other}")
            with Standby(tmp_path / "standby", primary) as standby:
                standby.stop()
                lost = [write(old, other, f"lost {other} {number}") for number in range(2) for other in others]
                for other in others:
                    # The other branch is prepared, and then rolled back.
                    with suppress(AbortedError):
                        write(old, other, "lost orders 1" if other == "events" else "lost events 1")
                old.close()
                primary.kill()
                standby.start()
                assert run(standby, "select pg_promote()") == [(True,)]
                configure(standby)
                run_second_service(standby, old.engine.space)

                status, report = txn("sweep", "--json")
                listed = sorted(one["gtid"] for one in json.loads(report)["heuristics"])
                assert (status, listed) == (1, sorted(lost))
                assert txn("list")[1].count("home decision was missing") == 4
                status, closed = txn("resolve", *lost[:2], "--acknowledge", "--reason", "entered again")
                assert (status, closed.count("is closed"), txn("sweep")[0]) == (0, 2, 1)
                assert txn("resolve", "--acknowledge", "--reason", "which?")[0] == 2
                assert txn("resolve", "--all", "--abort", "--reason", "only one")[0] == 2
                status, closed = txn("resolve", "--all", "--acknowledge", "--reason", "entered again", "--json")
                assert (status, sorted(one["gtid"] for one in json.loads(closed)["transactions"])) == (
                    0,
                    sorted(lost[2:]),
                )
                with Coordinator.from_file(shop.file, sweep_every=None) as new:
                    write(new, "events", "later")
                assert txn("sweep")[0] == 0
    assert shop.events() == ["kept events", "lost events 0", "lost events 1", "later"]
    shop.sql("drop schema quorate cascade")

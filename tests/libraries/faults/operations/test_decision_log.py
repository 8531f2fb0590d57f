"""The operator matrix for the replicated decision log: mistakes with its data, over PostgreSQL and MariaDB.

No transaction ends half committed. Recovery finishes it, or leaves it prepared until a step of the runbook does. The
hardest case is a transaction that only PostgreSQL has committed, because PostgreSQL cannot be asked about it.
"""

import logging
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.libraries.faults.chaos.transactions.transfer_worker import AMOUNT, move
from tests.libraries.faults.transactions.test_txn_cli import TxnCli
from tests.libraries.support.bank import TRANSACTION_TIMEOUT, Bank, until
from tests.libraries.support.bank_fixtures import bank, servers
from tests.support.clusters import running_cluster, store_client
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT

from quorate.common.time_units import MILLISECOND
from quorate.servers.kv.protocol.decisions import prefix_of
from quorate.testing import KvService
from quorate.transactions import Branch, Postgres
from quorate.transactions.gtid import parse
from quorate.transactions.protocol import enrollments
from quorate.transactions.sync import Coordinator

__all__ = ["bank", "servers"]

EIGHT_DAYS = 8 * 86400.0
SHORT = 0.5


class Application(TxnCli):
    """An application whose decision log is in a store of its own."""

    def __init__(self, bank: Bank, folder: Path, capture: pytest.CaptureFixture[str], store: KvService) -> None:
        folder.mkdir()
        super().__init__(bank, folder, capture, store.hosts)
        self.store = store

    def snapshot(self) -> dict[str, bytes]:
        """Return a copy of the decision log."""
        with store_client(self.store) as client:
            return {item.key: item.value for item in client.coordinator.decisions(client.list, prefix_of("default"))}

    def restore(self, snapshot: dict[str, bytes]) -> None:
        """Replace the decision log with a copy."""
        with store_client(self.store) as client:
            for key in self.snapshot():
                client.coordinator.decisions(client.delete, key)
            for key, value in snapshot.items():
                client.coordinator.decisions(client.put, key, value)

    def coordinator(self) -> Coordinator:
        return Coordinator.from_file(self.file, sweep_every=None, timeout=TRANSACTION_TIMEOUT)

    def half_committed(self, at: str = "orders", account: int = 1) -> str:
        """Kill a coordinator after its decision, and apply that at one participant only."""
        text = self.crash_transaction("after", "log: decide", account, SHORT)
        gtid = parse(text)
        assert gtid is not None
        with self.coordinator() as coordinator:
            coordinator.executor.run(coordinator.engine.participants[at].commit(Branch(gtid, at)))
        return text

    def refuses(self, gtid: str, why: str = enrollments.UNKNOWN_ENROLLMENT) -> None:
        """Check that every command reports the transaction, and that none ends it."""
        until(lambda: {"gtid": gtid, "why": why} in self.json("sweep")[1]["orphaned"], "it is reported", TIMEOUT_S, 0.2)
        status, out, _ = self.run("sweep")
        assert (status, why in out) == (1, True)
        assert why in self.run("describe", gtid)[1]
        for how in ("--abort", "--commit"):
            assert "add --force" in self.error_of("resolve", gtid, how, "--reason", "x")
        assert gtid in self._known()

    def recovers(self, gtid: str) -> None:
        until(lambda: self.run("sweep")[1] and gtid not in self._known(), "recovery ends it", TIMEOUT_S, 0.2)

    def force_commit(self, gtid: str) -> None:
        status, out, err = self.run("resolve", gtid, "--commit", "--force", "--reason", "the other part is there")
        assert status == 0, out + err

    def python(self, program: str) -> str:
        """Run a program that has the configuration file as its argument, and return its output."""
        command = [sys.executable, "-c", program, str(self.file)]
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=TIMEOUT_S)
        assert done.stderr.count("Traceback") == 0, done.stderr
        return done.stdout


@pytest.fixture
def shop(bank: Bank, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Iterator[Application]:
    with running_cluster(kv=1) as running:
        yield Application(bank, tmp_path / "shop", capsys, running.kv)


@pytest.fixture
def blog(bank: Bank, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Iterator[Application]:
    """Another application with the same space and the same participants."""
    with running_cluster(kv=1) as running:
        yield Application(bank, tmp_path / "blog", capsys, running.kv)


def test_empty_volume_that_is_mounted_later(shop: Application) -> None:
    gtid = shop.half_committed()
    unmounted = shop.snapshot()
    shop.restore({})
    shop.refuses(gtid)
    assert "of another decision log" in shop.run("list")[1]
    with shop.coordinator() as coordinator:
        assert move(coordinator, 2, AMOUNT) == "committed"
    shop.restore(unmounted)
    shop.recovers(gtid)
    shop.bank.check(moved=2 * AMOUNT)


@pytest.mark.parametrize(
    ("at", "why"),
    [
        ("orders", enrollments.UNKNOWN_ENROLLMENT),
        pytest.param(
            "stock", "it is committed at stock, but this decision log has no decision", marks=pytest.mark.soak
        ),
    ],
    ids=["postgres", "mariadb"],
)
def test_old_snapshot(shop: Application, at: str, why: str) -> None:
    with shop.coordinator() as coordinator:
        assert move(coordinator, 2, AMOUNT) == "committed"
    snapshot = shop.snapshot()
    gtid = shop.half_committed(at)
    shop.restore(snapshot)
    shop.refuses(gtid, why)
    shop.force_commit(gtid)
    shop.bank.check(moved=2 * AMOUNT)


def test_old_snapshot_under_a_running_coordinator(
    shop: Application, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(enrollments, "ENROLLMENT_EXTENSION", 1 * MILLISECOND)
    with shop.coordinator() as coordinator:
        assert move(coordinator, 2, AMOUNT) == "committed"
        snapshot = shop.snapshot()
        assert move(coordinator, 2, AMOUNT) == "committed"
        gtid = shop.half_committed()
        shop.restore(snapshot)
        assert [move(coordinator, 2, AMOUNT) for _ in range(2)] == ["aborted", "committed"]
        shop.refuses(gtid)
    assert any(line.levelno == logging.ERROR and "restored from an old copy" in line.message for line in caplog.records)
    shop.force_commit(gtid)
    shop.bank.check(moved=4 * AMOUNT)


@pytest.mark.soak
def test_swapped_directories(shop: Application, blog: Application) -> None:
    """The applications share their participants, so each finishes the transaction of the log that it has."""
    ours, theirs = shop.half_committed(account=1), blog.half_committed(account=2)
    aside = shop.snapshot()
    shop.restore(blog.snapshot())
    blog.restore(aside)
    shop.refuses(ours)
    shop.recovers(theirs)
    blog.recovers(ours)
    shop.bank.check(moved=2 * AMOUNT)


@pytest.mark.soak
def test_directory_of_another_application(shop: Application, blog: Application) -> None:
    with blog.coordinator() as coordinator:
        assert move(coordinator, 2, AMOUNT) == "committed"
    gtid = shop.half_committed()
    blog.refuses(gtid)
    shop.recovers(gtid)
    shop.bank.check(moved=2 * AMOUNT)


@pytest.mark.soak
def test_log_deleted_by_hand(shop: Application) -> None:
    undecided = shop.crash_transaction("before", "log: decide", 2, SHORT)
    gtid = shop.half_committed()
    shop.restore({})
    shop.refuses(gtid)
    shop.refuses(undecided)
    shop.force_commit(gtid)
    assert shop.run("resolve", undecided, "--abort", "--force", "--reason", "no part is there")[0] == 0
    shop.bank.check(moved=AMOUNT)


@pytest.mark.soak
@pytest.mark.parametrize("skew", [EIGHT_DAYS, -EIGHT_DAYS])
def test_recovery_with_a_wrong_clock(shop: Application, skew: float) -> None:
    shop.crash_transaction("before", "log: decide", 2, 600.0)
    shop.half_committed()
    program = f"""if True:
        import sys, time
        time.time = lambda correct=time.time: correct() + {skew}
        from quorate.cli.main import main
        main(["txn", "sweep", "--config", sys.argv[1]])
    """
    until(lambda: shop.python(program) and not shop._known(), "recovery ends both", TIMEOUT_S)
    shop.bank.check(moved=AMOUNT)


def test_coordinator_with_a_wrong_clock(
    shop: Application, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """MariaDB refuses such a coordinator. Without MariaDB it commits, but cannot raise the log's horizon."""
    correct = time.time

    def transact(skew: float) -> None:
        monkeypatch.setattr(time, "time", lambda: correct() + skew)
        participants = [Postgres(name, shop.bank.postgres.conninfo) for name in ("out", "in")]
        with Coordinator(shop.decisions, participants, sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
            coordinator.sweep()
            with coordinator.transaction() as tx:
                tx.enlist("out").execute("update accounts set balance = balance - 1 where id = 1")
                tx.enlist("in").execute("update accounts set balance = balance + 1 where id = 2")

    for skew in (-EIGHT_DAYS, 0.0, EIGHT_DAYS, EIGHT_DAYS + 3600):
        transact(skew)
    with shop.coordinator() as coordinator:
        assert move(coordinator, 3, AMOUNT) == "aborted"
    transact(0.0)
    assert "is ahead of that of" in caplog.text
    assert shop.run("list")[1] == "nothing is unfinished\n"
    shop.bank.check(moved=0)


def test_sweep_with_a_fast_clock_keeps_a_decision_whose_deadline_is_ahead(
    shop: Application, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Coordinator.from_file(shop.file, sweep_every=None, timeout=3600.0) as coordinator:
        assert move(coordinator, 1, AMOUNT) == "committed"
    with monkeypatch.context() as patch:
        patch.setattr(time, "time", lambda correct=time.time: correct() + EIGHT_DAYS)
        assert shop.json("sweep")[1]["forgotten"] == 0
    with shop.coordinator() as coordinator:
        assert move(coordinator, 2, AMOUNT) == "committed"

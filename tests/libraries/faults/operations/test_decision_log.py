"""The operator matrix for a decision log in a file: mistakes with its volume, over PostgreSQL and MariaDB.

No transaction ends half committed. Recovery finishes it, or leaves it prepared until a step of the runbook does. The
hardest case is a transaction that only PostgreSQL has committed, because PostgreSQL cannot be asked about it.
"""

import logging
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest
from tests.libraries.faults.chaos.transactions.transfer_worker import AMOUNT, move
from tests.libraries.faults.transactions.test_txn_cli import TxnCli
from tests.libraries.support.bank import TRANSACTION_TIMEOUT, Bank, until
from tests.libraries.support.bank_fixtures import bank, servers
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT

from quorate.common.time_units import MILLISECOND
from quorate.errors import StorageError
from quorate.transactions import Branch, Postgres
from quorate.transactions.gtid import parse
from quorate.transactions.logs.local import LocalLog
from quorate.transactions.protocol import enrollments
from quorate.transactions.sync import Coordinator

__all__ = ["bank", "servers"]

EIGHT_DAYS = 8 * 86400.0
SHORT = 0.5


class Application(TxnCli):
    """An application whose decision log is on a volume of its own."""

    def __init__(self, bank: Bank, folder: Path, capture: pytest.CaptureFixture[str]) -> None:
        folder.mkdir()
        super().__init__(bank, folder, capture, "./volume/decisions")
        self.volume = folder / "volume"
        self.log = self.volume / "decisions"
        self.restart()

    def coordinator(self) -> Coordinator:
        return Coordinator.from_file(self.file, sweep_every=None, timeout=TRANSACTION_TIMEOUT)

    def restart(self) -> None:
        """Open the log as a starting program does, which creates it if it is missing."""
        LocalLog(self.log).close()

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
def shop(bank: Bank, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Application:
    return Application(bank, tmp_path / "shop", capsys)


@pytest.fixture
def blog(bank: Bank, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Application:
    """Another application with the same space and the same participants."""
    return Application(bank, tmp_path / "blog", capsys)


def test_empty_volume_that_is_mounted_later(shop: Application, tmp_path: Path) -> None:
    gtid = shop.half_committed()
    shop.volume.rename(tmp_path / "unmounted")
    shop.restart()
    shop.refuses(gtid)
    assert "of another decision log" in shop.run("list")[1]
    with shop.coordinator() as coordinator:
        assert move(coordinator, 2, AMOUNT) == "committed"
    shutil.rmtree(shop.volume)
    (tmp_path / "unmounted").rename(shop.volume)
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
    snapshot = shop.log.read_bytes()
    gtid = shop.half_committed(at)
    shop.log.write_bytes(snapshot)
    shop.refuses(gtid, why)
    shop.force_commit(gtid)
    shop.bank.check(moved=2 * AMOUNT)


def test_old_snapshot_under_a_running_coordinator(
    shop: Application, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(enrollments, "ENROLLMENT_EXTENSION", 1 * MILLISECOND)
    with shop.coordinator() as coordinator:
        assert move(coordinator, 2, AMOUNT) == "committed"
        shutil.copy(shop.log, tmp_path / "snapshot")
        assert move(coordinator, 2, AMOUNT) == "committed"
        gtid = shop.half_committed()
        (tmp_path / "snapshot").replace(shop.log)
        assert [move(coordinator, 2, AMOUNT) for _ in range(2)] == ["aborted", "committed"]
        shop.refuses(gtid)
    assert any(line.levelno == logging.ERROR and "restored from an old copy" in line.message for line in caplog.records)
    shop.force_commit(gtid)
    shop.bank.check(moved=4 * AMOUNT)


@pytest.mark.soak
def test_swapped_directories(shop: Application, blog: Application, tmp_path: Path) -> None:
    """The applications share their participants, so each finishes the transaction of the log that it has."""
    ours, theirs = shop.half_committed(account=1), blog.half_committed(account=2)
    shop.volume.rename(tmp_path / "aside")
    blog.volume.rename(shop.volume)
    (tmp_path / "aside").rename(blog.volume)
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
def test_file_deleted_by_hand(shop: Application) -> None:
    undecided = shop.crash_transaction("before", "log: decide", 2, SHORT)
    gtid = shop.half_committed()
    with shop.coordinator() as running:
        shop.log.unlink()
        with pytest.raises(StorageError, match="No such file"):
            running.sweep()
    assert "there is no decision log at" in shop.error_of("sweep")
    shop.restart()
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
        with Coordinator(shop.log, participants, sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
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


def test_full_disk(shop: Application) -> None:
    outcome = shop.python("""if True:
        import resource, sys
        from tests.libraries.faults.chaos.transactions.transfer_worker import AMOUNT, Coordinator, move
        from quorate.common.time_units import MINUTE
        from quorate.transactions.protocol import commit

        def fill(when, point):
            if point == "log: decide":
                resource.setrlimit(resource.RLIMIT_FSIZE, (1, 1))

        commit.DECISION_TIMEOUT = -10 * MINUTE
        with Coordinator.from_file(sys.argv[1], sweep_every=None, timeout=600.0, watch=fill) as coordinator:
            print(move(coordinator, 1, AMOUNT))
    """)
    assert outcome == "doubt\n"
    (one,) = shop.json("list")[1]["transactions"]
    assert one["state"] == "undecided, in its time"
    assert shop.run("resolve", one["gtid"], "--abort", "--reason", "instead of waiting for the deadline")[0] == 0
    shop.bank.check(moved=0)

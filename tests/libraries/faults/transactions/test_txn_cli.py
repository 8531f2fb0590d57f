"""Tests of `quorate txn` on real databases, with killed coordinators, manually ended branches and foreign branches."""

import http.client
import json
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pymysql
import pytest
from prometheus_client.parser import text_string_to_metric_families
from scripts import metrics_reference
from tests.libraries.support.bank import INNODB_SECONDS, Bank, until
from tests.libraries.support.bank_fixtures import only_mariadb
from tests.libraries.support.deadlines import SLACK
from tests.support.clusters import running_cluster
from tests.support.console import PAGES, Ui, log_in
from tests.support.console import shown as console_page
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT, free_ports

from quorate.cli.commands.txn import needs_operator
from quorate.cli.main import main
from quorate.testing import KvService
from quorate.transactions.gtid import parse
from quorate.transactions.protocol.flow import gather
from quorate.transactions.protocol.recovery import SweepReport
from quorate.transactions.sync import Coordinator

AMOUNT = 7
"""The amount that tests/libraries/faults/chaos/transactions/transfer_worker.py transfers."""


class TxnCli:
    """Runs `quorate txn` with a configuration file, as an operator would."""

    def __init__(self, bank: Bank, folder: Path, capture: pytest.CaptureFixture[str], decisions: str) -> None:
        self.bank = bank
        self.folder = folder
        self.decisions = decisions
        self._capture = capture
        self.file = folder / "transactions.toml"
        self.write()

    def write(
        self,
        postgres: str = "",
        mariadb_port: int = 0,
        space: str = "default",
        keep: float = 60.0,
        sweep_every: float = 10.0,
    ) -> None:
        self.file.write_text(
            f"""
            [transactions]
            space = "{space}"
            decisions = "{self.decisions}"
            keep = {keep}
            sweep_every = {sweep_every}

            [[participants]]
            name = "orders"
            kind = "postgres"
            conninfo = "{postgres or self.bank.postgres.conninfo}"

            [[participants]]
            name = "stock"
            kind = "{self.bank.mariadb.kind}"
            port = {mariadb_port or self.bank.mariadb.port}
            user = "tester"
            database = "test"
            """
        )

    def run(self, action: str, *words: str) -> tuple[int, str, str]:
        status = main(["txn", action, "--config", str(self.file), *words])
        out, err = self._capture.readouterr()
        return status, out, err

    def json(self, action: str, *words: str) -> tuple[int, Any]:
        status, out, err = self.run(action, *words, "--json")
        assert err == ""
        return status, json.loads(out)

    def error_of(self, action: str, *words: str, status: int = 2) -> str:
        """Run a command that must fail, and return its one-line error message."""
        found, out, err = self.run(action, *words)
        assert (found, out) == (status, ""), err
        assert err.startswith("quorate: ")
        assert err.count("\n") == 1
        return err.removeprefix("quorate: ").rstrip("\n")

    def crash_transaction(self, when: str, point: str, account: int = 1, timeout: float = 2.0) -> str:
        """Run a transaction whose coordinator is killed at the given point, and return its ID."""
        task: dict[str, Any] = {
            "postgres": self.bank.postgres.conninfo, "mariadb": self.bank.mariadb.parameters,
            "decisions": self.decisions, "account": account, "strike": [when, point], "timeout": timeout,
        }  # fmt: skip
        known = self._known()
        words = [sys.executable, "-m", "tests.libraries.faults.chaos.transactions.transfer_worker", json.dumps(task)]
        done = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, timeout=TIMEOUT_S)
        assert done.returncode == -9, done
        (name,) = self._known() - known
        return name

    def _known(self) -> set[str]:
        found = {str(name).rpartition("/")[0] for (name,) in self.bank.pg_run("select gid from pg_prepared_xacts")}
        return found | {gtrid.decode() for _, gtrid, _ in self.bank.mariadb.xids()}

    def wait_for_detach(self) -> None:
        """Wait until MariaDB has detached the branch, because only then can another session end it."""
        until(
            lambda: self.bank.my_run(
                "select count(*) from information_schema.innodb_trx where trx_mysql_thread_id = 0"
            )[0][0],
            "the branch is detached",
            pause=INNODB_SECONDS,
        )


@pytest.fixture
def cli(bank: Bank, log_store: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> TxnCli:
    return TxnCli(bank, tmp_path, capsys, log_store)


def test_undecided_transaction_is_listed_shown_and_aborted(cli: TxnCli) -> None:
    gtid = cli.crash_transaction("before", "log: decide", timeout=600)
    status, found = cli.json("list")
    (one,) = found["transactions"]
    assert status == 0
    assert (one["gtid"], one["decision"], one["state"]) == (gtid, "undecided", "undecided, in its time")
    assert one["prepared"] == ["orders", "stock"]
    assert not one["overdue"]
    assert 0 <= one["age_seconds"] < 300
    assert one["deadline"] == pytest.approx(one["began"] + (600 + SLACK) * 1000, abs=1)
    assert (found["foreign"], found["unreachable"], found["log_error"]) == ([], {}, None)
    status, out, _ = cli.run("list")
    header, row = out.splitlines()
    assert status == 0
    assert header.split()[:3] == ["TRANSACTION", "AGE", "DECISION"]
    assert row.split()[0] == gtid
    assert "undecided, in its time" in row
    assert "orders, stock" in row
    status, shown = cli.json("describe", gtid)
    assert status == 0
    assert [(branch["participant"], branch["outcome"]) for branch in shown["branches"]] == [
        ("orders", "prepared"),
        ("stock", "prepared"),
    ]
    assert "max_prepared" not in cli.error_of("resolve", gtid, "--abort")
    assert "needs a --reason" in cli.error_of("resolve", gtid, "--abort")
    assert "cannot be committed by hand" in cli.error_of("resolve", gtid, "--commit", "--reason", "I know better")
    status, resolved = cli.json("resolve", gtid, "--abort", "--reason", "its host is gone")
    assert status == 0
    assert (resolved["decision"], resolved["reason"]) == ("abort", "its host is gone")
    assert resolved["decided_by"].startswith("operator ")
    assert resolved["ended"] == {"orders": "rolled back", "stock": "rolled back"}
    cli.bank.check(moved=0)
    assert cli.run("list") == (0, "nothing is unfinished\n", "")
    status, found = cli.json("list", "--all")
    assert [(one["gtid"], one["decision"]) for one in found["transactions"]] == [(gtid, "abort")]
    # Repeat the decision, then try to reverse it.
    status, resolved = cli.json("resolve", gtid, "--abort", "--reason", "again")
    assert (status, resolved["reason"], resolved["waiting"]) == (0, "its host is gone", {})
    assert "is decided: it was aborted by operator" in cli.error_of("resolve", gtid, "--commit", "--reason", "x")


def test_the_console_shows_a_transaction_in_doubt_and_leaves_it(cli: TxnCli) -> None:
    gtid = cli.crash_transaction("before", "orders: commit", timeout=600)
    with Ui("--txn", str(cli.file), "--kv", "127.0.0.1:1") as ui:
        html = console_page(ui.url + PAGES["transactions"], 200, log_in(ui.printed))
    assert gtid in html
    assert "to be committed" in html
    assert cli.json("resolve", gtid, "--commit")[1]["ended"] == {"orders": "committed", "stock": "committed"}
    cli.bank.check(moved=AMOUNT)


def test_resolve_only_applies_the_recorded_decision(cli: TxnCli) -> None:
    gtid = cli.crash_transaction("before", "orders: commit", timeout=600)
    _, found = cli.json("list")
    (one,) = found["transactions"]
    assert (one["decision"], one["state"]) == ("commit", "to be committed")
    assert one["decided_by"].split(":")[0]
    assert "was committed by" in cli.error_of("resolve", gtid, "--abort", "--reason", "no")
    status, out, _ = cli.run("resolve", gtid, "--commit")
    assert status == 0, out
    assert "orders       committed" in out
    assert "stock        committed" in out
    cli.bank.check(moved=AMOUNT)
    assert cli.run("list")[1] == "nothing is unfinished\n"
    status, out, _ = cli.run("describe", gtid)
    assert status == 0
    assert "decision     commit" in out
    assert "followed     everywhere\n" in out
    assert out.count("committed") == 2


def test_describe_lists_locks_and_waiters(cli: TxnCli) -> None:
    gtid = cli.crash_transaction("before", "log: decide", account=3, timeout=600)
    cli.wait_for_detach()
    waiting = [
        threading.Thread(target=run, args=(cli.bank,)) for run in (_update_postgres, _update_postgres, _update_mariadb)
    ]
    for thread in waiting:
        thread.start()
    try:

        def shown() -> dict[str, Any]:
            _, found = cli.json("describe", gtid)
            return {branch["participant"]: branch["blocking"] for branch in found["branches"]}

        def waiters() -> dict[str, int]:
            return {name: len(found["waiters"]) for name, found in shown().items()}

        until(lambda: waiters() == {"orders": 2, "stock": 1}, "all updates are blocked", pause=INNODB_SECONDS)
        found = shown()
        assert "accounts RowExclusiveLock" in found["orders"]["locks"]
        for waiter in found["orders"]["waiters"]:
            assert waiter["statement"] == "update accounts set balance = balance + 0 where id = 3"
            assert waiter["seconds"] >= 0
            assert "postgres" in waiter["session"]
        (waiter,) = found["stock"]["waiters"]
        assert waiter["statement"] == "update accounts set balance = balance - 0 where id = 3"
        assert "accounts" in waiter["lock"]
        assert found["stock"]["locks"][0].endswith("tables")
        _, out, _ = cli.run("describe", gtid)
        assert "update accounts set balance = balance + 0 where id = 3" in out
        assert "locks at stock" in out
    finally:
        status, _, _ = cli.run("resolve", gtid, "--abort", "--reason", "others wait")
        for thread in waiting:
            thread.join()
    assert status == 0
    cli.bank.check(moved=0)


def _update_postgres(bank: Bank) -> None:
    bank.pg_run("update accounts set balance = balance + 0 where id = 3")


def _update_mariadb(bank: Bank) -> None:
    bank.my_run("update accounts set balance = balance - 0 where id = 3")


@only_mariadb
def test_describe_omits_waiters_of_other_transactions(cli: TxnCli) -> None:
    mine, other = (cli.crash_transaction("before", "log: decide", account=account, timeout=600) for account in (3, 4))
    thread = threading.Thread(target=_update_postgres, args=(cli.bank,))
    thread.start()
    try:

        def waiters(gtid: str) -> int:
            _, found = cli.json("describe", gtid)
            return sum(len(b["blocking"]["waiters"]) for b in found["branches"] if b["participant"] == "orders")

        until(lambda: waiters(mine) == 1, "the update is blocked")
        assert waiters(other) == 0
        # InnoDB cannot distinguish detached branches, and the output says so.
        _, found = cli.json("describe", other)
        (note,) = (
            b["blocking"]["note"] for b in found["branches"] if b["participant"] == "stock" and not b["connected"]
        )
        assert "does not tell them apart" in note
    finally:
        for gtid in (mine, other):
            assert cli.run("resolve", gtid, "--abort", "--reason", "test")[0] == 0
        thread.join()


def test_sweep_resolves_decided_and_expired_transactions(cli: TxnCli) -> None:
    committed = cli.crash_transaction("before", "orders: commit", account=1)
    undecided = cli.crash_transaction("before", "log: decide", account=2)
    young = cli.crash_transaction("before", "log: decide", account=3, timeout=600)
    reports: list[Any] = []

    def ended() -> bool:
        status, report = cli.json("sweep")
        reports.append(report)
        assert not report["unreachable"]
        assert any(one["gtid"] == young for one in report["in_doubt"])
        found = {
            kind: {one["gtid"] for report in reports for one in report[kind]} for kind in ("committed", "rolled_back")
        }
        return status == 0 and found == {"committed": {committed}, "rolled_back": {undecided}}

    until(ended, "both are ended")
    status, out, _ = cli.run("sweep")
    assert status == 0
    assert out.splitlines()[0].split() == ["WHAT", "TRANSACTION", "PARTICIPANT"]
    assert f"{young}  orders" in out
    assert cli.run("resolve", young, "--abort", "--reason", "test")[0] == 0
    cli.bank.check(moved=AMOUNT)
    assert cli.run("list")[1] == "nothing is unfinished\n"


def test_reports_that_need_an_operator() -> None:
    gtid = parse("q.s.01kbn5x0000000000000000000.1e8")
    assert gtid is not None
    report = SweepReport()
    assert not needs_operator(report, gtid.deadline)
    report.in_doubt.append((gtid.text, "orders", 1.0))
    assert not needs_operator(report, gtid.deadline + 1)
    assert needs_operator(report, gtid.deadline + 3)
    for attribute, value in (
        ("unknown", [(gtid.text, "orders")]),
        ("unreachable", {"orders": "gone"}),
        ("heuristic", [(gtid.text, "orders", "rolled back")]),
        ("unresolved", [(gtid.text, "orders", "rolled back")]),
    ):
        report = SweepReport()
        report.foreign.append(("orders", "x"))
        assert not needs_operator(report, gtid.deadline)
        setattr(report, attribute, value)
        assert needs_operator(report, gtid.deadline)


def test_heuristic_outcome_is_detected_and_acknowledged(cli: TxnCli) -> None:
    gtid = cli.crash_transaction("before", "orders: commit", account=5)
    cli.bank.pg_run(f"rollback prepared '{gtid}/orders'")
    assert "prepared" in cli.error_of("resolve", gtid, "--acknowledge", "--reason", "mended")

    def reported() -> Any:
        _, report = cli.json("sweep")
        return [one for one in report["heuristics"] if one["gtid"] == gtid]

    # The first sweep may find the outcome before the deadline, and leave the record open.
    until(lambda: reported() and "not known everywhere" not in cli.run("describe", gtid)[1], "the outcome is reported")
    assert reported() == [{"gtid": gtid, "participant": "orders", "outcome": "rolled back"}]
    assert cli.run("sweep")[0] == 1
    _, found = cli.json("list")
    (one,) = found["transactions"]
    assert one["state"] == "heuristic: orders rolled back"
    assert one["heuristic"] == {"orders": "rolled back"}
    status, out, _ = cli.run("describe", gtid)
    assert status == 0
    assert "orders rolled back, against the decision" in out
    assert "followed     everywhere else\n" in out
    status, carried = cli.json("resolve", gtid, "--commit")
    assert (status, carried["against"]) == (1, {"orders": "rolled back"})
    assert "needs a --reason" in cli.error_of("resolve", gtid, "--acknowledge")
    # The record stays until it is acknowledged, regardless of its age.
    cli.write(keep=0.0)
    assert cli.run("sweep")[0] == 1
    assert reported()
    cli.bank.pg_run(f"update accounts set balance = balance - {AMOUNT} where id = 5")
    status, out, _ = cli.run("resolve", gtid, "--acknowledge", "--reason", "moved it by hand, ticket 12")
    assert status == 0
    assert "acknowledged by operator " in out
    assert cli.run("sweep")[0] == 0
    assert cli.run("list")[1] == "nothing is unfinished\n"
    _, found = cli.json("list", "--all")
    (one,) = found["transactions"]
    assert one["state"] == "acknowledged"
    assert one["acknowledged"]["reason"] == "moved it by hand, ticket 12"
    assert one["acknowledged"]["by"].startswith("operator ")
    assert "was acknowledged by operator" in cli.error_of("resolve", gtid, "--acknowledge", "--reason", "twice")
    _, out, _ = cli.run("describe", gtid)
    assert "ticket 12" in out
    cli.bank.check(moved=AMOUNT)


def test_acknowledge_needs_a_heuristic_outcome(cli: TxnCli) -> None:
    gtid = cli.crash_transaction("before", "orders: commit", timeout=600)
    assert cli.run("resolve", gtid, "--commit")[0] == 0
    assert "there is nothing to acknowledge" in cli.error_of("resolve", gtid, "--acknowledge", "--reason", "x")


def test_acknowledge_needs_all_participants_reachable(cli: TxnCli) -> None:
    gtid = cli.crash_transaction("before", "orders: commit", account=6, timeout=600)
    cli.bank.pg_run(f"rollback prepared '{gtid}/orders'")
    assert cli.run("resolve", gtid, "--commit")[0] == 1
    cli.write(mariadb_port=1)
    assert "stock cannot be queried" in cli.error_of("resolve", gtid, "--acknowledge", "--reason", "x", status=1)
    cli.write()
    assert cli.run("resolve", gtid, "--acknowledge", "--reason", "x")[0] == 0


def test_foreign_branches_are_reported_and_left_alone(cli: TxnCli) -> None:
    with psycopg.connect(cli.bank.postgres.conninfo, autocommit=True) as connection:
        connection.execute("begin; update accounts set balance = balance where id = 9; prepare transaction 'theirs'")
    other = "q.elsewhere.01kbn5x0000000000000000000.1e8"
    with cli.bank.my() as connection2, connection2.cursor() as cursor:
        cursor.execute(f"xa start '{other}','stock',0x51524154")
        cursor.execute("update accounts set balance = balance + 0 where id = 9")
        cursor.execute("insert into accounts values (1000, 0)")
        cursor.execute(f"xa end '{other}','stock',0x51524154")
        cursor.execute(f"xa prepare '{other}','stock',0x51524154")
    try:
        status, found = cli.json("list")
        assert (status, found["transactions"]) == (0, [])
        assert [(one["participant"], one["name"], one["why"]) for one in found["foreign"]] == [
            ("orders", "theirs", "not ours"),
            ("stock", f"{other}/stock", "of the space elsewhere"),
        ]
        assert found["foreign"][0]["owner"] == "postgres"
        status, out, _ = cli.run("list")
        assert out.startswith("nothing is unfinished\n")
        assert "theirs" in out
        status, report = cli.json("sweep")
        assert (status, len(report["foreign"])) == (0, 2)
        assert "foreign branches must be ended by the system that prepared them" in cli.error_of(
            "resolve", "theirs", "--abort", "--reason", "x"
        )
        assert "belongs to the space 'elsewhere'" in cli.error_of("resolve", other, "--abort", "--reason", "x")
        assert "belongs to the space 'elsewhere'" in cli.error_of("describe", other)
        assert len(cli.bank.prepared()) >= 2
    finally:
        cli.bank.pg_run("rollback prepared 'theirs'")
        cli.wait_for_detach()
        cli.bank.my_run(f"xa rollback '{other}','stock',0x51524154")


def test_unreachable_participant_is_reported_with_partial_results(cli: TxnCli) -> None:
    gtid = cli.crash_transaction("before", "log: decide", timeout=600)
    cli.write(mariadb_port=1)
    status, found = cli.json("list")
    assert status == 1
    assert list(found["unreachable"]) == ["stock"]
    assert [(one["gtid"], one["prepared"]) for one in found["transactions"]] == [(gtid, ["orders"])]
    status, out, _ = cli.run("list")
    assert status == 1
    assert "UNREACHABLE  WHY" in out
    status, shown = cli.json("describe", gtid)
    assert (status, list(shown["unreachable"])) == (1, ["stock"])
    assert cli.run("describe", gtid)[0] == 1
    status, resolved = cli.json("resolve", gtid, "--abort", "--reason", "test")
    assert (status, list(resolved["ended"]), list(resolved["waiting"])) == (1, ["orders"], ["stock"])
    status, report = cli.json("sweep")
    assert (status, list(report["unreachable"])) == (1, ["stock"])
    cli.write()
    status, resolved = cli.json("resolve", gtid, "--abort")
    # PostgreSQL reports the outcome by transaction ID, which is stored with the decision.
    assert (status, resolved["ended"]) == (0, {"orders": "rolled back", "stock": "rolled back"})
    cli.bank.check(moved=0)


def test_unknown_transaction(cli: TxnCli) -> None:
    gtid = "q.default.01kbn5x0000000000000000000.1e8"
    for words in (["--abort"], ["--commit"], ["--acknowledge"]):
        assert "unknown transaction" in cli.error_of("resolve", gtid, *words, "--reason", "x")
    assert "unknown transaction" in cli.error_of("describe", gtid, status=1)
    assert cli.run("list") == (0, "nothing is unfinished\n", "")
    assert cli.run("list", "--all") == (0, "no transactions\n", "")
    assert cli.run("sweep") == (0, "nothing to do\n", "")


@pytest.fixture
def store() -> Iterator[KvService]:
    with running_cluster(kv=1) as running:
        yield running.kv


def test_decision_log_in_the_store(
    bank: Bank, store: KvService, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    cli = TxnCli(bank, tmp_path, capsys, decisions=store.hosts)
    gtid = cli.crash_transaction("before", "orders: commit", timeout=600)
    undecided = cli.crash_transaction("before", "log: decide", account=2, timeout=600)
    monkeypatch.setenv("QUORATE_TXN", str(cli.file))
    _, found = cli.json("list")
    assert [(one["gtid"], one["decision"]) for one in found["transactions"]] == [
        (gtid, "commit"),
        (undecided, "undecided"),
    ]
    assert cli.json("resolve", undecided, "--abort", "--reason", "test")[1]["ended"] == {
        "orders": "rolled back", "stock": "rolled back",
    }  # fmt: skip
    assert cli.json("resolve", gtid, "--commit")[0] == 0
    bank.check(moved=AMOUNT)
    store[1].stop()
    status, found = cli.json("list")
    assert status == 1
    assert found["log_error"]


class ServeProcess:
    """A `quorate txn serve` process."""

    def __init__(self, cli: TxnCli) -> None:
        (self.port,) = free_ports(1)
        self.process = subprocess.Popen(
            [
                sys.executable,
                "-m",
                "quorate",
                "txn",
                "serve",
                "--config",
                str(cli.file),
                "--http",
                f"127.0.0.1:{self.port}",
            ],
            stderr=subprocess.PIPE,
            text=True,
        )

    def get(self, path: str) -> tuple[int, str]:
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=TIMEOUT_S)
        try:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode()
        except OSError:
            return 0, ""
        finally:
            connection.close()

    def values(self) -> dict[tuple[str, str], float]:
        """Return the per-participant metrics, keyed by metric name and participant."""
        return {
            (sample.name.removeprefix("quorate_transactions_"), sample.labels["participant"]): sample.value
            for family in text_string_to_metric_families(self.get("/metrics")[1])
            for sample in family.samples
            if "participant" in sample.labels
        }

    def end(self) -> str:
        self.process.terminate()
        _, err = self.process.communicate(timeout=TIMEOUT_S)
        assert self.process.returncode == 0, err
        return err


def test_serve_recovers_without_a_coordinator(cli: TxnCli) -> None:
    committed = cli.crash_transaction("before", "orders: commit", account=1)
    undecided = cli.crash_transaction("before", "log: decide", account=2)
    young = cli.crash_transaction("before", "log: decide", account=3, timeout=600)
    mine = cli.crash_transaction("before", "orders: commit", account=4)
    cli.bank.pg_run(f"rollback prepared '{mine}/orders'")
    cli.write(sweep_every=0.2)
    served = ServeProcess(cli)
    try:
        until(lambda: served.get("/health")[0] == 200, "the server is healthy")

        def settled() -> bool:
            values = served.values()
            return (values["in_doubt", "orders"], values["in_doubt", "stock"], values["unresolved", "orders"]) == (
                1,
                1,
                1,
            )

        until(settled, "all but one are ended")
        values = served.values()
        assert values["oldest_in_doubt_seconds", "orders"] > 0
        assert values["unreachable", "stock"] == 0
        assert (values["prepared_slots_used", "orders"], values["prepared_slots_max", "orders"]) == (1, 64)
        assert values["oldest_prepared_age_transactions", "orders"] >= 1
        assert (values["lost_branches", "stock"], values["prepared_branches", "stock"]) == (0, 1)
        assert values["heuristic_total", "orders"] == 1
        exported = metrics_reference.families(served.get("/metrics")[1])
        assert exported.keys() == metrics_reference.documented(metrics_reference.COORDINATOR)
        health = json.loads(served.get("/health")[1])
        assert (health["healthy"], health["error"], health["in_doubt"], health["unresolved"]) == (True, None, 2, 1)
        assert served.get("/else")[0] == 404
        assert cli.run("resolve", mine, "--acknowledge", "--reason", "test")[0] == 0
        assert cli.run("resolve", young, "--abort", "--reason", "test")[0] == 0
        until(
            lambda: {v for (name, _), v in served.values().items() if name in ("in_doubt", "unresolved")} == {0},
            "the metrics drop to zero",
        )
    finally:
        stderr = served.end()
    assert f"recovery committed {committed} at " in stderr
    assert f"recovery rolled {undecided} back at " in stderr
    assert f"{mine} was rolled back at orders, against its decision" in stderr
    assert "Traceback" not in stderr


@only_mariadb
def test_branch_missing_from_xa_recover_counts_as_lost(cli: TxnCli, monkeypatch: pytest.MonkeyPatch) -> None:
    gtid = cli.crash_transaction("before", "log: decide", timeout=600)
    cli.wait_for_detach()
    with Coordinator.from_file(cli.file, sweep_every=None) as coordinator:
        stock = coordinator.engine.participants["stock"]
        assert coordinator.executor.run(stock.measure()) == {"lost_branches": 0, "prepared_branches": 1}
        # Simulate a server that lost a branch, which is too rare to reproduce on demand.
        monkeypatch.setattr(stock, "recover", lambda: gather([]))
        assert coordinator.executor.run(stock.measure()) == {"lost_branches": 1, "prepared_branches": 0}
    assert cli.run("resolve", gtid, "--abort", "--reason", "test")[0] == 0


@only_mariadb
def test_recently_ended_branch_does_not_count_as_lost(cli: TxnCli) -> None:
    """InnoDB's cached transaction list shows the branch until the list has not been read for 0.1 s."""
    gtid = cli.crash_transaction("before", "log: decide", timeout=600)
    cli.wait_for_detach()
    with Coordinator.from_file(cli.file, sweep_every=None) as coordinator:
        stock = coordinator.engine.participants["stock"]
        assert coordinator.executor.run(stock.measure()) == {"lost_branches": 0, "prepared_branches": 1}
        query = "select count(*) from information_schema.innodb_trx where trx_mysql_thread_id = 0"
        assert cli.bank.my_run(query) == [(1,)]
        ((form, size, _, name),) = cli.bank.my_run("xa recover")
        raw = name if isinstance(name, bytes) else str(name).encode()
        cli.bank.my_run(f"xa rollback X'{raw[:size].hex()}', X'{raw[size:].hex()}', {form}")
        assert coordinator.executor.run(stock.measure()) == {"lost_branches": 0, "prepared_branches": 0}
    assert cli.run("resolve", gtid, "--abort", "--reason", "test")[0] == 0


@only_mariadb
def test_describe_without_process_privilege_omits_only_the_locks(cli: TxnCli) -> None:
    gtid = cli.crash_transaction("before", "log: decide", timeout=600)
    _as_root(cli.bank, "create or replace user plain@'%'", "grant all on test.* to plain@'%'")
    cli.file.write_text(cli.file.read_text().replace('user = "tester"', 'user = "plain"'))
    status, shown = cli.json("describe", gtid)
    assert status == 0
    (stock,) = (branch for branch in shown["branches"] if branch["participant"] == "stock")
    assert (stock["outcome"], stock["blocking"]) == ("prepared", None)
    assert "PROCESS" in stock["blocking_error"]
    assert "its locks at stock cannot be queried" in cli.run("describe", gtid)[1]
    with Coordinator.from_file(cli.file, sweep_every=None) as coordinator:
        assert coordinator.executor.run(coordinator.engine.participants["stock"].measure()) == {}
    cli.write()
    assert cli.run("resolve", gtid, "--abort", "--reason", "test")[0] == 0
    _as_root(cli.bank, "drop user plain@'%'")


def _as_root(bank: Bank, *statements: str) -> None:
    with (
        pymysql.connect(unix_socket=str(bank.mariadb.folder / "socket"), user="root") as connection,
        connection.cursor() as cursor,
    ):
        for statement in statements:
            cursor.execute(statement)


def test_serve_reports_failed_sweeps(bank: Bank, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (port,) = free_ports(1)
    cli = TxnCli(bank, tmp_path, capsys, decisions=f"127.0.0.1:{port}")
    cli.write(sweep_every=0.2)
    served = ServeProcess(cli)
    try:
        until(
            lambda: "error" in served.get("/health")[1] and json.loads(served.get("/health")[1])["error"],
            "/health reports the error",
        )
        status, text = served.get("/health")
        assert (status, json.loads(text)["healthy"]) == (503, False)
        assert 'quorate_transactions_sweeps_total{result="failed"}' in served.get("/metrics")[1]
        assert "\nquorate_internal_errors_total 0\n" in served.get("/metrics")[1]
    finally:
        stderr = served.end()
    assert "the recovery sweep failed" in stderr


def test_serve_rejects_an_invalid_address(cli: TxnCli) -> None:
    assert "is not an address" in cli.error_of("serve", "--http", "9100")

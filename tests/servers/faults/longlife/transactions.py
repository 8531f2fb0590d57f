"""The long-life workload of the transaction coordinator: PostgreSQL, MariaDB, and both kinds of decision log."""

import json
import subprocess
import sys
import time

import pytest
from psycopg.errors import LockNotAvailable
from tests.libraries.support.bank import Bank, until
from tests.servers.faults.longlife import application, kv
from tests.servers.faults.longlife.harness import TIMEOUT, Server, Workload
from tests.support.databases import MariaDB, Postgres, why_no_mariadb, why_no_postgres
from tests.support.kv_cluster import KvCluster
from tests.support.processes import ROOT

from quorate.transactions.gtid import parse

_SPACES = ("kv", "database")


class Transactions(Workload):
    JOBS = (
        *("commit by recovery", "abort by recovery"),
        *(f"decision expiry ({space})" for space in _SPACES),
    )
    SLOW_JOBS = ("witness row removal", "outcome expiry")
    EXPECTED = (r"recovery committed \S+ at ", r"recovery rolled \S+ back at ")

    def start(self) -> None:
        if reason := why_no_postgres() or why_no_mariadb():
            pytest.skip(reason)
        enter = self.stack.enter_context
        self.store = enter(KvCluster(self.folder, 1, settings=kv.SETTINGS, started=False))
        kv.start_all(self.store)
        self.bank = Bank(enter(Postgres(self.folder / "postgres")), enter(MariaDB(self.folder / "mariadb")))
        for run in (self.bank.pg_run, self.bank.my_run):
            run("create table ledger (id int primary key)")
        self._start_application()
        self.stack.callback(self._kill_application)
        self.committed: set[int] = set()
        self.history: dict[int, str] = {}
        """Each transaction's log, action and outcome, for failure messages."""
        self.last_in_store = -1
        self.undecided: dict[int, str] = {}
        """The transactions whose coordinator crashed, with the job that must finish them."""
        self.count = 0
        self.gauges = {"witness row removal": 0, "outcome expiry": 0}

    def _start_application(self) -> None:
        databases = [self.bank.postgres.conninfo, json.dumps(self.bank.mariadb.parameters)]
        command = [sys.executable, "-m", application.__name__, *databases, self.store.addresses[0]]
        with (self.folder / "application.log").open("ab") as log:
            pipe = subprocess.PIPE
            self.application = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=log, text=True, cwd=ROOT)
        self._execute("kv", "records")

    def _kill_application(self) -> None:
        self.application.kill()
        self.application.communicate()

    def servers(self) -> dict[str, Server]:
        coordinator = Server(self.application.pid, self.folder / "application.log")
        return {"coordinator": coordinator} | kv.servers_of(self.store)

    def _execute(self, space: str, action: str, number: int = 0) -> str:
        assert self.application.stdout is not None
        print(space, action, number, file=self.application.stdin, flush=True)
        line = self.application.stdout.readline()
        assert line, "the application has ended"
        return line.strip()

    def round(self, number: int) -> None:
        for space in _SPACES:
            self.transact(space, ("commit", "commit", "commit", "rollback")[number % 4])
        if number % 4 == 0:
            self.transact(_SPACES[number // 8 % 2], "crash-after" if number % 8 else "crash-before")
        for space in _SPACES:
            job, records = f"decision expiry ({space})", self._execute(space, "records").split()
            self.observe_expiry(job, records)
            for text in set(records).difference(self.pending(job)):
                gtid = parse(text)
                assert gtid is not None
                self.expect_expiry(job, text, time.monotonic() + gtid.deadline + application.KEEP - time.time())
        if self.slow and number % 10 == 0:
            self._observe_slow_jobs()
        if self.slow and number % 100 == 0:
            self.verify()
        elif number % 4 == 3:
            self._observe_recovery()

    def transact(self, space: str, action: str) -> None:
        self.count += 1
        outcome = self._execute(space, action, self.count)
        self.history[self.count] = f"transaction {self.count} ({space}, {action}) {outcome}"
        if outcome == "committed" or (outcome, action) == ("crashed", "crash-after"):
            self.committed.add(self.count)
            if (space, action) == ("kv", "commit"):
                self.last_in_store = self.count
        if outcome == "crashed":
            self.undecided[self.count] = "commit by recovery" if action == "crash-after" else "abort by recovery"

    def _observe_recovery(self) -> None:
        """Count finished recoveries. A prepared branch locks its key, so an insert succeeds only after it has ended."""
        for number, job in list(self.undecided.items()):
            with self.bank.pg() as connection, connection.transaction(force_rollback=True):
                connection.execute("set local lock_timeout = 1")
                try:
                    connection.execute("insert into ledger values (%s) on conflict do nothing", (number,))
                except LockNotAvailable:
                    continue
            self.jobs[job] += 1
            del self.undecided[number]

    def _observe_slow_jobs(self) -> None:
        now = {
            "witness row removal": self.bank.my_run("select count(*) from quorate_txn")[0][0],
            "outcome expiry": kv.metrics_of(self.store)["quorate_kv_outcomes"],
        }
        self.jobs.update(job for job, value in now.items() if value < self.gauges[job])
        self.gauges = now

    def verify(self) -> None:
        until(lambda: not self.bank.prepared(), "recovery has ended all branches", TIMEOUT, 0.2)
        postgres, mariadb = (
            {number for (number,) in run("select id from ledger")} for run in (self.bank.pg_run, self.bank.my_run)
        )
        assert postgres == mariadb == self.committed, "; ".join(
            f"{self.history.get(number, number)}, in PostgreSQL: {number in postgres}, in MariaDB: {number in mariadb}"
            for number in sorted((postgres ^ self.committed) | (mariadb ^ self.committed))
        )
        with self.store.client(TIMEOUT) as client:
            assert [item.value for key in ("first", "second") for item in client.list(key)] == [
                b"%d" % self.last_in_store
            ] * 2

    def before_crash(self) -> None:
        """The new process must finish transactions that the old one left behind."""
        for space in _SPACES:
            self.transact(space, "crash-after")

    def restart(self) -> None:
        self._kill_application()
        kv.restart_all(self.store)
        self._start_application()

"""Sixteen workers in four processes transfer money while coordinators, databases and store members crash.

Afterwards the total is unchanged, nothing is prepared or locked, and each account's balance matches the outcomes that
the workers reported. A transfer whose outcome is unknown may count either way. QUORATE_CHAOS_SECONDS sets the duration
(default 12), and QUORATE_CHAOS_SEED selects the faults.
"""

import json
import os
import random
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from tests.libraries.faults.chaos.transactions.transfer_worker import coordinator_of
from tests.libraries.support.bank import ACCOUNTS, START, Bank, until
from tests.support import soaking
from tests.support.databases import Postgres, why_no_mariadb, why_no_postgres, xa_server
from tests.support.kv_cluster import KvCluster
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT

from quorate.errors import QuorateError
from quorate.transactions.protocol.recovery import SweepReport

SECONDS = float(os.environ.get("QUORATE_CHAOS_SECONDS", "12"))
SEED = soaking.seed("QUORATE_CHAOS_SEED")
PROCESSES = 4
THREADS = 4
MIN_PROGRESS = 40
"""The number of transactions that must commit between two faults."""


class Worker:
    """A process with several worker threads. Its reported outcomes are counted here, so they survive its crash."""

    def __init__(self, task: dict[str, object], reported: Counter[tuple[str, int]]) -> None:
        self.process = subprocess.Popen(
            [sys.executable, "-m", "tests.libraries.faults.chaos.transactions.transfer_worker", json.dumps(task)],
            cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
        )  # fmt: skip
        self._reported = reported
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def _read(self) -> None:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            words = line.split()
            if len(words) == 2 and line.endswith("\n"):
                self._reported[words[0], int(words[1])] += 1

    def end(self, kill: bool) -> None:
        if kill:
            self.process.kill()
        else:
            assert self.process.stdin is not None
            self.process.stdin.close()
        try:
            self.process.wait(TIMEOUT_S)
        finally:
            self.process.kill()
            self._reader.join()
        assert kill or self.process.returncode == 0


class Chaos:
    def __init__(self, bank: Bank, store: KvCluster) -> None:
        self.bank = bank
        self.store = store
        self.random = random.Random(SEED)
        self.reported: Counter[tuple[str, int]] = Counter()
        self.deaths = 0
        self.failures: Counter[str] = Counter()
        self.task: dict[str, object] = {
            "postgres": bank.postgres.conninfo,
            "mariadb": bank.mariadb.parameters,
            "decisions": ",".join(store.addresses),
            "timeout": 2.0,
            "sweep_every": 1.0,
            "accounts": ACCOUNTS,
            "threads": THREADS,
        }
        self.workers = [self._worker() for _ in range(PROCESSES)]

    def _worker(self) -> Worker:
        return Worker(self.task | {"seed": self.random.randrange(1 << 30)}, self.reported)

    def committed(self) -> int:
        return sum(count for (outcome, _), count in list(self.reported.items()) if outcome == "committed")

    def wait_for_progress(self) -> None:
        enough = self.committed() + MIN_PROGRESS
        until(lambda: self.committed() >= enough, "workers commit", TIMEOUT_S)

    # ---- Faults

    def kill_worker(self) -> None:
        index = self.random.randrange(PROCESSES)
        self.workers[index].end(kill=True)
        self.deaths += 1
        self.workers[index] = self._worker()

    def pause_worker(self) -> None:
        """Pause a worker beyond its transaction deadline, so that other workers abort its transactions."""
        process = self.random.choice(self.workers).process
        process.send_signal(signal.SIGSTOP)
        time.sleep(5.0)
        process.send_signal(signal.SIGCONT)

    def kill_postgres(self) -> None:
        self.bank.postgres.kill()
        self.bank.postgres.start()

    def kill_mariadb(self) -> None:
        self.bank.mariadb.kill()
        self.bank.mariadb.start()

    def kill_leader(self) -> None:
        leader = self.store.leader()
        self.store.kill(leader)
        self.store.start(leader)

    def kill_follower(self) -> None:
        sid = self.random.choice([sid for sid in self.store.processes if sid != self.store.leader()])
        self.store.kill(sid)
        self.store.start(sid)

    def kill_both_databases(self) -> None:
        self.bank.postgres.kill()
        self.bank.mariadb.kill()
        self.bank.mariadb.start()
        self.bank.postgres.start()


FAILURES: list[Callable[[Chaos], None]] = [
    Chaos.kill_worker,
    Chaos.pause_worker,
    Chaos.kill_postgres,
    Chaos.kill_mariadb,
    Chaos.kill_leader,
    Chaos.kill_follower,
    Chaos.kill_both_databases,
]


@pytest.fixture
def bank(tmp_path: Path) -> Iterator[Bank]:
    if reason := why_no_postgres() or why_no_mariadb():
        pytest.skip(reason)
    postgres = Postgres(tmp_path / "postgres", {"max_connections": "200", "max_prepared_transactions": "200"})
    with postgres, xa_server(tmp_path / "mariadb", {"max-connections": "200"}) as mariadb:
        made = Bank(postgres, mariadb)
        made.open()
        yield made


@pytest.mark.soak
@pytest.mark.chaos
@pytest.mark.timeout(int(SECONDS * 2 + 1200))
def test_total_balance_is_preserved(bank: Bank, tmp_path: Path, report: list[str]) -> None:
    (tmp_path / "store").mkdir()
    with KvCluster(tmp_path / "store") as store:
        store.steady()
        chaos = Chaos(bank, store)
        try:
            end = time.monotonic() + soaking.seconds(SECONDS)
            remaining: list[Callable[[Chaos], None]] = []
            while time.monotonic() < end:
                chaos.wait_for_progress()
                # Inject every fault once before any is repeated.
                remaining = remaining or chaos.random.sample(FAILURES, len(FAILURES))
                failure = remaining.pop()
                chaos.failures[failure.__name__] += 1
                failure(chaos)
            chaos.wait_for_progress()
        finally:
            with ExitStack() as ending:
                for worker in chaos.workers:
                    ending.callback(worker.end, kill=False)
        coordinator = coordinator_of(chaos.task)
        reports: list[SweepReport] = []

        def swept() -> bool:
            try:
                reports.append(coordinator.sweep())
            except QuorateError:
                return False
            found = reports[-1]
            return not found.in_doubt and not found.unreachable and not found.unknown

        until(swept, "recovery", TIMEOUT_S)
        coordinator.close()
        reported = Counter[str]()
        for (outcome, _), count in chaos.reported.items():
            reported[outcome] += count
        report.append(f"transactions, seed {SEED}: {chaos.failures.total()} faults; outcomes {dict(reported)}")
        assert all(not report.heuristic for report in reports)
        bank.check()
        for account, (pg, my) in enumerate(bank.balances(), start=1):
            assert pg + my == 2 * START, f"account {account}"
            moved = my - START
            least = chaos.reported["committed", account]
            # Each killed thread may have committed its current transaction, and a previous one whose line was not read.
            most = least + chaos.reported["doubt", account] + 2 * chaos.deaths * THREADS
            assert least <= moved <= most, f"account {account}: moved {moved}, expected {least} to {most}"

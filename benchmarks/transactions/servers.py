"""The databases, the key-value store and the worker processes for one part of a run, and their counters."""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, nullcontext
from pathlib import Path
from types import TracebackType
from typing import Any

import psutil
import psycopg
import pymysql
from tests.support.databases import MariaDB, Postgres
from tests.support.kv_cluster import KvCluster

from benchmarks.transactions.modes import Endpoints
from benchmarks.transactions.slowsync import SlowSync
from benchmarks.transactions.worker import ROWS
from quorate import transactions
from quorate.transactions.sync import Coordinator

ROOT = Path(__file__).resolve().parents[2]
_CONNECTIONS = "400"
PRELOADED = ("postgres", "mariadb", "store", "log")

Numbers = dict[str, float]


class Servers:
    """One PostgreSQL server, one MariaDB server, and three members of the key-value store.

    Args:
        slow: The library to preload into all processes, if any.
        binlog: Whether MariaDB writes and syncs a binary log.
        think: The pause between a worker's transactions, in seconds.
    """

    def __init__(self, folder: Path, workers: int, slow: SlowSync | None, binlog: bool, think: float) -> None:
        self.folder = folder
        self.think = think
        self.slow = slow
        self._stack = ExitStack()
        self._clients: list[Client] = []
        try:
            # Without slow flushes, the databases use their defaults except for these limits.
            postgres = {"max_connections": _CONNECTIONS, "max_prepared_transactions": _CONNECTIONS}
            mariadb = {"max-connections": _CONNECTIONS}
            if slow is not None:
                postgres["wal_sync_method"] = "fdatasync"
                mariadb["innodb-flush-method"] = "fsync"
            if binlog:
                mariadb |= {"log-bin": str(folder / "my" / "binlog"), "sync-binlog": "1", "server-id": "1"}
            with self._preloaded("postgres"):
                self.postgres = Postgres(folder / "pg", postgres)
                self._stack.enter_context(self.postgres)
            with self._preloaded("mariadb"):
                self.mariadb = MariaDB(folder / "my", mariadb)
                self._stack.enter_context(self.mariadb)
            (folder / "kv").mkdir()
            with self._preloaded("store"):
                self.store = KvCluster(folder / "kv")
                self._stack.callback(self.store.close)
            (folder / "log").mkdir()
            self.endpoints = Endpoints(
                self.postgres.conninfo, self.mariadb.parameters, self.store.addresses, str(folder / "log")
            )
            self._fill(workers * ROWS)
            self.clients(1)
        except BaseException:
            self.close()
            raise

    def __enter__(self) -> Servers:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        for client in self._clients:
            client.close()
        self._stack.close()

    def _preloaded(self, name: str) -> Any:
        return nullcontext() if self.slow is None else self.slow.inherited(name)

    def _fill(self, rows: int) -> None:
        with psycopg.connect(self.postgres.conninfo, autocommit=True) as pg:
            pg.execute("create table accounts (id int primary key, balance bigint not null) with (fillfactor = 50)")
            pg.execute("insert into accounts select n, 0 from generate_series(0, %s) n", (rows,))
        with self._my() as my:
            my.execute("create table accounts (id int primary key, balance bigint not null) engine = InnoDB")
            my.execute(f"insert into accounts select seq, 0 from seq_0_to_{rows}")

    @contextmanager
    def _my(self) -> Iterator[Any]:
        connection = pymysql.connect(**self.mariadb.parameters, autocommit=True)
        try:
            with connection.cursor() as cursor:
                yield cursor
        finally:
            connection.close()

    def clients(self, count: int) -> Sequence[Client]:
        """Return ``count`` worker processes, reusing those already started."""
        while len(self._clients) < count:
            with self._preloaded("log"):
                self._clients.append(Client(self.endpoints))
        return self._clients[:count]

    def flushes(self) -> Numbers:
        """Return the flush counts of the preloaded library and of PostgreSQL. MariaDB 10.11 does not count log
        flushes.
        """
        assert self.slow is not None
        with psycopg.connect(self.postgres.conninfo) as pg:
            row = pg.execute("select wal_sync from pg_stat_wal").fetchone()
            assert row is not None
        return {"wal_sync": row[0], **{name: self.slow.count(name) for name in PRELOADED}}

    def cpu(self) -> float:
        """Return the servers' CPU seconds, including child processes that have exited."""
        used = 0.0
        for process in (self.postgres.process, self.mariadb.process, *self.store.processes.values()):
            assert process is not None
            parent = psutil.Process(process.pid)
            used += sum(parent.cpu_times()[:4])
            for child in parent.children():
                try:
                    used += sum(child.cpu_times()[:2])
                except psutil.NoSuchProcess:
                    continue
        return used

    def clean_up(self) -> None:
        """Resolve the transactions that a round left to recovery, and delete the records of finished ones."""
        for replicated in (False, True):
            orders = transactions.Postgres("orders", self.postgres.conninfo)
            participants = [orders, transactions.MariaDB("stock", **self.mariadb.parameters)]
            decisions = ",".join(self.endpoints.kv) if replicated else orders
            with Coordinator(decisions, participants, space="bench", sweep_every=None, keep=0.0) as coordinator:
                coordinator.sweep()

    def check(self) -> None:
        """Exit with an error if any transaction is still prepared."""
        with psycopg.connect(self.postgres.conninfo) as pg:
            left = [str(name) for (name,) in pg.execute("select gid from pg_prepared_xacts")]
        with self._my() as my:
            my.execute("xa recover")
            left += [str(row[3]) for row in my.fetchall()]
        if left:
            raise SystemExit(f"transactions are still prepared:{', '.join(left)}")


class Client:
    """A handle to a worker process. The ``worker`` module describes the protocol."""

    def __init__(self, endpoints: Endpoints) -> None:
        self._process = subprocess.Popen(
            [sys.executable, "-m", "benchmarks.transactions.worker", endpoints.pack()],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            cwd=ROOT,
        )

    def send(self, line: str) -> None:
        assert self._process.stdin is not None
        self._process.stdin.write(f"{line}\n")
        self._process.stdin.flush()

    def receive(self) -> str:
        assert self._process.stdout is not None
        line = self._process.stdout.readline().strip()
        if not line:
            raise SystemExit("a worker process exited unexpectedly")
        return line

    def begin(self, mode: str, workers: int, first: int, seconds: float, transactions: int, think: float) -> None:
        request = {
            "mode": mode,
            "workers": workers,
            "first": first,
            "seconds": seconds,
            "transactions": transactions,
            "think": think,
        }
        self.send(json.dumps(request))

    def result(self) -> dict[str, Any]:
        result: dict[str, Any] = json.loads(self.receive())
        return result

    def close(self) -> None:
        assert self._process.stdin is not None
        self._process.stdin.close()
        try:
            self._process.wait(10)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()


def run_slice(
    servers: Servers, mode: str, workers: int, processes: int, seconds: float, transactions: int = 0
) -> Numbers:
    """Run one slice, with ``workers`` workers spread over ``processes`` processes."""
    clients = servers.clients(processes)
    share = [workers // processes + (index < workers % processes) for index in range(processes)]
    first = 0
    for client, part in zip(clients, share, strict=True):
        client.begin(mode, part, first * ROWS, seconds, transactions, servers.think)
        first += part
    for client in clients:
        client.receive()
    before = servers.cpu()
    for client in clients:
        client.send("go")
    results = [client.result() for client in clients]
    used = servers.cpu() - before
    for client in clients:
        client.send("end")
    for client in clients:
        client.receive()
    latencies = sorted(latency for result in results for latency in result["latencies_us"])
    done = max(len(latencies), 1)
    return {
        "transactions": len(latencies),
        "p50_ms": latencies[len(latencies) // 2] / 1000,
        "p99_ms": latencies[len(latencies) * 99 // 100] / 1000,
        "mean_ms": sum(latencies) / done / 1000,
        "per_second": sum(len(result["latencies_us"]) / result["seconds"] for result in results),
        "client_cpu_ms": sum(result["cpu"] for result in results) / done * 1000,
        "server_cpu_ms": used / done * 1000,
    }


def make_folder(name: str) -> Path:
    """Create an empty directory under build/."""
    folder = ROOT / "build" / f"transactions-{os.getpid()}" / name
    folder.mkdir(parents=True)
    return folder


def remove_folders() -> None:
    shutil.rmtree(ROOT / "build" / f"transactions-{os.getpid()}", ignore_errors=True)

"""The processes of a run: PostgreSQL, Apache Kafka, Kafka Connect, the key-value store and the applications."""

import itertools
import json
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import psutil
import psycopg
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic
from tests.support.databases import Postgres
from tests.support.kafka import APACHE, TIMEOUT_S, Cluster
from tests.support.kv_cluster import KvCluster
from tests.support.processes import ROOT

from benchmarks.kafka.cluster import BROKER_JVM_OPTIONS
from benchmarks.outbox.application import TABLES, TOPIC, Commit, Settings, Slice
from benchmarks.outbox.consumer import Consumer
from benchmarks.outbox.debezium import WORKERS, Connect

TRACED = "traced"
"""The mode "store" with the ``watch`` hook. It has its own process, so that the hook does not slow the measurements."""
_ORDERS_PER_SLICE = 10**9


class Delivery(NamedTuple):
    """A commit, and the ``time.monotonic`` at which its event reached the consumer."""

    commit: Commit
    arrived: float


class Memory(NamedTuple):
    """The resident and the proportional set size of a process, in MiB."""

    rss: float
    pss: float


def _memory(pid: int) -> Memory:
    found = psutil.Process(pid).memory_full_info()
    return Memory(found.rss / 2**20, found.pss / 2**20)


class Servers:
    """Starts the servers. Closing ``stack`` stops every process.

    Attributes:
        connect: The Connect worker of each mode that uses the outbox. The modes "store" and "file" use Quorate.
    """

    def __init__(self, stack: ExitStack, folder: Path) -> None:
        self._stack = stack
        self._folder = folder
        self._applications: dict[str, subprocess.Popen[str]] = {}
        self._firsts = itertools.count(0, _ORDERS_PER_SLICE)
        self._postgres = stack.enter_context(Postgres(folder / "pg", {"wal_level": "logical"}))
        with psycopg.connect(self._postgres.conninfo) as pg:
            pg.execute(TABLES)
            self.postgres_version = pg.info.parameter_status("server_version")
        settings = {"transaction.state.log.min.isr": "1"}
        self._kafka = stack.enter_context(Cluster(APACHE, folder / "kafka", 1, settings, options=BROKER_JVM_OPTIONS))
        self.connect = {
            mode: Connect(folder / mode, self._kafka.bootstrap, self._postgres, own) for mode, own in WORKERS.items()
        }
        for worker in self.connect.values():
            worker.process.start()
            stack.callback(worker.process.kill)
        self._store = stack.enter_context(KvCluster(folder, 1))
        admin = AdminClient({"bootstrap.servers": self._kafka.bootstrap})
        admin.create_topics([NewTopic(TOPIC, 1, 1)])[TOPIC].result(TIMEOUT_S)
        self._kafka.wait_for_topic(TOPIC)
        self._consumer = Consumer(self._kafka.bootstrap)
        stack.callback(self._consumer.close)

    def _application(self, mode: str) -> "subprocess.Popen[str]":
        if mode not in self._applications:
            decisions = str(self._folder / "decisions") if mode == "file" else self._store.addresses[0]
            settings = Settings(
                self._postgres.conninfo,
                self._kafka.bootstrap,
                "" if mode in WORKERS else decisions,
                str(self._folder / f"{mode}.jsonl"),
                mode == TRACED,
            )
            command = [sys.executable, "-m", "benchmarks.outbox.application", json.dumps(settings)]
            process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=ROOT)
            self._applications[mode] = self._stack.enter_context(process)
            self._stack.callback(process.kill)
        return self._applications[mode]

    def run(self, mode: str, workers: int, seconds: float, pause: float = 0.0) -> list[Delivery]:
        """Run one slice, and wait until the consumer has all its events."""
        process = self._application(mode)
        assert process.stdout is not None
        print(json.dumps(Slice(next(self._firsts), workers, seconds, pause)), file=process.stdin, flush=True)
        if not process.stdout.readline():
            raise SystemExit(f"the application process of the mode {mode!r} exited")
        lines = (self._folder / f"{mode}.jsonl").read_text().splitlines()
        commits = [Commit(*json.loads(line)) for line in lines]
        self._consumer.wait_for([commit.order for commit in commits])
        return [Delivery(commit, self._consumer.arrivals[commit.order]) for commit in commits]

    def memory(self) -> dict[str, Memory]:
        """Return the memory of each mode's application process, and of its additional server as "MODE server"."""
        pids = {mode: process.pid for mode, process in self._applications.items()}
        pids |= {f"{mode} server": worker.process.pid for mode, worker in self.connect.items()}
        pids["store server"] = self._store.processes[1].pid
        return {name: _memory(pid) for name, pid in pids.items()}

    def check(self) -> int:
        """Exit with an error unless rows and events match one to one. Return their number."""
        with psycopg.connect(self._postgres.conninfo) as pg:
            rows = {order for (order,) in pg.execute("select id from orders")}
        self._consumer.check(rows)
        return len(rows)

"""The processes of a run: PostgreSQL, Apache Kafka, Kafka Connect, the key-value store and the applications."""

import itertools
import json
import subprocess
import sys
from collections.abc import Mapping
from contextlib import AbstractContextManager, ExitStack, nullcontext
from pathlib import Path
from typing import NamedTuple

import psutil
import psycopg
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic
from tests.libraries.support.debezium import Connect
from tests.support.databases import Postgres
from tests.support.kafka import APACHE, Cluster
from tests.support.kv_cluster import KvCluster
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT

from benchmarks.kafka.cluster import BROKER_JVM_OPTIONS
from benchmarks.outbox import relays
from benchmarks.outbox.application import TOPIC, Commit, Settings, Slice
from benchmarks.outbox.consumer import Consumer
from benchmarks.usage import resident_mib
from quorate import outbox

TWO_PHASE = "store"
"""The modes that use two-phase commit. The others use the outbox."""
_ORDERS_PER_SLICE = 10**9


class Delivery(NamedTuple):
    """A commit, and the ``time.monotonic`` at which its event reached the consumer."""

    commit: Commit
    arrived: float


class Memory(NamedTuple):
    """The resident and proportional set size of a mode's additional process, and the application's RSS, in MiB."""

    rss: float
    pss: float
    application: float


class Servers:
    """Starts the servers. Closing ``stack`` stops every process."""

    def __init__(self, stack: ExitStack, folder: Path) -> None:
        self._stack = stack
        self._folder = folder
        self._applications: dict[str, subprocess.Popen[str]] = {}
        self._firsts = itertools.count(0, _ORDERS_PER_SLICE)
        self.postgres = stack.enter_context(Postgres(folder / "pg", {"wal_level": "logical"}))
        with psycopg.connect(self.postgres.conninfo) as pg:
            pg.execute("create table orders (id bigint primary key, quantity int not null)")
            for statement in outbox.ddl("postgresql"):
                pg.execute(statement)
            self.postgres_version = pg.info.parameter_status("server_version")
        settings = {"transaction.state.log.min.isr": "1"}
        self.kafka = stack.enter_context(Cluster(APACHE, folder / "kafka", 1, settings, options=BROKER_JVM_OPTIONS))
        self.connect = Connect(folder / "connect", self.kafka.bootstrap, self.postgres, relays.CONNECT_JVM_OPTIONS)
        stack.enter_context(self.connect)
        self._store = stack.enter_context(KvCluster(folder, 1))
        self.create_topic(TOPIC)
        self._consumer = Consumer(self.kafka.bootstrap)
        stack.callback(self._consumer.close)

    def create_topic(self, name: str) -> None:
        admin = AdminClient({"bootstrap.servers": self.kafka.bootstrap})
        admin.create_topics([NewTopic(name, 1, 1)])[name].result(TIMEOUT_S)
        self.kafka.wait_for_topic(name)

    def turn(self, mode: str, tuning: Mapping[str, str]) -> AbstractContextManager[int | None]:
        """Run the mode's relay, if it has one. The value is the id of the mode's additional process."""
        if mode == TWO_PHASE:
            return nullcontext(self._store.processes[1].pid if mode == "store" else None)
        if mode == "relay":
            return relays.relay(self.postgres.url, self.kafka.bootstrap, self._folder)
        return relays.debezium(self.connect, self.postgres, tuning if mode == "tuned" else {})

    def _application(self, mode: str) -> subprocess.Popen[str]:
        if mode not in self._applications:
            settings = Settings(
                self.postgres.conninfo,
                self.kafka.bootstrap,
                self._store.addresses[0] if mode == TWO_PHASE else "",
                str(self._folder / f"{mode}.jsonl"),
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

    def memory(self, mode: str, pid: int | None) -> Memory:
        application = resident_mib(self._applications[mode].pid)
        if pid is None:
            return Memory(0.0, 0.0, application)
        found = psutil.Process(pid).memory_full_info()
        return Memory(found.rss / 2**20, found.pss / 2**20, application)

    def check(self) -> int:
        """Exit with an error unless rows and events match one to one. Return their number."""
        with psycopg.connect(self.postgres.conninfo) as pg:
            rows = {order for (order,) in pg.execute("select id from orders")}
        self._consumer.check(rows)
        return len(rows)

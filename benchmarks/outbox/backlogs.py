"""Measures the relay without an application: its cost when it is idle, and how fast it drains a backlog.

The query planner's statistics are collected while the outbox is empty. *Blocked events* are those that wait because an
earlier event is too large.
"""

import time
from contextlib import AbstractContextManager, closing
from pathlib import Path

import confluent_kafka
import psutil
from tests.support.databases import MariaDB, Postgres
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from benchmarks.outbox.application import PAYLOAD
from benchmarks.outbox.relays import relay
from benchmarks.transactions.tables import table
from benchmarks.usage import cpu_seconds
from quorate import outbox
from quorate.outbox.database import parse_database
from quorate.outbox.table import open_table

TOPIC = "outbox.event.backlog"
EVENTS, BLOCKED = 200_000, 50_000
_TOO_LARGE = "x" * 1_100_000
_OWN_KEY = "concat(a.n, '-', b.n)"
_SETTLE_SECONDS = 14.0
"""The time in which a relay's polls and retries slow down."""


class _Outbox:
    """An outbox whose statistics date from when it was empty, as after an outage of Kafka."""

    def __init__(self, server: Postgres | MariaDB, bootstrap: str, folder: Path, seconds: float) -> None:
        self._server, self._bootstrap, self._folder, self._seconds = server, bootstrap, folder, seconds
        self._on_postgres = isinstance(server, Postgres)
        self.table = open_table(parse_database(server.url))
        for statement in outbox.ddl("postgresql" if self._on_postgres else "mariadb"):
            self.table.execute(statement)
        self.table.execute("create table numbers (n int)")
        self.table.execute(f"insert into numbers values {', '.join(f'({n})' for n in range(1000))}")
        if self._on_postgres:
            self.table.execute("create extension pg_stat_statements")

    def clear(self) -> None:
        self.table.execute("truncate quorate_outbox")
        self.table.execute("analyze quorate_outbox" if self._on_postgres else "analyze table quorate_outbox")

    def add(self, count: int, key: str) -> None:
        self.table.execute(
            "insert into quorate_outbox (id, aggregatetype, aggregateid, type, payload) "
            f"select {'gen_random_uuid()' if self._on_postgres else 'uuid()'}, 'backlog', {key}, 'created', %s "
            f"from numbers a, numbers b where a.n < {count // 1000}",
            PAYLOAD,
        )

    def _usage(self, relay_pid: int) -> tuple[float, float, float]:
        """Return the number of statements so far, and the CPU milliseconds of the database and of the relay."""
        assert self._server.process is not None
        server = psutil.Process(self._server.process.pid)
        sql = (
            "select sum(calls) from pg_stat_statements where query not like 'set %'"
            if self._on_postgres
            else "show global status like 'Questions'"
        )
        statements = float(self.table.query(sql)[0][-1])
        database = cpu_seconds(process.pid for process in (server, *server.children()))
        return statements, database * 1000, cpu_seconds([relay_pid]) * 1000

    def idle(self) -> list[str]:
        """Return ``_usage`` per second."""
        with relay(self._server.url, self._bootstrap, self._folder) as pid:
            time.sleep(_SETTLE_SECONDS)
            before = self._usage(pid)
            time.sleep(self._seconds)
            statements, *cpu = (after - start for start, after in zip(before, self._usage(pid), strict=True))
        # One of the statements was the count itself.
        return [f"{figure / self._seconds:.1f}" for figure in (statements - 1, *cpu)]

    def drain(self, key: str) -> str:
        """Add a backlog, and return its ``drain_rate``."""
        self.add(EVENTS, key)
        rate = drain_rate(self._bootstrap, relay(self._server.url, self._bootstrap, self._folder), self._seconds)
        return f"{rate:,.0f}"


def drain_rate(bootstrap: str, publishing: AbstractContextManager[object], seconds: float) -> float:
    """Return the events per second inside ``publishing``, from the first record until the last, or the time limit."""
    with closing(confluent_kafka.Consumer({"bootstrap.servers": bootstrap, "group.id": "none"})) as client:

        def end() -> int:
            return int(client.get_watermark_offsets(confluent_kafka.TopicPartition(TOPIC, 0), TIMEOUT_S)[1])

        empty = end()
        with publishing:
            wait_until(lambda: end() > empty, TIMEOUT_S, "the relay publishes")
            first, started = end(), time.monotonic()
            while (last := end()) < empty + EVENTS and time.monotonic() < started + seconds:
                time.sleep(0.05)
            return (last - first) / (time.monotonic() - started)


def measure(bootstrap: str, folder: Path, seconds: float) -> list[str]:
    """Return the tables. Each figure takes at most ``seconds``."""
    idle, drained = [], []
    servers: dict[str, Postgres | MariaDB] = {
        "PostgreSQL": Postgres(
            folder / "backlog-pg", {"shared_preload_libraries": "pg_stat_statements", "autovacuum": "off"}
        ),
        "MariaDB": MariaDB(folder / "backlog-mariadb", {"innodb-buffer-pool-size": "128M"}),
    }
    for name, server in servers.items():
        with server, closing((box := _Outbox(server, bootstrap, folder, seconds)).table):
            box.clear()
            idle.append([f"{name}, empty outbox", *box.idle()])
            rates = []
            for key in (_OWN_KEY, "'one'"):
                rates.append(box.drain(key))
                box.clear()
            box.add(BLOCKED, "'blocked'")
            [(first,)] = box.table.query("select min(sequence_number) from quorate_outbox")
            box.table.execute(f"update quorate_outbox set payload = %s where sequence_number = {first}", _TOO_LARGE)
            idle.append([f"{name}, {BLOCKED:,} blocked events", *box.idle()])
            drained.append([name, *rates, box.drain(_OWN_KEY)])
    return [
        "**An idle relay, per second**",
        table(["", "statements", "CPU of the whole database, ms", "CPU of the relay, ms"], idle),
        f"**Draining a backlog of {EVENTS:,} events, per second**",
        table(["", "all keys differ", "one key", f"all keys differ, behind {BLOCKED:,} blocked events"], drained),
    ]

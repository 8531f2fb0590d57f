"""Runs the programs that publish an outbox: ``quorate outbox relay``, and Debezium in Kafka Connect."""

import sys
import uuid
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import psycopg
from tests.libraries.support.debezium import Connect
from tests.support.databases import Postgres
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT, ServerProcess, wait_until

from benchmarks.kafka.cluster import BROKER_JVM_OPTIONS

CONNECT_JVM_OPTIONS = ("-Xms256M", "-Xmx2G", *(one for one in BROKER_JVM_OPTIONS if not one.startswith("-Xm")))
"""The JVM options of Kafka Connect's start script."""
TUNINGS = [
    {"poll.interval.ms": interval, "max.batch.size": batch, "producer.override.linger.ms": "0"}
    for interval in ("5", "2", "1")
    for batch in ("2048", "1")
]
"""Debezium's candidate settings for low latency. The defaults are 500 ms, 2048 and 5 ms.

A full batch is sent without waiting for the poll interval. The shortest interval is not always the fastest, because
polling competes for the CPU.
"""
THROUGHPUT = {
    "poll.interval.ms": "5",
    "max.batch.size": "8192",
    "max.queue.size": "32768",
    "producer.override.batch.size": "524288",
    "producer.override.linger.ms": "20",
}
"""Debezium's settings for a backlog."""


def quorate(checkout: Path) -> list[str]:
    return ["env", f"PYTHONPATH={checkout / 'src'}", sys.executable, "-m", "quorate"]


@contextmanager
def relay(url: str, bootstrap: str, folder: Path, checkout: Path = ROOT) -> Iterator[int]:
    """Run a relay with its default settings, and yield its process id."""
    arguments = ["outbox", "relay", "--database", url, "--bootstrap-server", bootstrap]
    process = ServerProcess([*quorate(checkout), *arguments], folder / f"relay-{uuid.uuid4()}.log")
    process.start()
    try:
        wait_until(lambda: "has started" in process.output(), TIMEOUT_S, "the relay starts")
        yield process.pid
    finally:
        process.stop()


@contextmanager
def debezium(worker: Connect, postgres: Postgres, settings: Mapping[str, str]) -> Iterator[int]:
    """Run a new connector, and yield the worker's process id. Then drop its slot, so that PostgreSQL stops decoding."""
    name = str(uuid.uuid4())
    worker.wait_until_serving()
    with psycopg.connect(postgres.conninfo, autocommit=True) as pg:

        def streaming() -> bool:
            return bool(pg.execute("select from pg_stat_replication where state = 'streaming'").rowcount)

        def released() -> bool:
            return not pg.execute("select from pg_replication_slots where active").rowcount

        worker.create(name, {"topic.prefix": name, **settings})
        wait_until(streaming, TIMEOUT_S, "Debezium streams changes")
        yield worker.process.pid
        worker.delete(name)
        wait_until(released, TIMEOUT_S, "Debezium releases its slot")
        pg.execute("select pg_drop_replication_slot('debezium')")
        pg.execute("drop publication dbz_publication")
        pg.execute("truncate quorate_outbox")

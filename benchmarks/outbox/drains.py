"""Compares how fast our relay and Debezium drain a backlog, also with slow acknowledgments.

Each backlog is inserted in one transaction, and the rate is measured from the first record. Our relay also deletes the
rows, which Debezium does not. Debezium has the settings ``relays.THROUGHPUT``. To simulate slow acknowledgments, a
proxy delays each Produce request.
"""

import statistics
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psycopg
from tests.support.processes import ROOT
from tests.support.upstream import proxied_kafka

from benchmarks.outbox import relays
from benchmarks.outbox.application import PAYLOAD
from benchmarks.outbox.backlogs import EVENTS, drain_rate
from benchmarks.outbox.servers import Servers
from benchmarks.transactions.tables import table

_DELAY_MS = 10


@contextmanager
def _publishing(servers: Servers, folder: Path, checkout: Path | None, bootstrap: str, key: str) -> Iterator[None]:
    """Run the relay of a checkout, or else Debezium, on new tables, and commit a backlog."""
    with psycopg.connect(servers.postgres.conninfo, autocommit=True) as pg:
        pg.execute("drop table quorate_outbox, quorate_outbox_lease")
        pg.execute(subprocess.check_output([*relays.quorate(checkout or ROOT), "outbox", "ddl", "postgresql"]))
        settings = {**relays.THROUGHPUT, "producer.override.bootstrap.servers": bootstrap}
        with (
            relays.relay(servers.postgres.url, bootstrap, folder, checkout)
            if checkout
            else relays.debezium(servers.connect, servers.postgres, settings)
        ):
            pg.execute(
                "insert into quorate_outbox (id, aggregatetype, aggregateid, type, payload) "
                f"select gen_random_uuid(), 'backlog', {key}, 'created', '{PAYLOAD}' "
                f"from generate_series(1, {EVENTS}) n"
            )
            yield


def measure(servers: Servers, folder: Path, baseline: Path | None, rounds: int, seconds: float) -> list[str]:
    """Return the table. Each sample takes at most ``seconds``. The first one of Debezium warms it up."""
    programs = {"**Quorate's relay**": ROOT, "Debezium, tuned for throughput": None}
    if baseline:
        programs["the baseline's relay"] = baseline.resolve()
    direct = servers.kafka.bootstrap
    drain_rate(direct, _publishing(servers, folder, None, direct, "n"), seconds * 10)
    with proxied_kafka(f"kafka={direct}") as proxy, proxy.faults.delay("Produce", _DELAY_MS, times=0):
        cases = {"all keys differ": (direct, "n"), f"one key, acknowledged after {_DELAY_MS} ms": (proxy.hosts, "1")}
        rates: dict[tuple[str, str], list[float]] = {(name, case): [] for case in cases for name in programs}
        for _ in range(rounds):
            for (name, case), samples in rates.items():
                samples.append(drain_rate(direct, _publishing(servers, folder, programs[name], *cases[case]), seconds))
    rows = [[name, *(f"{statistics.median(rates[name, case]):,.0f}" for case in cases)] for name in programs]
    return [f"**Draining {EVENTS:,} events from PostgreSQL beside Debezium, per second**", table(["", *cases], rows)]

"""A Kafka Connect worker that relays an outbox table with Debezium's PostgreSQL connector and its event router."""

import itertools
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import psycopg
import requests
from tests.support.databases import Postgres
from tests.support.kafka import LIBRARY, TIMEOUT_S
from tests.support.processes import ROOT, ServerProcess, free_ports, wait_until

from benchmarks.kafka.cluster import BROKER_JVM_OPTIONS

JVM_OPTIONS = ("-Xms256M", "-Xmx2G", *(option for option in BROKER_JVM_OPTIONS if not option.startswith("-Xm")))
"""The JVM options of Kafka Connect's start script."""
WORKERS: dict[str, dict[str, str]] = {"default": {}, "tuned": {"plugin.discovery": "service_load"}}
"""The worker settings of the outbox's modes. By default, a worker scans all classes, which doubles its memory."""
TUNINGS = [
    {
        "poll.interval.ms": interval,
        "max.batch.size": batch,
        "producer.override.linger.ms": "0",
        "publication.autocreate.mode": "filtered",
    }
    for interval in ("5", "2", "1")
    for batch in ("2048", "1")
]
"""The candidate settings for low latency. The defaults are 500 ms, 2048, 5 ms, and a publication of all tables.

A full batch is sent without waiting for the poll interval. The shortest interval is not always the fastest, because
polling competes for the CPU.
"""


class Connect:
    """A standalone worker. It runs a connector only inside ``relaying``, so it is idle while other modes run.

    Args:
        worker_settings: Further entries for the worker's properties.
    """

    def __init__(self, folder: Path, bootstrap: str, postgres: Postgres, worker_settings: Mapping[str, str]) -> None:
        folder.mkdir()
        script = subprocess.run([ROOT / "scripts/deps/debezium"], stdout=subprocess.PIPE, text=True, check=True)
        plugins = script.stdout.strip()
        self.version = plugins.rpartition("debezium-")[2]
        self._postgres = postgres
        self._numbers = itertools.count()
        self._url = f"http://127.0.0.1:{free_ports(1)[0]}"
        settings = {
            "bootstrap.servers": bootstrap,
            "listeners": self._url,
            "key.converter": "org.apache.kafka.connect.storage.StringConverter",
            "value.converter": "org.apache.kafka.connect.storage.StringConverter",
            "offset.storage.file.filename": folder / "offsets",
            "plugin.path": plugins,
            **worker_settings,
        }
        config = folder / "worker.properties"
        config.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        main = "org.apache.kafka.connect.cli.ConnectStandalone"
        command = ["java", *JVM_OPTIONS, "-cp", f"{LIBRARY}/*", main, str(config)]
        self.process = ServerProcess(command, folder / "worker.log")

    def _serves(self) -> bool:
        if not self.process.alive:
            raise SystemExit(f"Kafka Connect exited: {self.process.output()[-3000:]}")
        try:
            return requests.get(f"{self._url}/health", timeout=TIMEOUT_S).ok
        except requests.ConnectionError:
            return False

    def _request(self, method: str, path: str, body: Mapping[str, str] | None = None) -> None:
        response = requests.request(method, f"{self._url}/connectors/{path}", json=body, timeout=TIMEOUT_S)
        if not response.ok:
            raise SystemExit(f"Kafka Connect refused {method} {path}: {response.text}")

    @contextmanager
    def relaying(self, settings: Mapping[str, str]) -> Iterator[None]:
        """Run a new connector on an empty outbox. Afterwards, drop its slot, so that PostgreSQL stops decoding."""
        name = f"outbox{next(self._numbers)}"
        config = {
            "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
            "plugin.name": "pgoutput",
            "database.hostname": "127.0.0.1",
            "database.port": str(self._postgres.port),
            "database.user": "postgres",
            "database.dbname": "postgres",
            "topic.prefix": name,
            "table.include.list": "public.outbox",
            "transforms": "outbox",
            "transforms.outbox.type": "io.debezium.transforms.outbox.EventRouter",
            **settings,
        }
        wait_until(self._serves, TIMEOUT_S, "Kafka Connect serves")
        with psycopg.connect(self._postgres.conninfo, autocommit=True) as pg:

            def streaming() -> bool:
                return bool(pg.execute("select from pg_stat_replication where state = 'streaming'").rowcount)

            def released() -> bool:
                return not pg.execute("select from pg_replication_slots where active").rowcount

            pg.execute("truncate outbox")
            self._request("PUT", f"{name}/config", config)
            wait_until(streaming, TIMEOUT_S, "Debezium streams changes")
            yield
            self._request("DELETE", name)
            wait_until(released, TIMEOUT_S, "Debezium releases its slot")
            pg.execute("select pg_drop_replication_slot('debezium')")
            pg.execute("drop publication dbz_publication")

"""A Kafka Connect worker with Debezium, and the connector's configuration from examples/outbox_contract."""

import json
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Self

import requests
from tests.support.databases import Postgres, Server
from tests.support.kafka import LIBRARY
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT, SMALL_JAVA, ServerProcess, free_ports, wait_until

EXAMPLES = ROOT / "examples/outbox_contract"


class Connect:
    """A standalone worker for the outbox in ``database``. It runs inside a ``with`` block."""

    def __init__(self, folder: Path, bootstrap: str, database: Server, options: Sequence[str] = SMALL_JAVA) -> None:
        folder.mkdir()
        documented = (EXAMPLES / "debezium-postgres.json").read_text()
        if isinstance(database, Postgres):
            connector, self._config = "postgres", json.loads(documented)
        else:
            connector, self._config = "mysql", json.loads(documented.replace("public.", "test."))
            for name in "database.dbname", "heartbeat.interval.ms", "heartbeat.action.query":
                del self._config[name]
            self._config |= json.loads((EXAMPLES / "debezium-mysql.json").read_text())
            self._config |= {"database.user": "tester", "schema.history.internal.kafka.bootstrap.servers": bootstrap}
        self._config["database.port"] = str(database.port)
        plugins = subprocess.check_output([ROOT / "scripts/deps/debezium", connector], text=True).strip()
        self.version = plugins.rpartition("-")[2]
        self._url = f"http://127.0.0.1:{free_ports(1)[0]}"
        settings = {
            "bootstrap.servers": bootstrap,
            "listeners": self._url,
            # A worker requires converters. The connector must choose its own.
            "key.converter": "org.apache.kafka.connect.json.JsonConverter",
            "value.converter": "org.apache.kafka.connect.json.JsonConverter",
            "offset.storage.file.filename": folder / "offsets",
            "offset.flush.interval.ms": 10_000,  # A slot advances only then. The default is a minute.
            "plugin.path": plugins,
            # By default, a worker scans all classes, which doubles its memory.
            "plugin.discovery": "service_load",
        }
        config = folder / "worker.properties"
        config.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        main = "org.apache.kafka.connect.cli.ConnectStandalone"
        self.process = ServerProcess(
            ["java", *options, "-cp", f"{LIBRARY}/*", main, str(config)], folder / "worker.log"
        )

    def __enter__(self) -> Self:
        self.process.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()

    def _serves(self) -> bool:
        assert self.process.alive, f"Kafka Connect exited: {self.process.output()[-3000:]}"
        try:
            return requests.get(f"{self._url}/health", timeout=TIMEOUT_S).ok
        except requests.ConnectionError:
            return False

    def _request(self, method: str, path: str, body: Mapping[str, str] | None = None) -> None:
        response = requests.request(method, f"{self._url}/connectors/{path}", json=body, timeout=TIMEOUT_S)
        assert response.ok, f"Kafka Connect refused {method} {path}: {response.text}"

    def wait_until_serving(self) -> None:
        wait_until(self._serves, TIMEOUT_S, "Kafka Connect serves")

    def create(self, name: str, changed: Mapping[str, str]) -> None:
        """Start a connector, with the settings in ``changed`` added or replaced."""
        self._request("PUT", f"{name}/config", {**self._config, **changed})

    def delete(self, name: str) -> None:
        self._request("DELETE", name)

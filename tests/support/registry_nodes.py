"""Registry nodes that run as processes, on an ensemble from ``tests.support.ensembles``."""

import json
import sys
import urllib.request
from pathlib import Path
from types import TracebackType
from typing import Any

from tests.support.ensembles import OURS, Ensemble
from tests.support.processes import ServerProcess, free_ports, wait_until

START_SECONDS = 30


class RegistryNode:
    """A registry node without a key-value store."""

    def __init__(
        self,
        folder: Path,
        sid: int,
        ensemble: Ensemble,
        extra: str = "",
        host: str = "127.0.0.1",
        prefix: list[str] | None = None,
    ) -> None:
        """``host`` and ``prefix`` put the node into a network namespace."""
        (port,) = free_ports(1)
        self.address = f"{host}:{port}"
        file = folder / f"node{sid}.toml"
        file.write_text(
            f'[node]\nid = {sid}\nhosts = ["registry.example"]\n[registry]\nensemble = "{ensemble.addresses}"\nhttp '
            f'= "{self.address}"\n{extra}'
        )
        self.process = ServerProcess(
            [sys.executable, "-m", "quorate", "serve", str(file)], folder / f"node{sid}.log", prefix
        )

    def request(self, method: str, path: str, body: object = None, timeout: float = 30) -> Any:
        """Send a request and return its JSON body, or None if the body is empty. Raises OSError on failure."""
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"http://{self.address}{path}", data, method=method)
        with urllib.request.urlopen(request, timeout=timeout) as response:
            text = response.read()
        return json.loads(text) if text else None

    def start(self) -> None:
        self.process.start()
        wait_until(self._serves, START_SECONDS, f"{self.address} serves")

    def _serves(self) -> bool:
        assert self.process.alive, self.process.output()[-2000:]
        try:
            return bool(self.request("GET", "/v1/status/leader"))
        except OSError:
            return False


def rejected_request_lines(process: ServerProcess) -> list[str]:
    """Return the log lines about requests that another member rejected. Timeouts on a busy machine do not count."""
    lines = process.output().splitlines()
    return [line for line in lines if "does not respond to /quorate" in line and "time" not in line.rpartition("/")[2]]


class RegistryNodes:
    """Several registry nodes on a one-server ensemble.

    ``http`` lists their addresses. ``extra`` has additional lines for each node.toml.
    """

    def __init__(self, folder: Path, count: int = 1, kind: str = OURS, extra: str = "") -> None:
        self.ensemble = Ensemble([kind], folder / "ensemble")
        self.nodes = [RegistryNode(folder, sid, self.ensemble, extra) for sid in range(1, count + 1)]
        self.http = [node.address for node in self.nodes]

    def __enter__(self) -> "RegistryNodes":
        try:
            self.ensemble.start()
            for node in self.nodes:
                node.start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        for node in self.nodes:
            node.process.stop()
        self.ensemble.close()

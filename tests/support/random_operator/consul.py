"""The random operator's driver for the servers of ``quorate consul agent``."""

import contextlib
import http.client
import json
import shutil
from collections.abc import Collection
from pathlib import Path
from typing import Any

from tests.support.random_operator.servers import ATTEMPT_S, HOST, Servers
from tests.support.random_operator.system import System


class Consul(Servers):
    """Servers with ``bootstrap_expect`` and ``retry_join``."""

    moves_without_a_command = True
    lost_quorum = r"peers\.(info|json)"

    def __init__(self, root: Path, system: System, size: int = 3) -> None:
        super().__init__(root, system, size)
        self._expected = size

    def empty_members_vote(self, count: int) -> bool:
        return count >= self._expected

    def file(self, node: int) -> Path:
        return self.root / f"{node}.json"

    def write_file(self, node: int) -> None:
        ports = {"http": self.port(node), "serf_lan": self.port(node, "lan"), "server": self.port(node, "server")}
        settings = {
            "node_name": f"s{node}",
            "server": True,
            "bootstrap_expect": self._expected,
            "bind_addr": HOST,
            "data_dir": str(self.volume(node, "data")),
            "ports": {**ports, "dns": -1, "serf_wan": -1, "grpc": -1},
            "retry_join": [self.address(member, "lan") for member in self.members],
            "retry_interval": "1s",
            "autopilot": {"server_stabilization_time": "1s"},
            "performance": {"raft_multiplier": 1},
        }
        self.file(node).write_text(json.dumps(settings))

    def command(self, node: int) -> list[str]:
        return ["quorate", "consul", "agent", f"-config-file={self.file(node)}"]

    def found(self) -> None:
        self.configure()
        for node in self.members:
            self.launch(node)

    def _request(self, node: int, method: str, target: str) -> Any:
        """Return the response's JSON, an empty list for status 404 or no body, or None after a failure."""
        connection = http.client.HTTPConnection(HOST, self.port(node), timeout=ATTEMPT_S)
        with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
            connection.request(method, target)
            response = connection.getresponse()
            if response.status in (200, 404):
                return json.loads(response.read() or b"[]")
        return None

    def green(self) -> bool:
        """Also wait for autopilot, as the documentation of rolling restarts says."""
        if not super().green():
            return False
        health = self._request(self.members[0], "GET", "/v1/operator/autopilot/health") or {}
        voters = sorted(server["Name"] for server in health.get("Servers", ()) if server["Voter"])
        return bool(health.get("Healthy")) and voters == sorted(f"s{node}" for node in self.members)

    def write(self, number: int) -> set[str]:
        item = f"item-{number:04}"
        written = any(self._request(node, "PUT", f"/v1/kv/{item}") for node in filter(self.running, self.members))
        return {item} if written else set()

    def read(self, node: int, items: Collection[str]) -> dict[str, bool]:
        found = self._request(node, "GET", "/v1/kv/item-?keys&consistent")
        return {} if found is None else {item: item in found for item in items}

    def grow(self, node: int) -> None:
        self.configure()
        self.start(node)

    def shrink(self, node: int) -> None:
        self._request(node, "PUT", "/v1/agent/leave")
        self.must(lambda: not self.running(node), "the server has left")
        self.configure()

    def recover(self, survivor: int) -> None:
        for node in set(self.members) - {survivor}:
            data = self.volume(node, "data")
            shutil.rmtree(data)
            data.mkdir()
        data = self.volume(survivor, "data")
        peer = {"id": (data / "node-id").read_text().strip(), "address": self.address(survivor, "server")}
        (data / "raft/peers.json").write_text(json.dumps([peer]))

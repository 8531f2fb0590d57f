"""Consul's servers and client agents, which all join one DNS name."""

import json
import sys
import urllib.request
from pathlib import Path

from tests.support.random_operator.consul import Consul
from tests.support.random_operator.deployment import Deployment
from tests.support.random_operator.model import Step
from tests.support.random_operator.system import System
from tests.support.random_operator.volumes import Volumes

_NAME = "consul.test"
_CLIENTS = (201, 202)
_WITH_NAME = f"""
import pathlib, runpy, socket, sys
real, records = socket.getaddrinfo, pathlib.Path(sys.argv.pop(1))
def getaddrinfo(host, *rest, **options):
    hosts = records.read_text().split() if host == {_NAME!r} else [host]
    return [found for each in hosts for found in real(each, *rest, **options)]
socket.getaddrinfo = getaddrinfo
runpy.run_module("quorate", run_name="__main__")
"""
"""Runs ``quorate`` with the name's addresses in a file, because a name server would need root."""


def _ip(node: int) -> str:
    return f"127.73.0.{node}"


class _Agents(Consul):
    """Each agent has its own IP address, and all have the same agent port. The members are the servers."""

    def write_file(self, node: int) -> None:
        super().write_file(node)
        settings = json.loads(self.file(node).read_text())
        port = settings["ports"]["serf_lan"] = self.port(0, "lan")
        settings |= {"bind_addr": _ip(node), "retry_join": [f"{_NAME}:{port}"]}
        if node in _CLIENTS:
            settings |= {"server": False, "bootstrap_expect": 0}
        self.file(node).write_text(json.dumps(settings))

    def configure(self, *moved: int) -> None:
        super().configure(*moved)
        (self.root / "records.new").write_text(" ".join(map(_ip, reversed(self.members))))
        (self.root / "records.new").replace(self.root / "records")

    def command(self, node: int) -> list[str]:
        return [sys.executable, "-c", _WITH_NAME, str(self.root / "records"), *super().command(node)[1:]]


class Datacenter(Deployment):
    """Three servers and two clients. Applications use only the clients."""

    def __init__(self, root: Path, system: System) -> None:
        super().__init__(root, system)
        self._agents = _Agents(root, system)
        self._snapshot = b""
        self._saved: set[str] = set()

    def found(self) -> None:
        self._agents.found()
        for node in _CLIENTS:
            self._agents.write_file(node)
            self._agents.launch(node)

    def close(self) -> None:
        self._agents.close()

    def possible(self) -> list[Step]:
        kinds = ["save", "replace", *(["restore", "rebuild"] if self._snapshot else [])]
        steps = [Step("wipe", node) for node in self._agents.members]
        return steps + [Step("restart", node) for node in (*self._agents.members, *_CLIENTS)] + [*map(Step, kinds)]

    def settled(self) -> bool:
        return self._agents.green()

    def put(self, item: str) -> bool:
        return all(self._agents._request(node, "PUT", f"/v1/kv/{item}") for node in _CLIENTS)

    def served(self) -> set[str]:
        reads = [self._agents.read(node, self.acknowledged) for node in (*_CLIENTS, *self._agents.members)]
        return {item for item in self.acknowledged if all(found.get(item) for found in reads)}

    def _transfer(self, method: str, snapshot: bytes | None = None) -> bytes:
        url = f"http://{self._agents.address(self._agents.members[0])}/v1/snapshot"
        request = urllib.request.Request(url, snapshot, method=method)
        with urllib.request.urlopen(request, timeout=self.system.timeout_s) as response:
            return bytes(response.read())

    # ---- Steps

    def restart(self, node: int) -> None:
        self._agents.kill(node)
        self._agents.start(node)

    def wipe(self, *nodes: int) -> None:
        for node in nodes:
            self._agents.kill(node)
            Volumes(self._agents).wipe(node)
        for node in nodes:
            self._agents.launch(node)

    def replace(self) -> None:
        """Add three servers to the name, and let the old ones leave."""
        agents = self._agents
        old, new = list(agents.members), [max(agents.members) + number for number in (1, 2, 3)]
        agents.members += new
        agents.configure()
        for node in reversed(new):
            agents.start(node)
        for node in old:
            agents.must(agents.green, "the old and the new servers are one cluster")
            agents.members.remove(node)
            agents.shrink(node)

    def save(self) -> None:
        self._snapshot, self._saved = self._transfer("GET"), set(self.acknowledged)

    def restore(self) -> None:
        """Restore the snapshot, which accepts the loss of later writes."""
        self._transfer("PUT", self._snapshot)
        self.acknowledged = set(self._saved)

    def rebuild(self) -> None:
        """Replace the disks of all servers, and restore the snapshot. The clients keep running."""
        self.wipe(*self._agents.members)
        self._agents.must(self.settled, "the new servers have a cluster")
        self.restore()

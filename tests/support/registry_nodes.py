"""Registry nodes that run as processes of ``quorate serve``. They are the members of one store."""

import json
import sys
import urllib.request
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import TracebackType
from typing import Any

from tests.support.kv_status import agreed_leader
from tests.support.processes import ServerProcess, free_ports, wait_until

START_SECONDS = 60


class RegistryNode:
    """One member, with its own ports. ``host`` and ``prefix`` put it into a network namespace."""

    def __init__(self, folder: Path, sid: int, host: str, prefix: list[str] | None) -> None:
        self.sid = sid
        self.addresses = {
            name: f"{host}:{port}" for name, port in zip(("peer", "client", "http"), free_ports(3), strict=True)
        }
        self.address = self.addresses["http"]
        self.file = folder / f"node{sid}.toml"
        self.process = ServerProcess(
            [sys.executable, "-m", "quorate", "serve", str(self.file)], folder / f"node{sid}.log", prefix
        )

    def configure(self, members: Sequence["RegistryNode"], settings: str, extra: str) -> None:
        """Write node.toml. The lines of ``settings`` follow ``[kv]``, and those of ``extra`` follow ``[registry]``."""
        lines = ["[node]", f"id = {self.sid}", f'data_dir = "node{self.sid}"', 'hosts = ["registry.example"]']
        # With the default timeout, a busy machine causes elections, which fail the writes that are in flight.
        lines += ["[kv]", "election_timeout_ms = 1500", settings]
        for member in members:
            lines += ["[[kv.members]]", f"id = {member.sid}"]
            lines += [f'{name} = "{address}"' for name, address in member.addresses.items()]
        self.file.write_text("\n".join([*lines, "[registry]", extra]))

    def request(self, method: str, path: str, body: object = None, timeout: float = 30) -> Any:
        """Send a request and return its JSON body, or None if the body is empty. Raises OSError on failure."""
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"http://{self.address}{path}", data, method=method)
        with urllib.request.urlopen(request, timeout=timeout) as response:
            text = response.read()
        return json.loads(text) if text else None

    def start(self) -> None:
        """Start the process, and wait until it is in the catalog. That needs a majority of the members."""
        self.process.start()
        self.wait_serving()

    def wait_serving(self) -> None:
        wait_until(self._serves, START_SECONDS, f"{self.address} serves")

    def _serves(self) -> bool:
        assert self.process.alive, self.process.output()[-2000:]
        try:
            return bool(self.request("GET", "/v1/status/leader")) and self._is_listed()
        except OSError:
            return False

    def _is_listed(self) -> bool:
        servers = str(self.request("GET", "/v1/catalog/service/consul"))
        # ACLs hide the servers from a client without a token.
        return f"node-{self.sid}" in servers or "[acl" in self.file.read_text()


class RegistryNodes:
    """The members of one store, each with ``[kv]`` and ``[registry]``. ``http`` lists their addresses.

    Args:
        folder: The directory for the configuration, data and logs.
        count: The number of members. A test that stops one needs three.
        settings: Further lines for the ``[kv]`` table.
        extra: Further lines for each node.toml, which follow ``[registry]``.
        ensemble: The connect string of the ZooKeeper servers for the Curator bridge, which is off without it.
        hosts: The address of each member, for use with network namespaces.
        prefixes: The command prefix that puts each member into its network namespace.
    """

    def __init__(
        self,
        folder: Path,
        count: int = 1,
        *,
        settings: str = "",
        extra: str = "",
        ensemble: str = "",
        hosts: Sequence[str] = (),
        prefixes: Sequence[list[str]] = (),
    ) -> None:
        self.nodes = [
            RegistryNode(folder, at + 1, hosts[at] if hosts else "127.0.0.1", prefixes[at] if prefixes else None)
            for at in range(count)
        ]
        for node in self.nodes:
            node.configure(self.nodes, settings, f'ensemble = "{ensemble}"\n{extra}' if ensemble else extra)
        self.http = [node.address for node in self.nodes]

    def __enter__(self) -> "RegistryNodes":
        self.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def start(self) -> None:
        """Start every stopped member, and wait until all of them serve."""
        try:
            for node in self.nodes:
                if not node.process.alive:
                    node.process.start()
            for node in self.nodes:
                node.wait_serving()
        except BaseException:
            self.close()
            raise

    def leader(self) -> RegistryNode:
        """Wait until the running members agree on the leader, and return it."""
        return self.nodes[agreed_leader({node.sid: node.address for node in self.nodes if node.process.alive}) - 1]

    def close(self) -> None:
        """Stop all members at once. Each gets only one SIGTERM, because a second would cut its shutdown short."""
        with ThreadPoolExecutor(len(self.nodes)) as pool:
            list(pool.map(ServerProcess.stop, [node.process for node in self.nodes]))

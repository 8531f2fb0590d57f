"""The servers of one cluster, as processes of ``quorate consul agent -server`` that a test controls directly."""

import json
import urllib.request
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import TracebackType
from typing import Any

from tests.support.consul_agents import QUORATE, Agent
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ServerProcess, wait_until

from quorate.cluster.services.consul import STATUS_PATH

PROMPT_EVICTION = {"eureka": {"self_preservation": False, "eviction_interval": "100ms"}}
"""The settings for a test that waits for Eureka's leases to expire."""


class RegistryNode:
    """The server ``node-<sid>``. ``address`` is that of its HTTP API."""

    def __init__(self, sid: int, process: Agent) -> None:
        self.sid = sid
        self.process = process
        self.address = process.http

    def request(self, method: str, path: str, body: object = None, timeout: float = 30) -> Any:
        """Send a request and return its JSON body, or None if the body is empty. Raises OSError on failure."""
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"http://{self.address}{path}", data, method=method)
        with urllib.request.urlopen(request, timeout=timeout) as response:
            text = response.read()
        return json.loads(text) if text else None

    def start(self) -> None:
        """Start the process, and wait until it is in the catalog. That needs a majority of the servers."""
        self.process.start()
        self.wait_serving()

    def wait_serving(self) -> None:
        wait_until(lambda: bool(self.role()), TIMEOUT_S, f"{self.address} serves")

    def role(self) -> str:
        """Return "leader", "follower", or "" while the server is not serving."""
        assert self.process.alive, self.process.output()[-2000:]
        try:
            return str(self.request("GET", STATUS_PATH, timeout=2)["role"])
        except OSError:
            return ""


class RegistryNodes:
    """The servers, which run inside ``with``. ``http`` lists their addresses.

    Args:
        folder: The directory for the configuration, data and logs.
        count: The number of servers. A test that stops one needs three.
        settings: Further settings of Consul's configuration.
        token: The management token. It enables ACLs, which deny by default.
        hosts: The address of each server, for use with network namespaces.
        prefixes: The command prefix that puts each server into its network namespace.
    """

    def __init__(
        self,
        folder: Path,
        count: int = 1,
        *,
        settings: Mapping[str, Any] | None = None,
        token: str = "",
        hosts: Sequence[str] = (),
        prefixes: Sequence[list[str]] = (),
    ) -> None:
        # With the default timeout, a busy machine causes elections, which fail the writes that are in flight.
        common = {"server": True, "bootstrap_expect": count, "performance": {"raft_multiplier": 3}, **(settings or {})}
        if token:
            tokens = {"initial_management": token, "agent": token}
            common["acl"] = {"enabled": True, "default_policy": "deny", "tokens": tokens}
        self.nodes = []
        for at in range(count):
            host, prefix = hosts[at] if hosts else "127.0.0.1", prefixes[at] if prefixes else ()
            agent = Agent(QUORATE, folder / f"node-{at + 1}", host=host, prefix=prefix, settings=common, token=token)
            self.nodes.append(RegistryNode(at + 1, agent))
        for node in self.nodes:
            others = [other.process.lan for other in self.nodes if other is not node]
            node.process.configure("join", {"retry_join": others})
        self.http = [node.address for node in self.nodes]

    def __enter__(self) -> RegistryNodes:
        self.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def start(self) -> None:
        """Start every stopped server, and wait until all of them serve."""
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
        """Wait until the running servers agree on the leader, and return it."""
        roles: dict[RegistryNode, str] = {}

        def agreed() -> bool:
            roles.update({node: node.role() for node in self.nodes if node.process.alive})
            return all(roles.values()) and list(roles.values()).count("leader") == 1

        wait_until(agreed, TIMEOUT_S, "all servers agree on the leader")
        return next(node for node, role in roles.items() if role == "leader")

    def close(self) -> None:
        """Stop all members at once. Each gets only one SIGTERM, because a second would cut its shutdown short."""
        with ThreadPoolExecutor(len(self.nodes)) as pool:
            list(pool.map(ServerProcess.stop, [node.process for node in self.nodes]))


def create_token(address: str, management: str, secret: str, rules: str) -> None:
    """Create a token with one policy. ``secret`` is a UUID."""
    policy = {"Name": f"of-{secret}", "Rules": rules}
    for path, body in (("policy", policy), ("token", {"SecretID": secret, "Policies": [{"Name": policy["Name"]}]})):
        url, headers = f"http://{address}/v1/acl/{path}", {"X-Consul-Token": management}
        request = urllib.request.Request(url, json.dumps(body).encode(), headers, method="PUT")
        urllib.request.urlopen(request, timeout=TIMEOUT_S).close()

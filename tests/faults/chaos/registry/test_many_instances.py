"""A thousand instances and their watchers, while a machine is partitioned and the leader is killed.

Each of three network namespaces has a member. Clients reach all of them, also during the partition.
"""

import contextlib
import http.client
import json
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

import pytest
from tests.faults.chaos.registry.helpers import passing
from tests.support.namespaces import Network, network_or_skip
from tests.support.processes import wait_until
from tests.support.registry_nodes import RegistryNode, RegistryNodes

pytestmark = pytest.mark.soak

INSTANCES = 1000
CLIENTS = 50
TTL = 20
TIMEOUT = 180
FAILURES = (OSError, http.client.HTTPException)
Machines = tuple[Network, RegistryNodes]


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[Machines]:
    with network_or_skip(3) as network:
        hosts, prefixes = [network.host(at) for at in range(3)], [network.prefix(at) for at in range(3)]
        with RegistryNodes(tmp_path, 3, hosts=hosts, prefixes=prefixes) as cluster:
            yield network, cluster


class Clients:
    """The clients. Each runs in a thread until ``end`` is set."""

    def __init__(self, nodes: list[RegistryNode]) -> None:
        self.nodes = nodes
        self.end = threading.Event()
        self.alive = {f"w{number}" for number in range(INSTANCES)}
        self.heartbeats: dict[str, tuple[float, float]] = {}
        """By instance ID: the start of the current run of timely heartbeats, and the send time of the last one."""
        self.seen: dict[str, set[str]] = {}
        """The latest state of each watcher, by the address of its member."""

    def beat(self, client: int) -> None:
        """Register a share of the instances and renew them. Switch to the next member after a failure."""
        turn = client
        while not self.end.is_set():
            for id in [f"w{number}" for number in range(client, INSTANCES, CLIENTS)]:
                while id in self.alive and not self._send(self.nodes[turn % 3], id) and not self.end.wait(0.1):
                    turn += 1
            self.end.wait(TTL / 5)

    def _send(self, node: RegistryNode, id: str) -> bool:
        sent = time.monotonic()
        try:
            if id in self.heartbeats:
                node.request("PUT", f"/v1/agent/check/pass/service:{id}", timeout=TTL / 8)
            else:
                body = {"ID": id, "Name": "web", "Port": 80, "Check": {"TTL": f"{TTL}s", "Status": "passing"}}
                node.request("PUT", "/v1/agent/service/register", body)
        except FAILURES:
            return False
        now = time.monotonic()
        since, last = self.heartbeats.get(id, (now, sent))
        self.heartbeats[id] = since if now - last < TTL else now, sent
        return True

    def read(self, node: RegistryNode) -> int:
        """Assert that no consistent read misses a healthy instance. Return the number of instances checked."""
        checked = 0
        while not self.end.wait(0.5):
            began = time.monotonic()
            with contextlib.suppress(*FAILURES):
                found = passing(node)
                heartbeats, now = self.heartbeats.copy(), time.monotonic()
                healthy = {id for id, (since, last) in heartbeats.items() if since < began and now - last < TTL}
                assert not healthy - found, node.address
                checked += len(healthy)
        return checked

    def watch(self, node: RegistryNode) -> None:
        """Run blocking queries. Their wait exceeds the test's timeout, so a timeout cannot hide a missed change."""
        index = "0"
        while not self.end.wait(0.2):
            connection = http.client.HTTPConnection(node.address)
            with contextlib.closing(connection), contextlib.suppress(*FAILURES):
                connection.request("GET", f"/v1/health/service/web?passing&wait=10m&index={index}")
                response = connection.getresponse()
                if response.status == 200:
                    self.seen[node.address] = {entry["Service"]["ID"] for entry in json.load(response)}
                    assert int(response.headers["X-Consul-Index"]) >= int(index)
                    index = response.headers["X-Consul-Index"]

    def kill_some(self) -> None:
        """Stop the heartbeats of 20 instances without deregistering them."""
        self.alive = set(sorted(self.alive)[20:])

    def known_at(self, nodes: list[RegistryNode]) -> Callable[[], bool]:
        return lambda: all(self.seen.get(node.address) == self.alive for node in nodes)


def test_no_healthy_instance_is_missed_and_watchers_see_the_final_state(machines: Machines) -> None:
    network, cluster = machines
    nodes = cluster.nodes
    clients = Clients(nodes)
    with ThreadPoolExecutor(CLIENTS + 2 * len(nodes)) as pool:
        readers = [pool.submit(clients.read, node) for node in nodes]
        others: list[Future[None]] = [pool.submit(clients.watch, node) for node in nodes]
        others += [pool.submit(clients.beat, client) for client in range(CLIENTS)]
        try:
            wait_until(clients.known_at(nodes), TIMEOUT, "the watchers know all instances")

            cut = nodes.index(cluster.leader())
            rest = [at for at in range(3) if at != cut]
            network.cut(cut, rest)
            clients.kill_some()
            wait_until(clients.known_at([nodes[at] for at in rest]), TIMEOUT, "the majority's watchers see the deaths")
            assert clients.seen[nodes[cut].address] != clients.alive, "the partition has no effect"
            with pytest.raises(OSError, match=r"500|timed out"):
                passing(nodes[cut])
            network.heal()
            wait_until(clients.known_at(nodes), TIMEOUT, "the partitioned watcher catches up")

            clients.kill_some()
            leader = cluster.leader()
            leader.process.kill()
            survivors = [node for node in nodes if node is not leader]
            wait_until(clients.known_at(survivors), TIMEOUT, "the watchers see the final state")
            leader.start()
            wait_until(clients.known_at(nodes), TIMEOUT, "the restarted member's watcher catches up")
            assert all(passing(node) == clients.alive for node in nodes)
        finally:
            clients.end.set()
            # Killing the nodes ends the blocking queries.
            for node in nodes:
                node.process.kill()
    for other in others:
        other.result()
    assert all(reader.result() >= INSTANCES for reader in readers)

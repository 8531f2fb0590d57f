"""When registry members fail, consistent reads miss no healthy instance, and dead instances are still removed."""

import contextlib
import signal
import threading
import time
import urllib.request
from collections.abc import Iterator
from itertools import product
from pathlib import Path
from types import TracebackType

import pytest
from tests.servers.faults.chaos.registry.helpers import TTL, passing, register_lease
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.registry_nodes import PROMPT_EVICTION, RegistryNode, RegistryNodes

INSTANCES = 12
READ_INTERVAL = 0.01
"""Seconds between two reads. A wrongly expired instance stays removed."""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[RegistryNodes]:
    with RegistryNodes(tmp_path, 3, settings=PROMPT_EVICTION) as running:
        yield running


def leader_last(cluster: RegistryNodes) -> list[RegistryNode]:
    leader = cluster.leader()
    return sorted(cluster.nodes, key=lambda node: node is leader)


class Instances:
    """Healthy instances, each with a client that sends heartbeats, and one instance without heartbeats."""

    def __init__(self, nodes: list[RegistryNode]) -> None:
        self.ids = {f"w{number}" for number in range(INSTANCES)}
        self._nodes = nodes
        self._end = threading.Event()
        self._heartbeats = dict.fromkeys(self.ids, 0.0)
        """The send time of each instance's latest acknowledged heartbeat."""
        self._clients = [threading.Thread(target=self._beat, args=(id,), daemon=True) for id in self.ids]

    def __enter__(self) -> Instances:
        for id in [*self.ids, "dead"]:
            self._heartbeats[id] = time.monotonic()
            register_lease(self._nodes[0], id)
        for client in self._clients:
            client.start()
        # A registration is acknowledged before the peers and the catalog have it, as in Eureka.
        wait_until(self._are_replicated, TIMEOUT_S, "all servers know the instances")
        return self

    def _are_replicated(self) -> bool:
        with contextlib.suppress(OSError):
            for node, id in product(self._nodes, self.ids):
                urllib.request.urlopen(f"http://{node.address}/eureka/apps/WEB/{id}", timeout=TIMEOUT_S).close()
            return passing(self._nodes[0]) >= self.ids
        return False

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._end.set()
        for client in self._clients:
            client.join()

    def _beat(self, id: str) -> None:
        """Send heartbeats to the nodes in turn, and try the next node after a failure."""
        turn, sent, stalled = int(id[1:]), self._heartbeats[id], False
        while not self._end.wait(TTL / 6):
            for _ in self._nodes:
                turn += 1
                node, previous, sent = self._nodes[turn % len(self._nodes)], sent, time.monotonic()
                # Only if this process has stalled may its lease have expired.
                stalled |= sent - previous > TTL / 2
                with contextlib.suppress(OSError):
                    if stalled:
                        register_lease(node, id, TTL / 6)
                    else:
                        node.request("PUT", f"/eureka/apps/WEB/{id}", timeout=TTL / 6)
                    self._heartbeats[id], stalled = sent, False
                    break

    def healthy(self) -> set[str]:
        """Return the instances with a heartbeat acknowledged within the TTL. On a busy machine, some may have none."""
        now = time.monotonic()
        return {id for id in self.ids if now - self._heartbeats[id] < TTL}

    def watch(self, node: RegistryNode, seconds: float) -> int:
        """Check consistent reads for ``seconds``, ignoring failed reads. Return the number of successful ones."""
        responses = 0
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            time.sleep(READ_INTERVAL)
            before = self.healthy()
            try:
                found = passing(node)
            except OSError:
                continue
            missing = (before & self.healthy()) - found
            assert not missing, {id: time.monotonic() - self._heartbeats[id] for id in missing}
            responses += 1
        return responses


def wait_for_exactly(node: RegistryNode, ids: set[str], what: str) -> None:
    def matches() -> bool:
        with contextlib.suppress(OSError):
            return passing(node) == ids
        return False

    wait_until(matches, TIMEOUT_S, what)


@pytest.mark.soak
def test_follower_crash_hides_no_healthy_instance(cluster: RegistryNodes) -> None:
    first, second, _ = nodes = leader_last(cluster)
    with Instances(nodes) as instances:
        first.process.kill()
        assert instances.watch(second, 2 * TTL)
        wait_for_exactly(second, instances.ids, "the dead instance is gone")
        first.start()
        wait_for_exactly(first, instances.ids, "the member that returned knows all instances")
        instances.watch(first, 2 * TTL)


@pytest.mark.parametrize(
    "pauses", [(TTL + 1,), pytest.param((TTL + 1, 3 * TTL), marks=pytest.mark.soak)], ids=["once", "twice"]
)
def test_paused_leader_expires_no_healthy_instance(cluster: RegistryNodes, pauses: tuple[int, ...]) -> None:
    with Instances(cluster.nodes) as instances:
        for seconds in pauses:
            _, follower, leader = leader_last(cluster)
            leader.process.signal(signal.SIGSTOP)
            instances.watch(follower, seconds)
            leader.process.signal(signal.SIGCONT)
            instances.watch(follower, TTL)
        wait_for_exactly(follower, instances.ids, "the dead instance is gone")


@pytest.mark.parametrize("crashes", [1, pytest.param(2, marks=pytest.mark.soak)])
def test_leader_crash_hides_no_healthy_instance(cluster: RegistryNodes, crashes: int) -> None:
    with Instances(cluster.nodes) as instances:
        for _ in range(crashes):
            follower, leader = leader_last(cluster)[1:]
            leader.process.kill()
            instances.watch(follower, TTL)
            cluster.leader()
            assert instances.watch(follower, 2 * TTL)
            leader.start()
        wait_for_exactly(leader, instances.ids, "the dead instance is gone")

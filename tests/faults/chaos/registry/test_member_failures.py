"""When registry members fail, consistent reads miss no healthy instance, and dead instances are still removed."""

import contextlib
import signal
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from types import TracebackType

import pytest
from tests.faults.chaos.registry.helpers import TTL, passing
from tests.support.ensembles import OURS, THEIRS, Ensemble
from tests.support.processes import wait_until
from tests.support.registry_nodes import RegistryNode

INSTANCES = 12


@pytest.fixture
def ensemble(tmp_path: Path) -> Iterator[Ensemble]:
    """A mixed ensemble, because the registry must work with either kind of leader."""
    with Ensemble([OURS, THEIRS, OURS], tmp_path / "ensemble") as ensemble:
        yield ensemble


@pytest.fixture
def nodes(ensemble: Ensemble, tmp_path: Path) -> Iterator[list[RegistryNode]]:
    nodes = [RegistryNode(tmp_path, sid, ensemble) for sid in (1, 2, 3)]
    try:
        for node in nodes:
            node.start()
        yield nodes
    finally:
        for node in nodes:
            node.process.kill()


class Instances:
    """Healthy instances, each with a client that sends heartbeats, and one instance without heartbeats."""

    def __init__(self, nodes: list[RegistryNode]) -> None:
        self.ids = {f"w{number}" for number in range(INSTANCES)}
        self._nodes = nodes
        self._end = threading.Event()
        self._heartbeats = dict.fromkeys(self.ids, 0.0)
        """The send time of each instance's latest acknowledged heartbeat."""
        self._clients = [threading.Thread(target=self._beat, args=(id,)) for id in self.ids]

    def __enter__(self) -> "Instances":
        for id in [*self.ids, "dead"]:
            check = {"TTL": f"{TTL}s", "Status": "passing"}
            body = {"ID": id, "Name": "web", "Port": 80, "Check": check}
            self._nodes[0].request("PUT", "/v1/agent/service/register", body)
            self._heartbeats[id] = time.monotonic()
        for client in self._clients:
            client.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._end.set()
        for client in self._clients:
            client.join()

    def _beat(self, id: str) -> None:
        """Send heartbeats to the nodes in turn, and try the next node after a failure."""
        turn = int(id[1:])
        while not self._end.wait(TTL / 6):
            for _ in self._nodes:
                turn += 1
                sent = time.monotonic()
                with contextlib.suppress(OSError):
                    self._nodes[turn % len(self._nodes)].request(
                        "PUT", f"/v1/agent/check/pass/service:{id}", timeout=TTL / 6
                    )
                    self._heartbeats[id] = sent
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
            before = self.healthy()
            try:
                found = passing(node)
            except OSError:
                continue
            missing = (before & self.healthy()) - found
            assert not missing, {id: time.monotonic() - self._heartbeats[id] for id in missing}
            responses += 1
        return responses


def test_member_crash_hides_no_healthy_instance(nodes: list[RegistryNode]) -> None:
    first, second, _ = nodes
    with Instances(nodes) as instances:
        first.process.kill()
        assert instances.watch(second, 6 * TTL)
        assert "dead" not in passing(second)
        first.start()
        wait_until(lambda: passing(first) == instances.ids, 60, "the member that returned knows all instances")
        instances.watch(first, 2 * TTL)


def test_paused_member_expires_no_healthy_instance(nodes: list[RegistryNode]) -> None:
    first, second, _ = nodes
    with Instances(nodes) as instances:
        for seconds in (TTL + 1, 4 * TTL):
            first.process.signal(signal.SIGSTOP)
            instances.watch(second, seconds)
            first.process.signal(signal.SIGCONT)
            instances.watch(second, TTL)
        assert "dead" not in passing(second)


def test_ensemble_failover_hides_no_healthy_instance(ensemble: Ensemble, nodes: list[RegistryNode]) -> None:
    with Instances(nodes) as instances:
        for _ in range(2):
            leader = ensemble.leader()
            leader.kill()
            assert instances.watch(nodes[1], 3 * TTL)
            leader.start()
            leader.wait_serving()
        wait_until(lambda: passing(nodes[2]) == instances.ids, 60, "the dead instance is gone")

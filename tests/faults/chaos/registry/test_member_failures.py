"""Members of the service registry die: no healthy instance is missing from a consistent read, and a dead one is gone in the end."""

import contextlib
import signal
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from types import TracebackType

import pytest
from tests.support.ensembles import OURS, THEIRS, Ensemble
from tests.support.processes import wait_until
from tests.support.registry_nodes import RegistryNode

INSTANCES = 12
TTL = 3


@pytest.fixture
def ensemble(tmp_path: Path) -> Iterator[Ensemble]:
    """A mixed one: the registry must do with either kind of leader."""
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
    """Healthy ones, each with a client that sends heartbeats, and one that sends none."""

    def __init__(self, nodes: list[RegistryNode]) -> None:
        self.ids = {f"w{number}" for number in range(INSTANCES)}
        self._nodes = nodes
        self._end = threading.Event()
        self._heard = dict.fromkeys(self.ids, 0.0)
        """When the latest heartbeat was sent that was acknowledged."""
        self._clients = [threading.Thread(target=self._beat, args=(id,)) for id in self.ids]

    def __enter__(self) -> "Instances":
        for id in [*self.ids, "dead"]:
            check = {"TTL": f"{TTL}s", "Status": "passing"}
            body = {"ID": id, "Name": "web", "Port": 80, "Check": check}
            self._nodes[0].request("PUT", "/v1/agent/service/register", body)
            self._heard[id] = time.monotonic()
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
        """At any node, and at the next one if that does not answer."""
        turn = int(id[1:])
        while not self._end.wait(TTL / 6):
            for _ in self._nodes:
                turn += 1
                sent = time.monotonic()
                with contextlib.suppress(OSError):
                    self._nodes[turn % len(self._nodes)].request(
                        "PUT", f"/v1/agent/check/pass/service:{id}", timeout=TTL / 6
                    )
                    self._heard[id] = sent
                    break

    def healthy(self) -> set[str]:
        """All but those whose client got no heartbeat acknowledged within a whole time to live: this machine may be busy."""
        now = time.monotonic()
        return {id for id in self.ids if now - self._heard[id] < TTL}

    def watch(self, node: RegistryNode, seconds: float) -> int:
        """Read all the time; a read that fails tells nothing. The number of those that did not."""
        answers = 0
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            before = self.healthy()
            try:
                found = passing(node)
            except OSError:
                continue
            missing = (before & self.healthy()) - found
            assert not missing, {id: time.monotonic() - self._heard[id] for id in missing}
            answers += 1
        return answers


def passing(node: RegistryNode, timeout: float = 30) -> set[str]:
    return {
        entry["Service"]["ID"]
        for entry in node.request("GET", "/v1/health/service/web?passing&consistent", timeout=timeout)
    }


def test_a_member_dies_and_no_healthy_instance_is_missed(nodes: list[RegistryNode]) -> None:
    first, second, _ = nodes
    with Instances(nodes) as instances:
        first.process.kill()
        assert instances.watch(second, 6 * TTL)
        assert "dead" not in passing(second)
        first.start()
        wait_until(lambda: passing(first) == instances.ids, 60, "the member that returned knows all instances")
        instances.watch(first, 2 * TTL)


def test_a_member_that_stood_still_lets_nothing_expire(nodes: list[RegistryNode]) -> None:
    first, second, _ = nodes
    with Instances(nodes) as instances:
        for seconds in (TTL + 1, 4 * TTL):
            first.process.signal(signal.SIGSTOP)
            instances.watch(second, seconds)
            first.process.signal(signal.SIGCONT)
            instances.watch(second, TTL)
        assert "dead" not in passing(second)


def test_the_ensemble_has_another_leader_and_no_healthy_instance_is_missed(
    ensemble: Ensemble, nodes: list[RegistryNode]
) -> None:
    with Instances(nodes) as instances:
        for _ in range(2):
            leader = ensemble.leader()
            leader.kill()
            assert instances.watch(nodes[1], 3 * TTL)
            leader.start()
            leader.wait_serving()
        wait_until(lambda: passing(nodes[2]) == instances.ids, 60, "the dead instance is gone")

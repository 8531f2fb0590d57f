"""An instance fails together with the member that received its registration and its last heartbeat.

The instance must stay for its TTL and then expire. ``pytest -s`` prints the times. The simulation checks their upper
bound.
"""

import contextlib
import signal
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from tests.servers.faults.chaos.registry.helpers import TTL, passing, register_lease
from tests.support.limits import TIMEOUT_S
from tests.support.namespaces import network_or_skip
from tests.support.processes import wait_until
from tests.support.registry_nodes import PROMPT_EVICTION, RegistryNode, RegistryNodes

pytestmark = pytest.mark.soak


def live(node: RegistryNode, sent: dict[str, float]) -> bool:
    """Register an instance and renew it for longer than a TTL. ``sent`` gets the time of the last heartbeat."""
    with contextlib.suppress(OSError):
        register_lease(node, "dying")
        for _ in range(4):
            time.sleep(TTL / 3)
            sent["dying"] = time.monotonic()
            node.request("PUT", "/eureka/apps/WEB/dying")
        return True
    return False


def measure(name: str, nodes: list[RegistryNode], fault: Callable[[], object]) -> None:
    """Send heartbeats to the first node, inject the fault right after the last one, and time the expiry."""
    sent: dict[str, float] = {}
    gone: dict[str, float] = {}

    def all_gone() -> bool:
        for node in nodes[1:]:
            with contextlib.suppress(OSError):
                for id in sent.keys() - passing(node, timeout=0.5):
                    gone.setdefault(id, time.monotonic() - sent[id])
        return gone.keys() == sent.keys()

    wait_until(lambda: live(nodes[0], sent), TIMEOUT_S, "the heartbeats are acknowledged")
    fault()
    wait_until(all_gone, TIMEOUT_S, "the dead instances are gone")
    print(f"{name}: TTL {TTL} s, gone after", ", ".join(f"{gone[id]:.2f} s ({id})" for id in sent))  # noqa: T201
    assert min(gone.values()) >= TTL


@pytest.mark.parametrize("role", ["follower", "leader"])
def test_instance_expires_after_ttl_when_its_member_fails(role: str, tmp_path: Path) -> None:
    with network_or_skip(3) as network:
        hosts, prefixes = [network.host(at) for at in range(3)], [network.prefix(at) for at in range(3)]
        with RegistryNodes(tmp_path, 3, settings=PROMPT_EVICTION, hosts=hosts, prefixes=prefixes) as cluster:

            def run(name: str, fault: Callable[[RegistryNode], object]) -> None:
                leader = cluster.leader()
                nodes = sorted(cluster.nodes, key=lambda node: (node is leader) != (role == "leader"))
                measure(f"{role}, {name}", nodes, lambda: fault(nodes[0]))
                nodes[0].process.signal(signal.SIGCONT)
                network.heal()
                cluster.start()

            run("no fault", lambda node: None)
            run("killed", lambda node: node.process.kill())
            run("paused", lambda node: node.process.signal(signal.SIGSTOP))
            run("cut off", lambda node: network.cut(node.sid - 1, [at for at in range(3) if at != node.sid - 1]))

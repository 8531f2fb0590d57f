"""A member without a leader acknowledges no write and no consistent read from its own copy, which may be outdated."""

import json
import signal
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest
from tests.servers.integration.registry.acl import send_request
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.registry_nodes import RegistryNode, RegistryNodes

pytestmark = pytest.mark.slow

NODE = {"Node": "external", "Address": "192.0.2.1"}
NO_LEADER = 500, b"No cluster leader"
Call = tuple[str, str, object]


@contextmanager
def paused(nodes: Sequence[RegistryNode]) -> Iterator[None]:
    for node in nodes:
        node.process.signal(signal.SIGSTOP)
    try:
        yield
    finally:
        for node in nodes:
            node.process.signal(signal.SIGCONT)


def send_all(node: RegistryNode, calls: Sequence[Call]) -> list[tuple[int, bytes]]:
    """Send the requests at once, because each waits some seconds for a leader."""
    with ThreadPoolExecutor(len(calls)) as pool:
        return list(pool.map(lambda call: send_request(node.address, call[0], call[1], call[2], ""), calls))


def succeed(node: RegistryNode, method: str, path: str, body: object = None) -> None:
    """Repeat an idempotent request until no election fails it."""
    wait_until(lambda: send_all(node, [(method, path, body)])[0][0] == 200, TIMEOUT_S, f"{method} {path}")


def instances(node: RegistryNode, path: str) -> list[str] | None:
    """Return the service IDs in the result of a prepared query, or None if the request fails."""
    try:
        return [entry["Service"]["ID"] for entry in node.request("GET", path)["Nodes"]]
    except OSError:
        return None


def test_outdated_member_without_a_leader_acknowledges_nothing(tmp_path: Path) -> None:
    with RegistryNodes(tmp_path, 3) as nodes:
        leader = nodes.leader()
        outdated, other = (node for node in nodes.nodes if node is not leader)
        leader.request("POST", "/v1/query", {"Name": "db", "Service": {"Service": "db"}})
        succeed(leader, "PUT", "/v1/catalog/register", {**NODE, "Service": {"Service": "db", "ID": "old"}})
        assert instances(outdated, "/v1/query/db/execute?consistent") == ["old"]
        outdated.process.stop()
        succeed(leader, "PUT", "/v1/catalog/register", {**NODE, "Service": {"Service": "db", "ID": "new"}})
        succeed(leader, "PUT", "/v1/catalog/deregister", {**NODE, "ServiceID": "old"})
        calls: list[Call] = [
            # On the outdated copy, these two have nothing to change.
            ("PUT", "/v1/catalog/deregister", {**NODE, "ServiceID": "new"}),
            ("PUT", "/v1/catalog/register", {**NODE, "Service": {"Service": "db", "ID": "old"}}),
            ("GET", "/v1/query/db/execute?consistent", None),
            ("GET", "/v1/query/db/execute", None),
            ("GET", "/v1/health/service/db?consistent", None),
        ]
        with paused([leader, other]):
            outdated.process.start()
            wait_until(lambda: serves(outdated), TIMEOUT_S, "the member listens")
            assert send_all(outdated, calls) == [NO_LEADER] * len(calls)
        wait_until(
            lambda: instances(outdated, "/v1/query/db/execute?consistent") == ["new"], TIMEOUT_S, "it is current"
        )
        succeed(outdated, *calls[0])
        assert [instances(node, "/v1/query/db/execute?consistent") for node in nodes.nodes] == [[]] * 3


def serves(node: RegistryNode) -> bool:
    try:
        node.request("GET", "/v1/status/leader")
    except OSError:
        return False
    return True


def test_consistent_read_fails_on_an_isolated_leader(tmp_path: Path) -> None:
    """The leader has not yet noticed that it has lost its quorum."""
    with RegistryNodes(tmp_path, 2) as nodes:
        leader = nodes.leader()
        leader.request("POST", "/v1/query", {"Name": "db", "Service": {"Service": "db"}})
        paths = ("health/service/db?consistent", "query/db/execute?consistent", "catalog/services?stale")
        with paused([node for node in nodes.nodes if node is not leader]):
            *consistent, stale = send_all(leader, [("GET", f"/v1/{path}", None) for path in paths])
        assert consistent == [NO_LEADER] * 2
        assert (stale[0], list(json.loads(stale[1]))) == (200, ["consul"])

"""The settings of node.toml take effect in real processes."""

import json
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from kazoo.client import KazooClient
from tests.support.clusters import http_addresses, running_cluster, steady_leader
from tests.support.ensembles import OURS, Ensemble
from tests.support.processes import wait_until
from tests.support.registry_nodes import RegistryNodes
from tests.support.sockets import TIMEOUT_S, listeners

from quorate.testing import Kv, KvService

SETTINGS: dict[str, str | int] = {
    "heartbeat_ms": 20,
    "election_timeout_ms": 2000,
    "lease_ms": 2000,
    "clock_error_ppm": 100000,
    "consul.session_ttl_min": "2s",
    "consul.kv_max_value_size": 100,
    "consul.txn_max_req_len": 300,
}


@pytest.fixture(scope="module")
def store() -> Iterator[KvService]:
    with running_cluster(kv=Kv(3, config=SETTINGS)) as running:
        yield running.kv


def status(address: str, path: str, body: bytes | None = None, timeout: float = TIMEOUT_S) -> int:
    """Return the status of a PUT, or of a GET if there is no body. Return 0 on timeout."""
    request = urllib.request.Request(f"http://{address}/v1/{path}", body, method="GET" if body is None else "PUT")
    try:
        with urllib.request.urlopen(request, timeout=timeout) as response:
            return int(response.status)
    except urllib.error.HTTPError as error:
        return error.code
    except TimeoutError:
        return 0


def test_consul_api_limits(store: KvService) -> None:
    address = http_addresses(store)[0]
    assert [status(address, "kv/key", bytes(size)) for size in (100, 101)] == [200, 413]
    reads = [json.dumps([{"KV": {"Verb": "get", "Key": "key"}}] * count).encode() for count in (1, 20)]
    assert [status(address, "txn", body) for body in reads] == [200, 413]
    assert [status(address, "session/create", b'{"TTL": "%ds"}' % ttl) == 200 for ttl in (2, 1)] == [True, False]


def test_leader_with_lease_reads_without_quorum(store: KvService) -> None:
    def reads_alone() -> bool:
        leader = steady_leader(store)
        address = http_addresses(store)[leader - 1]
        followers = [member for member in store if member != store[leader]]
        assert status(address, "kv/leased", b"value") == 200
        for member in followers:
            member.pause()
        try:
            return status(address, "kv/leased?consistent", timeout=2) == 200
        finally:
            for member in followers:
                member.resume()

    wait_until(reads_alone, TIMEOUT_S, "a read within the lease")


@pytest.mark.slow
def test_registry_listen_address_and_spring_payload(tmp_path: Path) -> None:
    with Ensemble([OURS], tmp_path) as ensemble, ExitStack() as stack:
        nodes = RegistryNodes(tmp_path, ensemble=ensemble.addresses, extra='curator = "/discovery"\nspring = true\n')
        (node,) = nodes.nodes
        port = int(node.address.rpartition(":")[2])
        with node.file.open("a") as file:
            file.write(f'[kv.listen]\nhttp = "0.0.0.0:{port}"\n')
        stack.enter_context(nodes)
        assert list(listeners(port)) == ["*"]
        node.request("PUT", "/v1/agent/service/register", {"Name": "web", "Port": 80, "Meta": {"zone": "a"}})
        client = stack.enter_context(closing(KazooClient(ensemble.addresses)))
        client.start(TIMEOUT_S)
        stack.callback(client.stop)
        path = "/discovery/web"
        wait_until(lambda: bool(client.exists(path) and client.get_children(path)), TIMEOUT_S, "Curator's znode")
        [name] = client.get_children(path)
        assert json.loads(client.get(f"{path}/{name}")[0])["payload"]["metadata"]["zone"] == "a"

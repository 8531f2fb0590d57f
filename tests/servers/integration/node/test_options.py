"""The settings of node.toml and of Consul's servers take effect in real processes."""

import json
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, closing

import pytest
from kazoo.client import KazooClient
from tests.support.clusters import running_cluster, steady_leader
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate.clients.kv.errors import KvError
from quorate.clients.kv.sync import Client
from quorate.testing import Cluster, Kv, KvService, Registry

pytestmark = pytest.mark.slow

SETTINGS: dict[str, str | int] = {
    "heartbeat_ms": 20,
    "election_timeout_ms": 2000,
    "lease_ms": 2000,
    "clock_error_ppm": 100000,
}


@pytest.fixture(scope="module")
def store() -> Iterator[KvService]:
    with running_cluster(kv=Kv(3, config=SETTINGS)) as running:
        yield running.kv


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    settings: dict[str, str | int] = {"limits.kv_max_value_size": 100, "limits.txn_max_req_len": 300}
    settings |= {"session_ttl_min": "2s", "zookeeper.curator_path": "/discovery", "zookeeper.spring": True}
    with running_cluster(registry=Registry(config=settings)) as running:
        yield running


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


def test_consul_api_limits(cluster: Cluster) -> None:
    address = cluster.registry.consul
    assert [status(address, "kv/key", bytes(size)) for size in (100, 101)] == [200, 413]
    reads = [json.dumps([{"KV": {"Verb": "get", "Key": "key"}}] * count).encode() for count in (1, 20)]
    assert [status(address, "txn", body) for body in reads] == [200, 413]
    assert [status(address, "session/create", b'{"TTL": "%ds"}' % ttl) == 200 for ttl in (2, 1)] == [True, False]


def test_leader_with_lease_reads_without_quorum(store: KvService) -> None:
    def reads_alone() -> bool:
        leader = steady_leader(store)
        followers = [member for member in store if member != store[leader]]
        with Client(store[leader].address, timeout=TIMEOUT_S) as client:
            client.put("leased", b"value")
            for member in followers:
                member.pause()
            try:
                return client.get("leased", timeout=2) is not None
            except KvError:
                return False
            finally:
                for member in followers:
                    member.resume()

    wait_until(reads_alone, TIMEOUT_S, "a read within the lease")


def test_curator_path_and_spring_payload(cluster: Cluster) -> None:
    body = json.dumps({"Name": "web", "Port": 80, "Meta": {"zone": "a"}}).encode()
    assert status(cluster.registry.consul, "agent/service/register", body) == 200
    with ExitStack() as stack:
        client = stack.enter_context(closing(KazooClient(cluster.zookeeper.hosts)))
        client.start(TIMEOUT_S)
        stack.callback(client.stop)
        path = "/discovery/web"
        wait_until(lambda: bool(client.exists(path) and client.get_children(path)), TIMEOUT_S, "Curator's znode")
        [name] = client.get_children(path)
        assert json.loads(client.get(f"{path}/{name}")[0])["payload"]["metadata"]["zone"] == "a"

"""A real Eureka server and Quorate members form one cluster. They replicate both ways, and clients may use either."""

import json
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from typing import Any

import pytest
from tests.support.eureka import Eureka, why_no_eureka
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports, wait_until
from tests.support.registry_nodes import PROMPT_EVICTION, RegistryNodes

CENTER = {"@class": "com.netflix.appinfo.InstanceInfo$DefaultDataCenterInfo", "name": "MyOwn"}
LEASE = {"renewalIntervalInSecs": 1, "durationInSecs": 7}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[str]]:
    """Yield the address of the Eureka server, followed by those of the Quorate members."""
    if reason := why_no_eureka():
        pytest.skip(reason)
    (port,) = free_ports(1)
    ours = {"eureka": {**PROMPT_EVICTION["eureka"], "peers": [f"http://127.0.0.1:{port}/eureka/"]}}
    nodes = RegistryNodes(tmp_path_factory.mktemp("ours"), 2, settings=ours)
    # Eureka ignores a peer that has its own host name, whatever the port.
    zone = ",".join(f"http://localhost:{address.rpartition(':')[2]}/eureka/" for address in nodes.http)
    settings = (f"--eureka.client.service-url.defaultZone={zone}", "--eureka.instance.hostname=127.0.0.1")
    with Eureka(tmp_path_factory.mktemp("theirs"), settings, port) as eureka:
        # This instance is registered before the Quorate members start.
        register(eureka.address, "early")
        with nodes:
            yield [eureka.address, *nodes.http]


def send(address: str, method: str, path: str, body: object = None) -> Any:
    """Send a request and return its JSON body, or None for status 404."""
    data = None if body is None else json.dumps(body).encode()
    headers = {"Accept": "application/json", "Content-Type": "application/json"}
    request = urllib.request.Request(f"http://{address}/eureka/{path}", data, headers, method=method)
    try:
        with urllib.request.urlopen(request, timeout=TIMEOUT_S) as response:
            return json.loads(response.read() or b"{}")
    except urllib.error.HTTPError as error:
        if error.code != 404:
            raise
        return None


def register(address: str, id: str, **fields: object) -> None:
    known = {"instanceId": id, "app": "WEB", "hostName": "h", "ipAddr": "10.0.0.1", "dataCenterInfo": CENTER}
    send(address, "POST", "apps/WEB", {"instance": known | fields})


def until(address: str, id: str, status: str | None) -> None:
    """Wait until the instance has this status on the server. None means that the instance is gone."""

    def poll() -> bool:
        found = send(address, "GET", f"apps/WEB/{id}")
        return status == (None if found is None else found["instance"]["status"])

    wait_until(poll, TIMEOUT_S, f"{id} is {status} at {address}")


def test_writes_replicate_in_both_directions(cluster: list[str]) -> None:
    theirs, ours, other = cluster
    until(other, "early", "UP")
    for source, replica in ((theirs, other), (ours, theirs), (other, theirs)):
        id = f"at-{source}"
        register(source, id)
        until(replica, id, "UP")
        send(source, "PUT", f"apps/WEB/{id}/status?value=OUT_OF_SERVICE")
        until(replica, id, "OUT_OF_SERVICE")
        send(source, "DELETE", f"apps/WEB/{id}/status?value=UP")
        until(replica, id, "UP")
        send(source, "PUT", f"apps/WEB/{id}/metadata?a=b")
        wait_until(
            lambda: send(replica, "GET", f"apps/WEB/{id}")["instance"]["metadata"] == {"a": "b"},  # noqa: B023
            TIMEOUT_S,
            "the metadata is there",
        )
        send(source, "DELETE", f"apps/WEB/{id}")
        until(replica, id, None)


@pytest.mark.soak
def test_client_can_move_between_servers(cluster: list[str]) -> None:
    """Heartbeats to one server keep the instance alive on the others. Without heartbeats, it expires everywhere."""
    theirs, ours, other = cluster
    moves = {"in": (theirs, ours), "out": (ours, theirs), "to-other": (theirs, other)}
    for id, (old, _) in moves.items():
        register(old, id, leaseInfo=LEASE)
    for id, (_, new) in moves.items():
        until(new, id, "UP")
    # This lasts longer than Eureka's expiry time, which is twice the lease.
    for _second in range(16):
        for id, (_, new) in moves.items():
            assert send(new, "PUT", f"apps/WEB/{id}") is not None
        time.sleep(1)
        for address in cluster:
            found = send(address, "GET", "apps/WEB")["application"]["instance"]
            assert moves.keys() <= {instance["instanceId"] for instance in found}
    for id in moves:
        for address in cluster:
            until(address, id, None)

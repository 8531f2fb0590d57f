"""A real Eureka server and our members as one cluster: each tells the other, and clients may ask either."""

import json
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from typing import Any

import pytest
from tests.support.eureka import Eureka, why_no_eureka
from tests.support.processes import free_ports, wait_until
from tests.support.registry_nodes import RegistryNodes

SECONDS = 60
CENTER = {"@class": "com.netflix.appinfo.InstanceInfo$DefaultDataCenterInfo", "name": "MyOwn"}
LEASE = {"renewalIntervalInSecs": 1, "durationInSecs": 3}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[str]]:
    """Addresses: theirs, then ours."""
    if reason := why_no_eureka():
        pytest.skip(reason)
    (port,) = free_ports(1)
    table = f'[registry.eureka]\npeers = ["http://127.0.0.1:{port}/eureka/"]\n'
    nodes = RegistryNodes(tmp_path_factory.mktemp("ours"), 2, extra=table)
    # a peer whose host is the server's own is left out, whatever its port
    zone = f"http://localhost:{nodes.http[0].rpartition(':')[2]}/eureka/"
    settings = (f"--eureka.client.service-url.defaultZone={zone}", "--eureka.instance.hostname=127.0.0.1")
    with Eureka(tmp_path_factory.mktemp("theirs"), settings, port) as eureka:
        # before our members are there
        register(eureka.address, "early")
        with nodes:
            yield [eureka.address, *nodes.http]


def ask(address: str, method: str, path: str, body: object = None) -> Any:
    """None for 404."""
    data = None if body is None else json.dumps(body).encode()
    headers = {"Accept": "application/json", "Content-Type": "application/json"}
    request = urllib.request.Request(f"http://{address}/eureka/{path}", data, headers, method=method)
    try:
        with urllib.request.urlopen(request, timeout=SECONDS) as answer:
            return json.loads(answer.read() or b"{}")
    except urllib.error.HTTPError as error:
        if error.code != 404:
            raise
        return None


def register(address: str, id: str, **fields: object) -> None:
    known = {"instanceId": id, "app": "WEB", "hostName": "h", "ipAddr": "10.0.0.1", "dataCenterInfo": CENTER}
    ask(address, "POST", "apps/WEB", {"instance": known | fields})


def until(address: str, id: str, status: str | None) -> None:
    """Wait until the instance has this status there; None: until it is gone."""

    def look() -> bool:
        found = ask(address, "GET", f"apps/WEB/{id}")
        return status == (None if found is None else found["instance"]["status"])

    wait_until(look, SECONDS, f"{id} is {status} at {address}")


def test_what_either_is_told_both_know(cluster: list[str]) -> None:
    theirs, ours, other = cluster
    until(other, "early", "UP")
    for told, asked in ((theirs, other), (ours, theirs), (other, theirs)):
        id = f"at-{told}"
        register(told, id)
        until(asked, id, "UP")
        ask(told, "PUT", f"apps/WEB/{id}/status?value=OUT_OF_SERVICE")
        until(asked, id, "OUT_OF_SERVICE")
        ask(told, "DELETE", f"apps/WEB/{id}/status?value=UP")
        until(asked, id, "UP")
        ask(told, "PUT", f"apps/WEB/{id}/metadata?a=b")
        wait_until(
            lambda: ask(asked, "GET", f"apps/WEB/{id}")["instance"]["metadata"] == {"a": "b"},  # noqa: B023
            SECONDS,
            "the metadata is there",
        )
        ask(told, "DELETE", f"apps/WEB/{id}")
        until(asked, id, None)


def test_a_client_that_moves(cluster: list[str]) -> None:
    """Heartbeats to one keep the instance alive at the other; without them it is gone from both."""
    theirs, ours, other = cluster
    register(theirs, "moving", leaseInfo=LEASE)
    until(ours, "moving", "UP")
    for address in (ours, theirs, other):
        # longer than Eureka waits, which is twice the lease
        for _ in range(8):
            assert ask(address, "PUT", "apps/WEB/moving") is not None
            time.sleep(1)
            assert all(ask(any, "GET", "apps/WEB/moving") for any in cluster)
    for address in cluster:
        until(address, "moving", None)

"""Fuzzes the Eureka API. Every request gets a response, and no accepted write breaks a read."""

import http.client
import json
import random
from collections.abc import Iterator
from xml.etree import ElementTree

import pytest
from tests.servers.faults.fuzz.json_bodies import INSTANCE, mutate_json
from tests.support import soaking
from tests.support.clusters import running_cluster

SEED = soaking.seed("QUORATE_FUZZ_SEED")
CALL = {"appName": "FUZZ", "id": "i", "lastDirtyTimestamp": 5, "status": "UP", "overriddenStatus": "UP"}
ACTIONS = ("Register", "Heartbeat", "StatusUpdate", "DeleteStatusOverride", "Cancel")
LARGE = 600_000


@pytest.fixture(scope="module")
def connection() -> Iterator[http.client.HTTPConnection]:
    with running_cluster(registry=1) as cluster:
        yield http.client.HTTPConnection(cluster.registry.consul, timeout=60)


def send(
    connection: http.client.HTTPConnection, method: str, path: str, body: str = "", type: str = "application/json"
) -> tuple[int, bytes]:
    connection.request(method, f"/eureka/{path}", body, {"Content-Type": type, "Accept": type})
    response = connection.getresponse()
    return response.status, response.read()


def test_no_request_body_breaks_reads(connection: http.client.HTTPConnection) -> None:
    rng = random.Random(SEED)
    for number in range(1500):
        if rng.random() < 0.7:
            path, body = "apps/FUZZ", json.dumps(mutate_json(rng, {"instance": INSTANCE}))
        else:
            calls = [CALL | {"action": action, "instanceInfo": INSTANCE} for action in ACTIONS]
            path, body = "peerreplication/batch/", json.dumps(mutate_json(rng, {"replicationList": calls}))
        status, text = send(connection, "POST", path, body)
        # Eureka also fails on a batch without a replicationList.
        may_fail = path != "apps/FUZZ" and "replicationList" not in body
        assert status in (200, 204, 400) or (status == 500 and may_fail), (SEED, path, body, status, text)
        if number % 20 == 0:
            for read in ("apps", "apps/delta", "apps/FUZZ", "vips/v"):
                status, text = send(connection, "GET", read)
                assert status in (200, 404), (SEED, path, body, read, text)
                json.loads(text)
                ElementTree.fromstring(send(connection, "GET", read, type="application/xml")[1])


def test_oversized_instance_is_rejected(connection: http.client.HTTPConnection) -> None:
    large = INSTANCE | {"instanceId": "large", "metadata": {"a": "b" * LARGE}}
    assert send(connection, "POST", "apps/FUZZ", json.dumps({"instance": large}))[0] == 400
    assert send(connection, "POST", "apps/FUZZ", json.dumps({"instance": INSTANCE | {"instanceId": "ok"}}))[0] == 204
    assert send(connection, "DELETE", "apps/FUZZ/ok")[0] == 200

"""The registry rejects names that a token may not write, and malformed parameters."""

import http.client
import json
from collections.abc import Iterator

import pytest
from tests.servers.integration.registry.acl import ROOT, WEB, create_tokens, send_request
from tests.support.clusters import running_cluster
from tests.support.limits import TIMEOUT_S

from quorate.servers.eureka.instance_info import DATA_CENTER_CLASS
from quorate.testing import Registry

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def node() -> Iterator[str]:
    with running_cluster(registry=Registry(token=ROOT)) as cluster:
        create_tokens(cluster.registry.consul)
        yield cluster.registry.consul


def put(node: str, token: str, path: str, body: object = None) -> int:
    return send_request(node, "PUT", f"/v1/{path}", body, token)[0]


def statuses(node: str, id_: str) -> dict[str, str]:
    """Return the status of each check with this name, by service name."""
    found = json.loads(send_request(node, "GET", "/v1/health/state/any", None)[1])
    return {check["ServiceName"]: check["Status"] for check in found if check["Name"] == id_}


def service(name: str, id_: str) -> dict[str, object]:
    return {"Name": name, "Check": {"CheckID": id_, "Name": id_, "TTL": "1h"}}


@pytest.mark.parametrize("field", ["vipAddress", "secureVipAddress"])
@pytest.mark.parametrize(("vip", "status"), [("db", 401), ("web,db", 401), ("WEB,web-2", 204), ("", 204), (None, 204)])
def test_vip_address_requires_permission_for_its_name(node: str, field: str, vip: str | None, status: int) -> None:
    center = {"@class": DATA_CENTER_CLASS, "name": "MyOwn"}
    instance = {"app": "WEB", "hostName": "h", "ipAddr": "10.0.0.5", "dataCenterInfo": center, field: vip}
    headers = {"X-Consul-Token": WEB, "Content-Type": "application/json"}
    connection = http.client.HTTPConnection(node, timeout=TIMEOUT_S)
    try:
        connection.request("POST", "/eureka/apps/WEB", json.dumps({"instance": instance}), headers)
        assert connection.getresponse().status == status
    finally:
        connection.close()


def test_check_id_requires_permission_for_its_owner(node: str) -> None:
    assert put(node, ROOT, "agent/check/register", {"Name": "disk", "TTL": "1h"}) == 200
    assert put(node, ROOT, "agent/service/register", service("db", "alive")) == 200
    assert put(node, WEB, "agent/service/register", {"Name": "web-1"}) == 200
    for id_, status in (("disk", 403), ("alive", 403), ("free", 200)):
        check = {"Name": id_, "ServiceID": "web-1"}
        entry = {"Node": "node-1", "Address": "127.0.0.1", "SkipNodeUpdate": True, "Check": check}
        assert put(node, WEB, "agent/service/register", service("web-1", id_)) == status
        assert put(node, WEB, "agent/check/register", {**check, "TTL": "1h"}) == status
        assert put(node, WEB, "catalog/register", entry) == status


def test_node_check_takes_over_the_id_that_a_service_used_first(node: str) -> None:
    assert put(node, WEB, "agent/service/register", service("web-2", "memory")) == 200
    assert put(node, ROOT, "agent/check/register", {"Name": "memory", "TTL": "1h"}) == 200
    assert put(node, ROOT, "agent/check/pass/memory") == 200
    assert put(node, WEB, "agent/check/warn/memory") == 403
    assert statuses(node, "memory") == {"": "passing"}


def test_token_with_both_permissions_moves_a_check_to_a_service(node: str) -> None:
    assert put(node, ROOT, "agent/check/register", {"Name": "load", "TTL": "1h"}) == 200
    assert put(node, ROOT, "agent/service/register", service("web-3", "load")) == 200
    assert put(node, ROOT, "agent/check/pass/load") == 200
    assert statuses(node, "load") == {"web-3": "passing"}


def test_template_name_length_is_limited(node: str) -> None:
    query = {"Name": "a" * 1025, "Template": {"Type": "name_prefix_match"}, "Service": {"Service": "web"}}
    assert b"Name has 1025 characters, expected at most 1024" in send_request(node, "POST", "/v1/query", query)[1]


@pytest.mark.parametrize(
    ("method", "path", "status", "text"),
    [
        ("GET", "/v1/query/x/execute?limit=--1", 500, b'Bad limit: strconv.Atoi: parsing "--1": invalid syntax'),
        ("PUT", "/eureka/apps/WEB/h?lastDirtyTimestamp=--1", 500, b'"path":"/eureka/apps/WEB/h"'),
        ("GET", "/v1/catalog/services?index=" + "0" * 5000, 200, b'"consul"'),
    ],
    ids=["limit", "timestamp", "index"],
)
def test_malformed_number_gets_a_proper_response(node: str, method: str, path: str, status: int, text: bytes) -> None:
    found, body = send_request(node, method, path, None)
    assert found == status
    assert text in body

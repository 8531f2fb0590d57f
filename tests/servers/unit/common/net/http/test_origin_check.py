"""Protection against cross-site requests and DNS rebinding."""

import pytest

from quorate.common.net.http.message import Request, Response
from quorate.common.net.http.origin_check import HOSTS, OriginCheck

ORIGIN_CHECK = OriginCheck(["Registry.example", "lb"])


def status_of(method: str, headers: dict[str, str], origin_check: OriginCheck = ORIGIN_CHECK) -> int:
    response = origin_check.protect(lambda request: Response(200))(
        Request(method, "/", [], headers, b"", ("192.0.2.7", 4711))
    )
    assert isinstance(response, Response)
    return response.status


@pytest.mark.parametrize(
    "host",
    ["127.0.0.1:8500", "10.0.0.1", "[::1]:8500", "[fe80::1%eth0]:80", "localhost:8500", "quorate.localhost",
     "LB:1", "registry.example.:80", ""],
)  # fmt: skip
def test_addresses_and_known_names_are_served(host: str) -> None:
    assert status_of("PUT", {"host": host}) == 200


@pytest.mark.parametrize(
    "host", ["evil.example", "127.0.0.1.evil.example:8500", "localhost.evil.example", "lb.evil.example", "evil:lb"]
)
def test_dns_rebinding_is_rejected(host: str) -> None:
    assert status_of("GET", {"host": host}) == 403
    assert status_of("PUT", {"host": host}) == 403


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({}, 200),
        ({"origin": "http://lb:8500"}, 200),
        ({"origin": "http://lb:9000"}, 403),
        ({"origin": "https://evil.example"}, 403),
        ({"origin": "null"}, 403),
        ({"sec-fetch-site": "cross-site"}, 403),
        ({"sec-fetch-site": "same-site", "origin": "http://lb:8500"}, 403),
        ({"sec-fetch-site": "same-origin", "origin": "https://lb"}, 200),
        ({"sec-fetch-site": "none"}, 200),
    ],
)
def test_cross_site_write_is_rejected(headers: dict[str, str], status: int) -> None:
    assert status_of("POST", {"host": "lb:8500", **headers}) == status
    assert status_of("GET", {"host": "lb:8500", **headers}) == 200


def test_environment_adds_allowed_hosts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(HOSTS, "Metrics.example:7000, *.zk.svc")
    wanted = {"metrics.example": 200, "zk-0.zk.svc:7000": 200, "lb": 200, "otherzk.svc": 403, "a.zk.svc.example": 403}
    assert {host: status_of("GET", {"host": host}, OriginCheck(["lb"])) for host in wanted} == wanted


def test_rejection_names_the_setting(caplog: pytest.LogCaptureFixture) -> None:
    route = OriginCheck(setting="node.hosts").protect(lambda request: Response(200))
    response = route(Request("GET", "/", [], {"host": "a.example"}, b"", ("192.0.2.7", 4711)))
    assert isinstance(response, Response)
    assert b"node.hosts" in response.body
    assert "node.hosts" in caplog.text


@pytest.mark.parametrize(
    ("host", "status"),
    [("consul:8500", 200), ("consul-server-1", 200), ("consul.evil.example", 403), ("evil.example.:8500", 403)],
)
def test_short_names_are_those_without_a_dot(host: str, status: int) -> None:
    origin_check = OriginCheck(short_names=True)
    headers = {"host": host, "accept-encoding": "gzip, deflate"}
    assert status_of("PUT", headers, origin_check=origin_check) == status
    assert status_of("PUT", headers | {"origin": "http://evil.example"}, origin_check=origin_check) == 403
    assert status_of("GET", headers) == 403


@pytest.mark.parametrize(
    ("method", "headers", "status"),
    [
        ("POST", {"user-agent": "Apache-HttpClient/5.5", "accept-encoding": "gzip, x-gzip, deflate"}, 200),
        ("GET", {"user-agent": "python-requests/2.32", "accept-encoding": "gzip, deflate"}, 200),
        ("PUT", {"user-agent": "node", "accept-language": "*", "sec-fetch-mode": "cors"}, 200),
        ("GET", {"user-agent": "Mozilla/5.0"}, 403),
        ("GET", {"user-agent": "node", "accept-language": "*"}, 403),
        ("GET", {"accept-language": ""}, 403),
        ("GET", {"accept-language": "*", "sec-fetch-mode": "cors", "sec-fetch-site": "same-origin"}, 403),
        ("POST", {"origin": "http://eureka.default.svc"}, 403),
    ],
)
def test_unknown_host_is_refused_only_for_browsers(method: str, headers: dict[str, str], status: int) -> None:
    origin_check = OriginCheck(only_browsers=True)
    assert status_of(method, {"host": "eureka.default.svc", **headers}, origin_check=origin_check) == status

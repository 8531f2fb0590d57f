"""Requests that a browser sends for a page of somebody else."""

import pytest

from quorate.net.http.message import Request, Response
from quorate.net.http.origin_check import HOSTS, OriginCheck

NETWORK = "10.0.0.1"
SHIELD = OriginCheck(["Registry.example", "lb"])


def asked(method: str, headers: dict[str, str], on: str = "127.0.0.1", origin_check: OriginCheck = SHIELD) -> int:
    answer = origin_check.protect_monitoring(on, lambda request: Response(200))(
        Request(method, "/", [], headers, b"", ("192.0.2.7", 4711))
    )
    assert isinstance(answer, Response)
    return answer.status


@pytest.mark.parametrize(
    "host",
    ["127.0.0.1:8500", "10.0.0.1", "[::1]:8500", "[fe80::1%eth0]:80", "localhost:8500", "quorate.localhost", "LB:1", "registry.example.:80", ""],
)  # fmt: skip
def test_addresses_and_known_names_are_served(host: str) -> None:
    assert asked("PUT", {"host": host}) == 200


@pytest.mark.parametrize(
    "host", ["evil.example", "127.0.0.1.evil.example:8500", "localhost.evil.example", "lb.evil.example", "evil:lb"]
)
def test_a_name_that_was_bound_to_our_address_is_refused(host: str) -> None:
    assert asked("GET", {"host": host}) == 403
    assert asked("PUT", {"host": host}, NETWORK) == 403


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
def test_a_page_of_another_site_changes_nothing(headers: dict[str, str], status: int) -> None:
    assert asked("POST", {"host": "lb:8500", **headers}) == status
    assert asked("GET", {"host": "lb:8500", **headers}) == 200


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"user-agent": "Prometheus/3.5.0", "accept-encoding": "gzip"}, 200),
        ({"user-agent": "kube-probe/1.33", "connection": "close"}, 200),
        ({"user-agent": "Mozilla/5.0"}, 403),
        ({"user-agent": "Prometheus/3.5.0", "accept-encoding": "gzip, deflate"}, 403),
        ({"user-agent": "Prometheus/3.5.0", "accept-encoding": "identity"}, 403),
        ({"range": "bytes=0-"}, 403),
    ],
)
def test_monitoring_reads_under_any_name_and_a_browser_does_not(headers: dict[str, str], status: int) -> None:
    assert asked("GET", {"host": "zk-0.zk.svc:7000", **headers}, NETWORK) == status
    assert asked("GET", {"host": "lb:7000", **headers}, NETWORK) == 200


def test_names_in_the_environment_hold_for_every_client(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(HOSTS, "Metrics.example:7000, *.zk.svc")
    wanted = {"metrics.example": 200, "zk-0.zk.svc:7000": 200, "lb": 200, "otherzk.svc": 403, "a.zk.svc.example": 403}
    assert {host: asked("GET", {"host": host}, NETWORK, OriginCheck(["lb"])) for host in wanted} == wanted


def test_a_refusal_names_the_setting(caplog: pytest.LogCaptureFixture) -> None:
    route = OriginCheck(setting="node.hosts").protect(lambda request: Response(200))
    answer = route(Request("GET", "/", [], {"host": "a.example"}, b"", ("192.0.2.7", 4711)))
    assert isinstance(answer, Response)
    assert b"node.hosts" in answer.body
    assert "node.hosts" in caplog.text

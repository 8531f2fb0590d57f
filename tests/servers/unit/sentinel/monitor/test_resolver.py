"""The validation, resolution and comparison of IP addresses and host names."""

import pytest

from quorate.common.address import is_address
from quorate.servers.sentinel.config.identifiers import is_name
from quorate.servers.sentinel.config.model import SentinelConfig
from quorate.servers.sentinel.monitor import resolver
from quorate.servers.sentinel.monitor.resolver import Endpoint, HostResolver


def test_address_and_host_name_syntax() -> None:
    assert is_address("10.0.0.1")
    assert is_address("::1")
    assert not is_address("localhost")
    assert is_name("redis-1.example")
    for wrong in ("", "a b", "a\nsentinel myid x", 'a"', "ä", "x" * 300):
        assert not is_name(wrong)


def resolving(dns: dict[str, list[str]], enabled: bool = True) -> HostResolver:
    return HostResolver(SentinelConfig(resolve_hostnames=enabled), lambda host, done: done(dns.get(host)))


@pytest.mark.parametrize(
    ("host", "enabled", "ip"),
    [
        ("10.0.0.1", False, "10.0.0.1"),
        ("name", True, "10.0.0.2"),
        ("name", False, None),
        ("a b", True, None),
        ("unknown", True, None),
        ("empty", True, None),
    ],
)
def test_only_addresses_and_valid_enabled_names_are_found(host: str, enabled: bool, ip: str | None) -> None:
    found: list[Endpoint | None] = []
    resolving({"name": ["10.0.0.2"], "a b": ["10.0.0.3"], "empty": []}, enabled).find(host, 1, found.append)
    assert found == [None if ip is None else Endpoint(ip, 1)]


def test_cached_address_changes_only_when_the_name_no_longer_has_it() -> None:
    dns: dict[str, list[str]] = {}
    names = resolving(dns)
    for found, cached in (("::1", "::1"), ("::2 ::1", "::1"), ("", "::1"), ("::2", "::2")):
        dns["Name"] = found.split()
        names.resolve("Name", lambda _found: None)
        assert names.known("NAME", 1).ip == cached


def test_cache_evicts_the_name_that_was_resolved_longest_ago(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resolver, "NAMES_MAX", 2)
    names = resolving({})
    for host in "abac":
        names.remember(host, "::1")
    assert [names.known(host, 1).ip for host in "abc"] == ["::1", "b", "::1"]


def test_disabled_names_are_logged_once_each_and_within_a_limit(caplog: pytest.LogCaptureFixture) -> None:
    names = resolving({}, enabled=False)
    for number in range(240):
        assert not names.allows(f"name{number // 2}")
    assert len(caplog.messages) == len(set(caplog.messages)) == 100


@pytest.mark.parametrize(
    ("host", "port", "same"),
    [("FIRST", 1, True), ("0::1", 1, True), ("alias", 1, True), ("::1", 2, False), ("::2", 1, False), ("", 1, False)],
)
def test_server_is_recognized_by_its_name_or_address(host: str, port: int, same: bool) -> None:
    names = resolving({})
    names.remember("alias", "::1")
    assert names.same(Endpoint("first", 1, "::1"), host, port) == same


def test_endpoints_are_equal_by_address_and_port() -> None:
    endpoint = Endpoint("name", 1, "::1")
    others = [Endpoint("0::1", 1), Endpoint("::1", 2), Endpoint("name", 1, "::2"), None]
    assert [endpoint == other for other in others] == [True, False, False, False]
    assert [endpoint.announced_host(SentinelConfig(announce_hostnames=one)) for one in (False, True)] == ["::1", "name"]

"""Registrations that replace earlier ones, with the results of Consul 1.8.7. The clusters are simulated."""

from collections.abc import Iterator

import pytest
from tests.support.virtual_servers import VirtualServers

pytestmark = pytest.mark.slow

NODE = {"Node": "n", "Address": "10.9.9.9"}
UP = {"CheckID": "up", "Status": "passing"}


@pytest.fixture
def servers() -> Iterator[VirtualServers]:
    """Servers with the service "a", its check "up", and a session that depends on that."""
    with VirtualServers() as servers:
        register(servers, Service={"Service": "a"}, Check={**UP, "ServiceID": "a"})
        servers.put("session/create", {"Node": "n", "NodeChecks": ["up"]})
        yield servers


def register(servers: VirtualServers, **fields: object) -> None:
    servers.put("catalog/register", {**NODE, **fields})


def checks(servers: VirtualServers) -> list[tuple[str, str]]:
    return [(check["CheckID"], check["ServiceName"]) for check in servers.get("health/node/n")]


def test_a_service_loses_the_fields_that_its_new_registration_lacks(servers: VirtualServers) -> None:
    tagged = {"wan": {"Address": "10.8.8.8", "Port": 80}}
    register(servers, Service={"Service": "a", "EnableTagOverride": True, "TaggedAddresses": tagged})
    register(servers, Service={"Service": "a"})
    (found,) = servers.get("catalog/service/a")
    assert (found["ServiceEnableTagOverride"], found.get("ServiceTaggedAddresses")) == (False, None)


@pytest.mark.parametrize("holder", ["b", ""])
def test_a_check_moves_with_its_sessions(servers: VirtualServers, holder: str) -> None:
    register(servers, Service={"Service": "b"}, Check={**UP, "ServiceID": holder})
    assert checks(servers) == [("up", holder)]
    assert servers.get("session/list")


def test_a_service_with_a_new_name_keeps_its_checks_and_their_sessions(servers: VirtualServers) -> None:
    register(servers, Service={"ID": "a", "Service": "b"})
    assert checks(servers) == [("up", "b")]
    assert not servers.get("catalog/service/a")
    assert servers.get("session/list")

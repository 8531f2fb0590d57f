"""Consul's JSON for instances and their nodes.

tests/servers/compat compares individual responses with Consul's.
"""

import pytest

from quorate.servers.consul.catalog.definitions import decode_definition, parse_agent_check, parse_service
from quorate.servers.consul.catalog.json import health_json
from quorate.servers.consul.dns.names import Question, question
from quorate.servers.consul.protocol.errors import HttpError
from quorate.servers.registry.state.hosts import implied_node, node_name
from quorate.servers.registry.state.records import Instance, Node, pack, unpack_instance

pytestmark = pytest.mark.slow


def registered(host: str, body: bytes) -> Instance:
    """Return the instance as it is read back from the ensemble."""
    return unpack_instance(pack(parse_service(decode_definition(body))._replace(node=node_name(host))))


def test_service_without_address_uses_its_host_address() -> None:
    found = registered("10.0.0.5", b'{"Name": "web", "Port": 80}')
    entry = health_json(found, implied_node(found.node), "dc1")
    assert (entry["Node"]["Address"], entry["Service"]["Address"]) == ("10.0.0.5", "")


def test_fields_of_newer_clients_are_preserved() -> None:
    body = b'{"Name": "web", "Ports": [{"Name": "http", "Port": 80, "Default": true}], "AI": {"Role": "agent"}}'
    entry = health_json(registered("10.0.0.5", body), Node("n1"), "dc1")
    assert entry["Service"]["Ports"][0]["Name"] == "http"
    assert entry["Service"]["AI"] == {"Role": "agent"}


def test_malformed_stored_fields_are_omitted() -> None:
    malformed = Instance(
        "web", "w", extra={"consul": {"Proxy": 5, "TaggedAddresses": "x", "host": None, "Address": []}}
    )
    entry = health_json(malformed, Node("n1"), "dc1")
    assert entry["Service"]["Proxy"] == {"MeshGateway": {}, "Expose": {}}


def test_http_check_keeps_its_request_options() -> None:
    body = (
        b'{"Name": "c", "HTTP": "http://a/", "Interval": "0.1s", "Method": "PUT", "Header": {"A": ["1"]}, '
        b'"DeregisterCriticalServiceAfter": "1s"}'
    )
    check, service = parse_agent_check(decode_definition(body))
    assert (check.kind, check.target, check.interval_ms, check.remove_after_ms) == ("http", "http://a/", 1000, 60_000)
    assert check.definition == {"method": "PUT", "header": {"A": ["1"]}}
    assert service == ""
    with pytest.raises(HttpError, match="DockerContainerID is not supported"):
        parse_agent_check(decode_definition(b'{"Name": "c", "DockerContainerID": "web"}'))


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("v1.web.service", Question("service", "web", "v1")),
        ("_web._tcp.service.dc1", Question("service", "web")),
        ("_web._v1.service", Question("service", "web", "v1")),
        ("a.b.node", Question("node", "a.b")),
        ("service.service", Question("service", "service")),
        ("web.service.dc2", None),
        ("web.service.dc1.x", None),
        ("service", None),
        ("web", None),
    ],
)
def test_dns_names_are_parsed(name: str, expected: Question | None) -> None:
    assert question(name.split("."), "dc1") == expected

"""What Consul's clients see of instances on different hosts, though all are on one node. Single answers are compared with Consul's in tests/compat."""

from typing import Any

import pytest

from quorate.consul.catalog.definitions import decode_definition, parse_agent_check, parse_service
from quorate.consul.catalog.json import health_json, id_on_host
from quorate.consul.dns.names import Question, question
from quorate.consul.errors import HttpError
from quorate.registry.catalog.records import OWN_NODE, Check, Instance, Node, pack, unpack_instance


def registered(host: str, body: bytes) -> Instance:
    """As it comes back from the ensemble."""
    return unpack_instance(pack(parse_service(decode_definition(body), host)))


def of_host(host: str, id_: str = "disk") -> Check:
    return Check(id_on_host(id_, host), "disk", "critical", definition={"id": id_, "host": host})


def test_a_service_without_an_address_is_found_on_its_host() -> None:
    found = registered("10.0.0.5", b'{"Name": "web", "Port": 80}')
    assert found.address == "10.0.0.5"
    shape = health_json(found, Node(OWN_NODE))
    assert (shape["Node"]["Address"], shape["Service"]["Address"]) == ("10.0.0.5", "")


def test_a_hosts_check_concerns_its_own_services() -> None:
    node = Node(OWN_NODE, checks=(of_host("10.0.0.5"), of_host("10.0.0.6")))

    def checks(host: str) -> list[Any]:
        shape = health_json(registered(host, b'{"Name": "web"}'), node)
        return [(check["CheckID"], check["Status"]) for check in shape["Checks"]]

    serf = ("serfHealth", "passing")
    assert checks("10.0.0.5") == checks("10.0.0.6") == [("disk", "critical"), serf]
    assert checks("10.0.0.7") == [serf]


def test_fields_of_newer_clients_come_back() -> None:
    body = b'{"Name": "web", "Ports": [{"Name": "http", "Port": 80, "Default": true}], "AI": {"Role": "agent"}}'
    shape = health_json(registered("10.0.0.5", body), Node(OWN_NODE))
    assert shape["Service"]["Ports"][0]["Name"] == "http"
    assert shape["Service"]["AI"] == {"Role": "agent"}


def test_what_an_ensemble_holds_by_mistake_is_left_out() -> None:
    odd = Instance("web", "w", extra={"consul": {"Proxy": 5, "TaggedAddresses": "x", "host": None, "Address": []}})
    shape = health_json(odd, Node(OWN_NODE))
    assert shape["Service"]["Proxy"] == {"MeshGateway": {}, "Expose": {}}


def test_http_checks_keep_how_to_ask() -> None:
    body = b'{"Name": "c", "HTTP": "http://a/", "Interval": "0.1s", "Method": "PUT", "Header": {"A": ["1"]}, "DeregisterCriticalServiceAfter": "1s"}'
    check, service = parse_agent_check(decode_definition(body))
    assert (check.kind, check.target, check.interval_ms, check.remove_after_ms) == ("http", "http://a/", 1000, 60_000)
    assert check.definition == {"method": "PUT", "header": {"A": ["1"]}}
    assert service == ""
    with pytest.raises(HttpError, match="AliasService is not supported"):
        parse_agent_check(decode_definition(b'{"Name": "c", "AliasService": "web"}'))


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
def test_names(name: str, expected: Question | None) -> None:
    assert question(name.split(".")) == expected

"""A TLS port stays one between Eureka's API and Consul's. test_curator.py covers Curator's ``sslPort``."""

from typing import Any

import pytest

from quorate.servers.consul.catalog.json import service_json
from quorate.servers.eureka.instance_info import DATA_CENTER_CLASS, instance_info
from quorate.servers.eureka.registrations import parse_instance
from quorate.servers.registry.state.records import Instance


def port(number: int, enabled: bool) -> dict[str, Any]:
    return {"$": number, "@enabled": str(enabled).lower()}


@pytest.mark.parametrize(("plain", "secure"), [(True, False), (False, True), (True, True)])
def test_consul_clients_see_the_secure_port_of_eureka(plain: bool, secure: bool) -> None:
    given = {"port": port(80, plain), "securePort": port(443, secure), "metadata": {"zone": "a"}}
    center = {"@class": DATA_CENTER_CLASS, "name": "MyOwn"}
    fields = {"app": "WEB", "hostName": "h", "ipAddr": "10.0.0.5", "dataCenterInfo": center, **given}
    instance = parse_instance(fields, "WEB", 0)
    found = service_json(instance)
    expected = (443, ["secure=true"], {"zone": "a", "secure": "true"}) if secure else (80, [], {"zone": "a"})
    assert (found["Port"], found["Tags"], found["Meta"]) == expected
    assert {name: instance_info(instance, "")[name] for name in given} == given


@pytest.mark.parametrize(
    ("tags", "meta", "secure"),
    [((), {"secure": "true"}, True), (("secure=true",), {}, True), (("secure=false",), {"secure": "false"}, False)],
)
def test_eureka_clients_see_secure_of_consul(tags: tuple[str, ...], meta: dict[str, str], secure: bool) -> None:
    instance = Instance("web", "w1", address="10.0.0.5", port=8443, tags=tags, meta=meta, source="consul")
    found = instance_info(instance, "")
    assert (found["port"], found["securePort"]) == (port(8443, not secure), port(8443 if secure else 0, secure))
    assert (service_json(instance)["Meta"] or {}) == meta

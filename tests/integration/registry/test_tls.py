"""The registry with mutual TLS on all ports, for clients of each API and between members."""

import http.client
import json
import ssl
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trustme
from tests.support.certificates import issue
from tests.support.processes import wait_until
from tests.support.registry_nodes import RegistryNode, RegistryNodes

from quorate.registry.client.errors import UnreachableError
from quorate.registry.client.sync import Client

pytestmark = pytest.mark.slow

TIMEOUT = 60
TABLE = """[tls]
certificate = "tls/node.pem"
key = "tls/node.key"
authority = "tls/ca.pem"
client_certificates = "required"
"""


class TlsNodes:
    """Two nodes with TLS, and a client that has a certificate."""

    def __init__(self, folder: Path) -> None:
        tls = folder / "tls"
        tls.mkdir()
        authority = trustme.CA()
        authority.cert_pem.write_to_path(tls / "ca.pem")
        issue(authority, tls, "node")
        self.anonymous_context = ssl.create_default_context(cafile=tls / "ca.pem")
        self.context = ssl.create_default_context(cafile=tls / "ca.pem")
        self.context.load_cert_chain(*issue(authority, tls, "client"))
        self.members = RegistryNodes(folder, 2, extra=TABLE)
        self.nodes, self.addresses = self.members.nodes, self.members.http

    def start(self) -> None:
        for node in self.nodes:
            node.process.start()
        for node in self.nodes:
            wait_until(partial(self._serves, node), TIMEOUT, f"{node.address} serves")

    def _serves(self, node: RegistryNode) -> bool:
        assert node.process.alive, node.process.output()[-2000:]
        try:
            return bool(self.request(node, "GET", "/v1/status/leader"))
        except OSError:
            return False

    def request(self, node: RegistryNode, method: str, path: str, body: object = None) -> Any:
        """Send a request and return its JSON body. Raises OSError if the connection fails."""
        host, _, port = node.address.partition(":")
        connection = http.client.HTTPSConnection(host, int(port), context=self.context, timeout=TIMEOUT)
        try:
            headers = {"Accept": "application/json", "Content-Type": "application/json"}
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            text = response.read()
            assert response.status < 300, text
            return json.loads(text) if text else None
        finally:
            connection.close()


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TlsNodes]:
    found = TlsNodes(tmp_path_factory.mktemp("tls"))
    try:
        found.start()
        yield found
    finally:
        found.members.close()


def test_registration_is_visible_through_every_api(secured: TlsNodes) -> None:
    first, second = secured.nodes
    with Client(secured.addresses[0], tls=secured.context) as client:
        with client.register("web", port=80, address="10.0.0.5"):
            with Client(secured.addresses[1], tls=secured.context) as other:
                assert [one.port for one in other.instances("web")] == [80]
            found = secured.request(second, "GET", "/eureka/apps/WEB")
            assert found["application"]["instance"][0]["ipAddr"] == "10.0.0.5"
        assert secured.request(first, "GET", "/v1/health/service/web") == []


def test_members_forward_heartbeats_over_tls(secured: TlsNodes) -> None:
    first, second = secured.nodes
    secured.request(first, "PUT", "/v1/agent/service/register", {"Name": "beats", "Port": 80, "Check": {"TTL": "1h"}})
    # One of the two is a follower.
    for receiver, reader, verb, passing in ((first, second, "pass", 1), (second, first, "fail", 0)):
        secured.request(receiver, "PUT", f"/v1/agent/check/{verb}/service:beats")
        assert len(secured.request(reader, "GET", "/v1/health/service/beats?passing")) == passing
    secured.request(first, "PUT", "/v1/agent/service/deregister/beats")


def test_client_without_a_certificate_is_rejected(secured: TlsNodes) -> None:
    for context in (secured.anonymous_context, None):
        with Client(secured.addresses, timeout=1.0, tls=context) as client, pytest.raises(UnreachableError):
            client.services()

"""The start-up warning about a Consul server's own ports."""

import pytest

from quorate.node.consul.server import unprotected_ports
from quorate.servers.consul.config.model import AclConfig, AgentConfig, TlsConfig

ACLS = AclConfig(enabled=True)
SERVER = AgentConfig("s1", server=True)


@pytest.mark.parametrize(
    ("config", "ports"),
    [
        (SERVER, [8300, 8301]),
        (SERVER._replace(acl=ACLS), [8300]),
        (SERVER._replace(encrypt=bytes(16)), []),
        (SERVER._replace(encrypt=bytes(16), acl=ACLS), [8300]),
        (SERVER._replace(internal_tls=TlsConfig(verify_incoming=True), acl=ACLS), [8300]),
        (SERVER._replace(internal_tls=TlsConfig(verify_server_hostname=True), acl=ACLS), [8300]),
        (SERVER._replace(internal_tls=TlsConfig(verify_incoming=True, verify_server_hostname=True), acl=ACLS), []),
    ],
)
def test_unprotected_ports(config: AgentConfig, ports: list[int]) -> None:
    assert [found.port for found in unprotected_ports(config)] == ports

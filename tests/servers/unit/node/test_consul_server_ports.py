"""The start-up warning about a Consul server's own ports."""

import pytest

from quorate.servers.consul.config.model import AclConfig, AgentConfig, TlsConfig
from quorate.servers.node.consul.server import unprotected_ports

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

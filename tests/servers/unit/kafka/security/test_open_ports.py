"""The start-up warning about open ports takes the authorizer into account."""

import pytest

from quorate.node.kafka.process import open_ports
from quorate.servers.kafka.config.security import AUTHORIZER, SecurityConfig
from quorate.servers.kafka.config.server import Listener, ServerConfig

EVERYTHING = ["read and write all topics", "change all metadata"]
EVERYONE = {"allow.everyone.if.no.acl.found": "true"}


def access(protocol: str, authorizer: str, settings: dict[str, str]) -> list[str]:
    """Return what the warning says about the client port and the controller port."""
    config = ServerConfig(
        1,
        listeners=[Listener("CLIENTS", "", 9092, protocol)],
        controller_listeners=[Listener("CONTROLLER", "", 9093, protocol)],
        voters={1: ("localhost", 9093)},
        log_dirs=["data"],
        values={"authorizer.class.name": authorizer},
        security=SecurityConfig(settings),
    )
    return [port.may for port in open_ports(config)]


@pytest.mark.parametrize("protocol", ["PLAINTEXT", "SSL"])
@pytest.mark.parametrize(
    ("authorizer", "settings", "expected"),
    [
        ("", {}, EVERYTHING),
        ("", EVERYONE, EVERYTHING),
        (AUTHORIZER, {"super.users": "User:root"}, []),
        (AUTHORIZER, {"super.users": "User:root;User:ANONYMOUS"}, EVERYTHING),
        (AUTHORIZER, {"super.users": "User:ANONYMOUS", **EVERYONE}, EVERYTHING),
        (AUTHORIZER, EVERYONE, [f"{may} that no ACL protects" for may in EVERYTHING]),
    ],
)
def test_warning_says_what_anonymous_clients_may_do(
    protocol: str, authorizer: str, settings: dict[str, str], expected: list[str]
) -> None:
    assert access(protocol, authorizer, settings) == expected


def test_authorizer_does_not_close_a_port_with_unsecured_tokens() -> None:
    """Such a token can name any principal."""
    assert access("SASL_PLAINTEXT", AUTHORIZER, {"sasl.enabled.mechanisms": "OAUTHBEARER"})[0] == EVERYTHING[0]

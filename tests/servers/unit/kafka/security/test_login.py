"""Tests for SASL between nodes: broker to broker, broker to controller, and controller to controller."""

from hashlib import pbkdf2_hmac

import pytest
from tests.support.kafka_nodes import CONTROLLER_PORT, Client, Nodes

from quorate.errors import ConfigError
from quorate.servers.kafka.config.security import SecurityConfig
from quorate.servers.kafka.config.server import Listener, ServerConfig
from quorate.servers.kafka.protocol import Api

pytestmark = pytest.mark.slow

INTERNAL_PORT = 9094


def module(name: str, password: str, users: str = "") -> str:
    return f'org.apache.kafka.common.security.{name} required username="node" password="{password}" {users};'


class SecuredNodes(Nodes):
    """A cluster in which nodes must authenticate and clients need not. Node ``wrong`` uses a wrong password."""

    wrong = 0
    mechanism = "PLAIN"

    def config(self, node: int) -> ServerConfig:
        config = super().config(node)
        host = self.address(node)
        config.listeners.append(Listener("INSIDE", host, INTERNAL_PORT, "SASL_PLAINTEXT", (host, INTERNAL_PORT)))
        config.inter_broker_listener = "INSIDE"
        config.controller_listeners = [Listener("CONTROLLER", host, CONTROLLER_PORT, "SASL_PLAINTEXT")]
        config.controller_protocol = "SASL_PLAINTEXT"
        password = "guess" if node == self.wrong else "secret"
        plain = module("plain.PlainLoginModule", password, 'user_node="secret"')
        config.security = SecurityConfig(
            {
                "sasl.enabled.mechanisms": f"PLAIN,{self.mechanism}",
                "sasl.mechanism.inter.broker.protocol": self.mechanism,
                "sasl.mechanism.controller.protocol": "PLAIN",
                "listener.name.controller.plain.sasl.jaas.config": plain,
                "listener.name.inside.plain.sasl.jaas.config": plain,
                "listener.name.inside.scram-sha-512.sasl.jaas.config": module("scram.ScramLoginModule", password),
            }
        )
        return config


def topic(nodes: Nodes) -> None:
    row = {"name": "t", "num_partitions": 3, "replication_factor": 3, "assignments": [], "configs": []}
    response = Client(nodes, 1).request(Api.CREATE_TOPICS, 7, topics=[row], timeout_ms=10_000, validate_only=False)
    assert response["topics"][0]["error_code"] == 0


def in_sync(nodes: Nodes) -> set[int]:
    """Return the brokers that are in the ISR of every partition."""
    partitions = nodes.nodes[1].metadata.image.topics["t"].partitions
    return set.intersection(*(set(state.isr) for state in partitions))


def restart_and_rejoin(nodes: Nodes, node: int) -> None:
    """Restart a node and wait until it rejoins the ISR, which requires that it can fetch from the others."""
    nodes.kill(node)
    nodes.until(lambda: node not in in_sync(nodes))
    nodes.start(node)
    nodes.until(lambda: node in in_sync(nodes))


def test_nodes_authenticate_with_plain() -> None:
    nodes = SecuredNodes(3)
    nodes.serve()
    topic(nodes)
    restart_and_rejoin(nodes, 2)


def test_brokers_authenticate_with_scram() -> None:
    """The credentials are created through a listener without authentication."""
    nodes = SecuredNodes(3)
    nodes.mechanism = "SCRAM-SHA-512"
    for node in (1, 2, 3):
        nodes.kill(node)
        nodes.start(node)
    nodes.serve()
    topic(nodes)
    salt = b"salt of the node"
    row = {
        "name": "node",
        "mechanism": 2,
        "iterations": 4096,
        "salt": salt,
        "salted_password": pbkdf2_hmac("sha512", b"secret", salt, 4096),
    }
    response = Client(nodes, 1).request(Api.ALTER_USER_SCRAM_CREDENTIALS, 0, deletions=[], upsertions=[row])
    assert response["results"][0]["error_code"] == 0
    restart_and_rejoin(nodes, 3)


@pytest.mark.parametrize("wrong", [1, 2, 3])
def test_node_with_a_wrong_password_cannot_join(caplog: pytest.LogCaptureFixture, wrong: int) -> None:
    """The others can log in to it, so it may win the first election."""
    nodes = SecuredNodes(3)
    nodes.kill(wrong)
    nodes.wrong = wrong
    nodes.start(wrong)
    others = {1, 2, 3} - {wrong}
    nodes.until(lambda: nodes.ready >= others)
    nodes.advance(5)
    assert nodes.ready == others
    assert "cannot log in as node: Authentication failed: Invalid username or password" in caplog.text


def test_controllers_reject_unauthenticated_clients() -> None:
    nodes = SecuredNodes(1)
    nodes.serve()
    client = Client(nodes, 1, CONTROLLER_PORT)
    with pytest.raises(AssertionError, match="the connection ended"):
        client.request(Api.DESCRIBE_QUORUM, 0, topics=[])


def test_controllers_cannot_authenticate_with_scram() -> None:
    texts = {"sasl.mechanism.controller.protocol": "SCRAM-SHA-256", "sasl.jaas.config": module("scram", "secret")}
    config = ServerConfig(
        1,
        controller_listeners=[Listener("CONTROLLER", "a", CONTROLLER_PORT, "SASL_SSL")],
        voters={1: ("a", CONTROLLER_PORT), 2: ("b", CONTROLLER_PORT)},
        log_dirs=["data"],
        controller_protocol="SASL_SSL",
        security=SecurityConfig(texts, "server.properties"),
    )
    with pytest.raises(ConfigError, match="expected PLAIN, because SCRAM credentials"):
        config.logins()


def test_login_requires_a_username_and_password() -> None:
    security = SecurityConfig({"sasl.mechanism.controller.protocol": "PLAIN"}, "server.properties")
    with pytest.raises(
        ConfigError, match=r"listener\.name\.controller\.plain\.sasl\.jaas\.config: username and password"
    ):
        security.login("CONTROLLER", "sasl.mechanism.controller.protocol")

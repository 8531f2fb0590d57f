"""Nodes that log in at one another: brokers at brokers and controllers, controllers among themselves."""

from hashlib import pbkdf2_hmac

import pytest
from tests.support.kafka_nodes import CONTROLLER_PORT, Client, Nodes

from quorate.errors import ConfigError
from quorate.kafka.config.security import SecurityConfig
from quorate.kafka.config.server import Listener, ServerConfig
from quorate.kafka.protocol import Api

INSIDE = 9094


def module(name: str, password: str, users: str = "") -> str:
    return f'org.apache.kafka.common.security.{name} required username="node" password="{password}" {users};'


class Guarded(Nodes):
    """Clients come as they are; nodes have to log in. ``wrong``: the node with another password than the rest."""

    wrong = 0
    mechanism = "PLAIN"

    def config(self, node: int) -> ServerConfig:
        config = super().config(node)
        host = self.address(node)
        config.listeners.append(Listener("INSIDE", host, INSIDE, "SASL_PLAINTEXT", (host, INSIDE)))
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
    answer = Client(nodes, 1).request(Api.CREATE_TOPICS, 7, topics=[row], timeout_ms=10_000, validate_only=False)
    assert answer["topics"][0]["error_code"] == 0


def in_sync(nodes: Nodes) -> set[int]:
    """The brokers that follow everything."""
    partitions = nodes.nodes[1].metadata.image.topics["t"].partitions
    return set.intersection(*(set(state.isr) for state in partitions))


def come_back(nodes: Nodes, node: int) -> None:
    """It is in sync again only if it can fetch from the others."""
    nodes.kill(node)
    nodes.until(lambda: node not in in_sync(nodes))
    nodes.start(node)
    nodes.until(lambda: node in in_sync(nodes))


def test_nodes_log_in() -> None:
    nodes = Guarded(3)
    nodes.serve()
    topic(nodes)
    come_back(nodes, 2)


def test_brokers_log_in_with_scram() -> None:
    """Their credentials are made at a listener that asks for none."""
    nodes = Guarded(3)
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
    answer = Client(nodes, 1).request(Api.ALTER_USER_SCRAM_CREDENTIALS, 0, deletions=[], upsertions=[row])
    assert answer["results"][0]["error_code"] == 0
    come_back(nodes, 3)


def test_a_node_with_the_wrong_password_stays_outside(caplog: pytest.LogCaptureFixture) -> None:
    nodes = Guarded(3)
    nodes.kill(3)
    nodes.wrong = 3
    nodes.start(3)
    nodes.until(lambda: nodes.ready == {1, 2})
    nodes.advance(5)
    assert nodes.ready == {1, 2}
    assert "cannot log in as node: Authentication failed: Invalid username or password" in caplog.text


def test_controllers_answer_nobody_else() -> None:
    nodes = Guarded(1)
    nodes.serve()
    client = Client(nodes, 1, CONTROLLER_PORT)
    with pytest.raises(AssertionError, match="the connection ended"):
        client.request(Api.DESCRIBE_QUORUM, 0, topics=[])


def test_controllers_cannot_log_in_with_scram() -> None:
    texts = {"sasl.mechanism.controller.protocol": "SCRAM-SHA-256", "sasl.jaas.config": module("scram", "secret")}
    config = ServerConfig(
        1,
        voters={},
        log_dirs=["data"],
        controller_protocol="SASL_SSL",
        security=SecurityConfig(texts, "server.properties"),
    )
    with pytest.raises(ConfigError, match="expected PLAIN, because SCRAM credentials"):
        config.logins()


def test_a_password_is_needed() -> None:
    security = SecurityConfig({"sasl.mechanism.controller.protocol": "PLAIN"}, "server.properties")
    with pytest.raises(
        ConfigError, match=r"listener\.name\.controller\.plain\.sasl\.jaas\.config: username and password"
    ):
        security.login("CONTROLLER", "sasl.mechanism.controller.protocol")

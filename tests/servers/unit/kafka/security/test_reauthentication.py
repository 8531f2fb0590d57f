"""Tests for the expiry and renewal of SASL sessions (KIP-368), and for the log of connections that fail."""

import json
import logging
from base64 import urlsafe_b64encode
from hashlib import pbkdf2_hmac

import pytest
from tests.support.kafka_nodes import CONTROLLER_PORT, Client, Nodes

from quorate.servers.kafka.config.security import AUTHORIZER, SecurityConfig
from quorate.servers.kafka.config.server import Listener, ServerConfig
from quorate.servers.kafka.protocol import Api, ErrorCode, Message, encode_request

pytestmark = pytest.mark.slow

SECURED = 9094
PACKAGE = "org.apache.kafka.common.security"
PLAIN = f'{PACKAGE}.plain.PlainLoginModule required username="node" password="n" user_node="n" user_bob="b";'


class SecuredNodes(Nodes):
    """Three brokers whose sessions last 5 s. With ``controllers``, node 1 is only a controller, and they are 2 to 4."""

    def __init__(self, controllers: int = 0, authorizer: str = "", **texts: str) -> None:
        self.separate = bool(controllers)
        self.texts = {name.replace("_", "."): text for name, text in texts.items()}
        self.brokers = [2, 3, 4] if controllers else [1, 2, 3]
        count, brokers = (1, 3) if controllers else (3, 0)
        super().__init__(count, brokers=brokers, connections_max_reauth_ms=5000, authorizer_class_name=authorizer)

    def config(self, node: int) -> ServerConfig:
        config = super().config(node)
        host = self.address(node)
        config.listeners.append(Listener("INSIDE", host, SECURED, "SASL_PLAINTEXT", (host, SECURED)))
        if node not in self.brokers:
            config.listeners, config.broker = [], False
        config.inter_broker_listener = "INSIDE"
        config.controller_protocol = "SASL_PLAINTEXT"
        for listener in config.controller_listeners:
            listener.protocol = "SASL_PLAINTEXT"
        texts = {
            "sasl.enabled.mechanisms": "PLAIN,OAUTHBEARER",
            "sasl.mechanism.inter.broker.protocol": "PLAIN",
            "sasl.mechanism.controller.protocol": "PLAIN",
        }
        for name in ("inside", "controller"):
            texts[f"listener.name.{name}.plain.sasl.jaas.config"] = PLAIN
            texts[f"listener.name.{name}.oauthbearer.sasl.jaas.config"] = (
                f"{PACKAGE}.oauthbearer.OAuthBearerLoginModule required;"
            )
        config.security = SecurityConfig({**texts, **self.texts})
        return config

    def client(self, port: int = SECURED) -> Client:
        self.serve()
        return Client(self, self.brokers[0] if port == SECURED else 1, port)


def log_in(client: Client, mechanism: str = "PLAIN", token: bytes = b"\0bob\0b") -> Message:
    response = client.request(Api.SASL_HANDSHAKE, 1, mechanism=mechanism)
    return response if response["error_code"] else client.request(Api.SASL_AUTHENTICATE, 2, auth_bytes=token)


def bearer(nodes: Nodes, seconds: int) -> bytes:
    parts = {"alg": "none"}, {"sub": "bob", "exp": nodes.nodes[1].env.wall_ms() / 1000 + seconds}
    token = "".join(urlsafe_b64encode(json.dumps(part).encode()).decode().rstrip("=") + "." for part in parts)
    return f"n,,\x01auth=Bearer {token}\x01\x01".encode()


def is_served(client: Client) -> bool:
    response = client.begin(Api.METADATA, 9, topics=[])
    client.nodes.until(lambda: response() is not None or bool(client.close_reason))
    return response() is not None


def create_topic(nodes: SecuredNodes) -> None:
    row = {"name": "t", "num_partitions": 3, "replication_factor": 3, "assignments": [], "configs": []}
    response = Client(nodes, nodes.brokers[0]).request(Api.CREATE_TOPICS, 7, topics=[row], timeout_ms=10_000)
    assert response["topics"][0]["error_code"] == 0


def test_session_ends_unless_it_is_renewed() -> None:
    client = SecuredNodes().client()
    for _ in range(3):
        assert log_in(client)["session_lifetime_ms"] == 5000
        client.nodes.advance(4.9)
        assert is_served(client)
    client.nodes.advance(0.2)
    assert not is_served(client)


def test_expired_session_can_still_be_renewed() -> None:
    client = SecuredNodes().client()
    log_in(client)
    client.nodes.advance(10)
    assert log_in(client)["error_code"] == 0
    assert is_served(client)


def test_session_ends_with_its_token() -> None:
    nodes = SecuredNodes()
    client = nodes.client()
    assert 1900 < log_in(client, "OAUTHBEARER", bearer(nodes, 2))["session_lifetime_ms"] <= 2000
    nodes.advance(2)
    assert not is_served(client)


@pytest.mark.parametrize(
    ("mechanism", "token"), [("PLAIN", b"\0bob\0x"), ("PLAIN", b"\0node\0n"), ("OAUTHBEARER", b""), ("GSSAPI", b"")]
)
def test_failed_renewal_closes_the_connection(mechanism: str, token: bytes) -> None:
    nodes = SecuredNodes()
    client = nodes.client()
    log_in(client)
    assert log_in(client, mechanism, token or bearer(nodes, 60))["error_code"] != 0
    nodes.until(lambda: bool(client.close_reason), seconds=1)


def test_no_request_runs_during_a_renewal() -> None:
    client = SecuredNodes().client()
    log_in(client)
    client.request(Api.SASL_HANDSHAKE, 1, mechanism="PLAIN")
    assert not is_served(client)


def test_renewal_is_limited_to_once_a_second() -> None:
    client = SecuredNodes().client()
    assert [log_in(client)["error_code"] for _ in range(3)] == [0, 0, ErrorCode.ILLEGAL_SASL_STATE]


@pytest.mark.parametrize(
    ("texts", "lifetime"),
    [
        ({"connections.max.reauth.ms": "7000"}, 7000),
        ({"connections.max.reauth.ms": "7000", "plain.connections.max.reauth.ms": "0"}, 0),
        ({"oauthbearer.connections.max.reauth.ms": "7000"}, 5000),
    ],
)
def test_most_specific_lifetime_applies(texts: dict[str, str], lifetime: int) -> None:
    client = SecuredNodes(0, "", **{f"listener.name.inside.{name}": text for name, text in texts.items()}).client()
    assert log_in(client)["session_lifetime_ms"] == lifetime


def test_controller_closes_a_connection_whose_token_has_expired() -> None:
    nodes = SecuredNodes(1)
    client = nodes.client(CONTROLLER_PORT)
    log_in(client, "OAUTHBEARER", bearer(nodes, 2))
    client.request(Api.DESCRIBE_QUORUM, 0, topics=[])
    nodes.until(lambda: bool(client.close_reason), seconds=2.1)


@pytest.mark.setting("connections.max.reauth.ms", "sasl.mechanism.inter.broker.protocol")
def test_nodes_keep_their_connections(controllers: int, caplog: pytest.LogCaptureFixture) -> None:
    nodes = SecuredNodes(controllers)
    nodes.serve()
    create_topic(nodes)
    nodes.advance(2)
    caplog.set_level(logging.INFO)
    caplog.clear()

    def accepted() -> list[int]:
        brokers = [nodes.nodes[node].broker for node in nodes.brokers]
        return [broker.connections.accepted["INSIDE"] for broker in brokers if broker is not None]

    before = accepted()
    nodes.advance(16)
    assert (accepted(), caplog.text) == (before, "")
    assert {len(state.isr) for state in nodes.nodes[1].metadata.image.topics["t"].partitions} == {3}


def test_brokers_stay_registered_while_their_scram_sessions_with_the_controller_end() -> None:
    texts = {
        "sasl.mechanism.controller.protocol": "SCRAM-SHA-256",
        "listener.name.controller.sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256",
        "listener.name.controller.scram-sha-256.sasl.jaas.config": (
            f'{PACKAGE}.scram.ScramLoginModule required username="node" password="n";'
        ),
    }
    nodes = SecuredNodes(1, "", **texts)
    nodes.until(lambda: 1 in nodes.ready)
    admin = Client(nodes, 1, CONTROLLER_PORT)
    log_in(admin)
    salted = pbkdf2_hmac("sha256", b"n", b"salt", 4096)
    user = {"name": "node", "mechanism": 1, "iterations": 4096, "salt": b"salt", "salted_password": salted}
    admin.request(Api.ALTER_USER_SCRAM_CREDENTIALS, 0, deletions=[], upsertions=[user])
    nodes.serve()
    create_topic(nodes)
    image = nodes.nodes[1].metadata.image
    before = [(state.leader_epoch, len(state.isr)) for state in image.topics["t"].partitions]
    nodes.advance(21)
    assert [(state.leader_epoch, len(state.isr)) for state in image.topics["t"].partitions] == before
    assert not nodes.stopped


def test_failed_login_to_a_peer_is_logged_and_then_warned_of_once(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    nodes = SecuredNodes(1, listener_name_controller_sasl_enabled_mechanisms="OAUTHBEARER")
    nodes.advance(10)
    message = (
        f"cannot connect to the listener CONTROLLER at 10.0.0.1:{CONTROLLER_PORT}: cannot log in as node: "
        "PLAIN is not accepted, the server supports OAUTHBEARER"
    )
    levels = [record.levelname for record in caplog.records if record.getMessage() == message]
    assert sorted(levels) == ["INFO"] * len(nodes.brokers) + ["WARNING"] * len(nodes.brokers)


def test_broker_that_the_controller_does_not_authorize_says_so(caplog: pytest.LogCaptureFixture) -> None:
    SecuredNodes(1, AUTHORIZER).advance(10)
    assert caplog.text.count(f"at 10.0.0.1:{CONTROLLER_PORT} does not authorize this broker") == 3, "once for each"


@pytest.mark.setting("allow.everyone.if.no.acl.found", "super.users", "authorizer.class.name")
@pytest.mark.parametrize(
    ("everyone", "users", "allowed"), [("false", "", False), ("true", "", True), ("false", ";User:bob", True)]
)
def test_access_without_acls(controllers: int, everyone: str, users: str, allowed: bool) -> None:
    nodes = SecuredNodes(
        controllers, AUTHORIZER, allow_everyone_if_no_acl_found=everyone, super_users=f"User:node{users}"
    )
    for port in (SECURED, CONTROLLER_PORT):
        client = nodes.client(port)
        log_in(client)
        response = client.begin(Api.DESCRIBE_QUORUM, 0, topics=[])
        nodes.advance(1)
        found = response()
        assert (found is not None and found["error_code"] != ErrorCode.CLUSTER_AUTHORIZATION_FAILED) == allowed


@pytest.mark.parametrize(("password", "served"), [(b"b", True), (b"x", False)])
def test_controller_serves_requests_that_were_sent_with_the_login(password: bytes, served: bool) -> None:
    client = SecuredNodes(1).client(CONTROLLER_PORT)
    last = encode_request(Api.DESCRIBE_QUORUM, 0, 4, "", {"topics": []})
    client.send(
        encode_request(Api.SASL_HANDSHAKE, 1, 1, "", {"mechanism": "PLAIN"})
        + encode_request(Api.SASL_AUTHENTICATE, 2, 2, "", {"auth_bytes": b"\0bob\0" + password})
        + encode_request(Api.DESCRIBE_QUORUM, 0, 3, "", {"topics": []})
        + last[:6]
    )
    client.nodes.advance(1)
    if served:
        client.send(last[6:])
        client.nodes.advance(1)
    assert (list(client.responses), not client.close_reason) == ([1, 2, 3, 4] if served else [1, 2], served)

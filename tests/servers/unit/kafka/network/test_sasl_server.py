"""Tests for client authentication with SASL PLAIN and SCRAM, and for requests sent before authentication."""

import hashlib
import hmac
from base64 import b64decode, b64encode

import pytest
from tests.support.kafka_nodes import CONTROLLER_PORT, PORT, Client, Nodes

from quorate.servers.kafka.config.security import SecurityConfig
from quorate.servers.kafka.config.server import Listener, ServerConfig
from quorate.servers.kafka.protocol import Api, ErrorCode, Message, encode_request

INTERNAL_PORT = 9094
JAAS = (
    "org.apache.kafka.common.security.plain.PlainLoginModule required "
    'username="x" password="y" user_alice="se\\"cret" user_bob=b;'
)


class SecuredNodes(Nodes):
    """One node whose clients must authenticate."""

    def config(self, node: int) -> ServerConfig:
        host = self.address(node)
        texts = {
            "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
            "listener.name.clients.plain.sasl.jaas.config": JAAS,
        }
        return ServerConfig(
            node,
            listeners=[
                Listener("CLIENTS", host, PORT, "SASL_PLAINTEXT", (host, PORT)),
                Listener("PLAINTEXT", host, INTERNAL_PORT, "PLAINTEXT", (host, INTERNAL_PORT)),
            ],
            controller_listeners=[Listener("CONTROLLER", host, CONTROLLER_PORT)],
            voters={node: (host, CONTROLLER_PORT)},
            log_dirs=["data"],
            values=self.values,
            security=SecurityConfig(texts),
        )


def connect() -> Client:
    nodes = SecuredNodes()
    nodes.serve()
    return Client(nodes, 1)


def authenticate(client: Client, data: bytes) -> Message:
    return client.request(Api.SASL_AUTHENTICATE, 2, auth_bytes=data)


def test_only_api_versions_is_served_before_authentication() -> None:
    client = connect()
    assert client.request(Api.API_VERSIONS, 3, client_software_name="a", client_software_version="1")["error_code"] == 0
    with pytest.raises(AssertionError, match="the connection ended"):
        client.request(Api.METADATA, 9, topics=None)


def test_plain_authenticates_a_client() -> None:
    client = connect()
    response = client.request(Api.SASL_HANDSHAKE, 1, mechanism="GSSAPI")
    assert response["error_code"] == ErrorCode.UNSUPPORTED_SASL_MECHANISM
    assert response["mechanisms"] == ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]
    client.nodes.until(lambda: bool(client.close_reason))
    client = Client(client.nodes, 1)
    assert client.request(Api.SASL_HANDSHAKE, 1, mechanism="PLAIN")["error_code"] == 0
    assert authenticate(client, b'\0alice\0se"cret')["error_code"] == 0
    assert client.request(Api.METADATA, 9, topics=None)["error_code"] == 0


@pytest.mark.parametrize(
    "credentials", [b"\0alice\0", b"\0alice\0b", b"\0carol\0", b"alice", b"alice\0bob\0b", b"\0\0\0\0", b"\xff"]
)
def test_plain_rejects_invalid_credentials(credentials: bytes) -> None:
    client = connect()
    client.request(Api.SASL_HANDSHAKE, 1, mechanism="PLAIN")
    assert authenticate(client, credentials)["error_code"] == ErrorCode.SASL_AUTHENTICATION_FAILED
    client.nodes.until(lambda: bool(client.close_reason))


@pytest.mark.parametrize(
    ("mechanism", "number", "name"), [("SCRAM-SHA-256", 1, "sha256"), ("SCRAM-SHA-512", 2, "sha512")]
)
@pytest.mark.parametrize("password", ["secret", "guess"])
def test_scram_accepts_only_the_right_password(mechanism: str, number: int, name: str, password: str) -> None:
    client = connect()
    salted = hashlib.pbkdf2_hmac(name, b"secret", b"salt", 4096)
    row = {"name": "dora", "mechanism": number, "iterations": 4096, "salt": b"salt", "salted_password": salted}
    node = client.nodes.nodes[1]
    done: list[object] = []
    client.nodes.machines[1].enter(
        node.env,  # type: ignore[arg-type]
        lambda: node.metadata.controllers.request(
            Api.ALTER_USER_SCRAM_CREDENTIALS, {"deletions": [], "upsertions": [row]}, done.append, 10**10
        ),
    )
    client.nodes.until(lambda: bool(done))

    client.request(Api.SASL_HANDSHAKE, 1, mechanism=mechanism)
    bare = "n=dora,r=mine"
    challenge = authenticate(client, f"n,,{bare}".encode())["auth_bytes"].decode()
    fields = dict(part.split("=", 1) for part in challenge.split(","))
    assert fields["r"].startswith("mine")
    salted = hashlib.pbkdf2_hmac(name, password.encode(), b64decode(fields["s"]), int(fields["i"]))
    key = hmac.digest(salted, b"Client Key", name)
    last = f"c=biws,r={fields['r']}"
    auth_message = f"{bare},{challenge},{last}".encode()
    signature = hmac.digest(hashlib.new(name, key).digest(), auth_message, name)
    proof = b64encode(bytes(a ^ b for a, b in zip(key, signature, strict=True))).decode()
    response = authenticate(client, f"{last},p={proof}".encode())
    if password == "guess":
        assert response["error_code"] == ErrorCode.SASL_AUTHENTICATION_FAILED
        return
    server = hmac.digest(hmac.digest(salted, b"Server Key", name), auth_message, name)
    assert response["auth_bytes"] == b"v=" + b64encode(server)
    assert client.request(Api.METADATA, 9, topics=None)["error_code"] == 0


@pytest.mark.parametrize("new_handshake", [False, True])
def test_pipelined_requests_do_not_run_after_a_wrong_password(
    new_handshake: bool, caplog: pytest.LogCaptureFixture
) -> None:
    """Otherwise one connection could try many passwords and act with the right one."""
    client = connect()
    begin = encode_request(Api.SASL_HANDSHAKE, 1, 1, "test", {"mechanism": "PLAIN"})
    wrong, right = (
        encode_request(Api.SASL_AUTHENTICATE, 2, 2, "test", {"auth_bytes": credentials})
        for credentials in (b"\0bob\0a", b"\0bob\0b")
    )
    topic = {"topics": [{"name": "made", "num_partitions": 1, "replication_factor": 1}], "timeout_ms": 5000}
    client.send(begin + wrong + begin * new_handshake + right + encode_request(Api.CREATE_TOPICS, 4, 3, "test", topic))
    client.nodes.until(lambda: bool(client.close_reason))
    (created,) = Client(client.nodes, 1, INTERNAL_PORT).request(Api.CREATE_TOPICS, 4, **topic)["topics"]
    assert created["error_code"] == ErrorCode.NONE
    assert "Traceback" not in caplog.text


class BareClient(Client):
    """A client that has sent SaslHandshake version 0, and keeps the bytes that arrive afterwards."""

    data: bytes | None = None

    def __init__(self) -> None:
        super().__init__(connect().nodes, 1)
        assert self.request(Api.SASL_HANDSHAKE, 0, mechanism="PLAIN")["error_code"] == 0
        self.data = b""

    def received(self, data: bytes) -> None:
        if self.data is None:
            super().received(data)
        else:
            self.data += data


def test_tokens_have_no_header_after_handshake_version_0() -> None:
    client = BareClient()
    client.send(b"\0\0\0\6\0bob\0b" + encode_request(Api.METADATA, 1, 7, "test", {"topics": None}))
    client.nodes.advance(1)
    assert client.data is not None
    assert (client.data[:4], client.data[8:12], client.close_reason) == (bytes(4), (7).to_bytes(4), "")


@pytest.mark.parametrize(
    "data",
    [b"\0\0\0\6\0bob\0x", (524_289).to_bytes(4), encode_request(Api.METADATA, 1, 7, "test", {"topics": None})],
    ids=["wrong password", "too large", "request"],
)
def test_invalid_bare_token_closes_the_connection(data: bytes) -> None:
    client = BareClient()
    client.send(data + b"\0\0\0\6\0bob\0b")
    client.nodes.until(lambda: bool(client.close_reason), seconds=1)
    assert client.data == b""

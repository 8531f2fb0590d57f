"""Clients that log in: PLAIN and SCRAM, right and wrong, and what is refused before."""

import hashlib
import hmac
from base64 import b64decode, b64encode

import pytest
from tests.support.kafka_nodes import CONTROLLER_PORT, PORT, Client, Nodes

from quorate.kafka.config.security import SecurityConfig
from quorate.kafka.config.server import Listener, ServerConfig
from quorate.kafka.protocol import Api, ErrorCode, Message, encode_request

INSIDE = 9094
JAAS = 'org.apache.kafka.common.security.plain.PlainLoginModule required username="x" password="y" user_alice="se\\"cret" user_bob=b;'


class Guarded(Nodes):
    """One node whose clients have to log in."""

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
                Listener("PLAINTEXT", host, INSIDE, "PLAINTEXT", (host, INSIDE)),
            ],
            controller_listeners=[Listener("CONTROLLER", host, CONTROLLER_PORT)],
            voters={node: (host, CONTROLLER_PORT)},
            log_dirs=["data"],
            values=self.values,
            security=SecurityConfig(texts),
        )


def guarded() -> Client:
    nodes = Guarded()
    nodes.serve()
    return Client(nodes, 1)


def say(client: Client, data: bytes) -> Message:
    return client.request(Api.SASL_AUTHENTICATE, 2, auth_bytes=data)


def test_nothing_is_served_before() -> None:
    client = guarded()
    assert client.request(Api.API_VERSIONS, 3, client_software_name="a", client_software_version="1")["error_code"] == 0
    with pytest.raises(AssertionError, match="the connection ended"):
        client.request(Api.METADATA, 9, topics=None)


def test_plain() -> None:
    client = guarded()
    answer = client.request(Api.SASL_HANDSHAKE, 1, mechanism="GSSAPI")
    assert answer["error_code"] == ErrorCode.UNSUPPORTED_SASL_MECHANISM
    assert answer["mechanisms"] == ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]
    assert client.request(Api.SASL_HANDSHAKE, 1, mechanism="PLAIN")["error_code"] == 0
    assert say(client, b'\0alice\0se"cret')["error_code"] == 0
    assert client.request(Api.METADATA, 9, topics=None)["error_code"] == 0


@pytest.mark.parametrize("told", [b"\0alice\0", b"\0alice\0b", b"\0carol\0", b"alice", b"\0\0\0\0", b"\xff"])
def test_plain_with_the_wrong_password(told: bytes) -> None:
    client = guarded()
    client.request(Api.SASL_HANDSHAKE, 1, mechanism="PLAIN")
    assert say(client, told)["error_code"] == ErrorCode.SASL_AUTHENTICATION_FAILED
    client.nodes.until(lambda: bool(client.close_reason))


@pytest.mark.parametrize(
    ("mechanism", "number", "name"), [("SCRAM-SHA-256", 1, "sha256"), ("SCRAM-SHA-512", 2, "sha512")]
)
@pytest.mark.parametrize("password", ["secret", "guess"])
def test_scram(mechanism: str, number: int, name: str, password: str) -> None:
    client = guarded()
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
    challenge = say(client, f"n,,{bare}".encode())["auth_bytes"].decode()
    fields = dict(part.split("=", 1) for part in challenge.split(","))
    assert fields["r"].startswith("mine")
    salted = hashlib.pbkdf2_hmac(name, password.encode(), b64decode(fields["s"]), int(fields["i"]))
    key = hmac.digest(salted, b"Client Key", name)
    last = f"c=biws,r={fields['r']}"
    said = f"{bare},{challenge},{last}".encode()
    signature = hmac.digest(hashlib.new(name, key).digest(), said, name)
    proof = b64encode(bytes(a ^ b for a, b in zip(key, signature, strict=True))).decode()
    answer = say(client, f"{last},p={proof}".encode())
    if password == "guess":
        assert answer["error_code"] == ErrorCode.SASL_AUTHENTICATION_FAILED
        return
    server = hmac.digest(hmac.digest(salted, b"Server Key", name), said, name)
    assert answer["auth_bytes"] == b"v=" + b64encode(server)
    assert client.request(Api.METADATA, 9, topics=None)["error_code"] == 0


@pytest.mark.parametrize("anew", [False, True])
def test_nothing_is_run_behind_a_wrong_password(anew: bool, caplog: pytest.LogCaptureFixture) -> None:
    """Or else one connection could try many passwords, and act with the right one."""
    client = guarded()
    begin = encode_request(Api.SASL_HANDSHAKE, 1, 1, "test", {"mechanism": "PLAIN"})
    wrong, right = (
        encode_request(Api.SASL_AUTHENTICATE, 2, 2, "test", {"auth_bytes": told}) for told in (b"\0bob\0a", b"\0bob\0b")
    )
    topic = {"topics": [{"name": "made", "num_partitions": 1, "replication_factor": 1}], "timeout_ms": 5000}
    client.send(begin + wrong + begin * anew + right + encode_request(Api.CREATE_TOPICS, 4, 3, "test", topic))
    client.nodes.until(lambda: bool(client.close_reason))
    (made,) = Client(client.nodes, 1, INSIDE).request(Api.CREATE_TOPICS, 4, **topic)["topics"]
    assert made["error_code"] == ErrorCode.NONE
    assert "Traceback" not in caplog.text

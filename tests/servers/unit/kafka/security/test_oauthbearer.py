"""Tests for SASL OAUTHBEARER: the validation of unsecured and signed tokens, its settings, and the login exchange."""

import json
from base64 import urlsafe_b64encode
from typing import Any

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from jwt.algorithms import ECAlgorithm, RSAAlgorithm
from tests.support.kafka_nodes import CONTROLLER_PORT, PORT, Client, Nodes

from quorate.errors import ConfigError
from quorate.node.kafka.process import open_ports
from quorate.servers.kafka.config.security import SecurityConfig
from quorate.servers.kafka.config.server import Listener, ServerConfig
from quorate.servers.kafka.protocol import Api, ErrorCode, Message
from quorate.servers.kafka.security.oauthbearer import ExpectedClaims, JwksValidator, TokenError, UnsecuredValidator

pytestmark = pytest.mark.slow

NOW = 1_800_000_000
MODULE = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required"
HANDLER = "org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler"
CLAIMS = {"sub": "alice", "iat": NOW - 60, "exp": NOW + 60, "iss": "us", "aud": "kafka"}
RSA_KEY, OTHER = (rsa.generate_private_key(65537, 2048) for _ in range(2))
EC_KEY = ec.generate_private_key(ec.SECP256R1())


def unsecured(header: object = None, **claims: object) -> str:
    parts = (header or {"alg": "none"}, {**CLAIMS, **claims})
    return "".join(urlsafe_b64encode(json.dumps(part).encode()).decode().rstrip("=") + "." for part in parts)


@pytest.mark.parametrize(
    ("token", "reason"),
    [
        ("", "not an unsecured token"),
        ("a.b.c", "not an unsecured token"),
        ("a.b.", "JSON"),
        (unsecured({"alg": "RS256"}), "the token's algorithm"),
        (unsecured([1]), "JSON"),
        (unsecured(sub=" "), "sub is missing or empty"),
        (unsecured(sub=7), "sub is missing or empty"),
        (unsecured(exp=None), "exp is not a number"),
        (unsecured(exp=True), "exp is not a number"),
        (unsecured(exp=NOW), "expired"),
        (unsecured(iat=NOW + 1), "in the future"),
        (unsecured(scope="write"), "scope lacks"),
    ],
)
def test_invalid_unsecured_token_is_rejected(token: str, reason: str) -> None:
    with pytest.raises(TokenError, match=reason):
        UnsecuredValidator({"unsecuredValidatorRequiredScope": "read"}).validate(token, NOW * 1000)


def test_valid_unsecured_token_is_accepted() -> None:
    options = {"unsecuredValidatorPrincipalClaimName": "name", "unsecuredValidatorAllowableClockSkewMs": "2000"}
    assert UnsecuredValidator(options).validate(unsecured(name="bob", exp=NOW - 1), NOW * 1000).user == "bob"
    required = UnsecuredValidator({"unsecuredValidatorRequiredScope": "read write"})
    assert required.validate(unsecured(scope=["write", "read", 1]), NOW * 1000).user == "alice"


class Keys:
    """A fake ``KeySource``."""

    def __init__(self, **keys: Any) -> None:
        self.refreshes = 0
        self.publish(**keys)

    def publish(self, **keys: Any) -> None:
        found = []
        for name, key in keys.items():
            algorithm = ECAlgorithm if isinstance(key, ec.EllipticCurvePrivateKey) else RSAAlgorithm
            found.append({**algorithm.to_jwk(key.public_key(), as_dict=True), "kid": name, "use": "sig"})
        secret = {"kty": "oct", "k": "c2VjcmV0c2VjcmV0c2VjcmV0c2VjcmV0c2VjcmV0", "kid": "secret"}
        self.data = json.dumps({"keys": [*found, secret]}).encode()

    def again(self) -> None:
        self.refreshes += 1


def signed(key: Any = RSA_KEY, name: str | None = "a", algorithm: str = "RS256", **claims: object) -> str:
    payload = {claim: value for claim, value in {**CLAIMS, **claims}.items() if value is not None}
    return jwt.encode(payload, key, algorithm, None if name is None else {"kid": name})


EXPECTED = ExpectedClaims(["kafka", "other"], "us", "sub", 30)


def test_valid_signed_token_is_accepted() -> None:
    keys = Keys(a=RSA_KEY, b=EC_KEY)
    tokens = JwksValidator(keys, EXPECTED)
    for token in (
        signed(),
        signed(algorithm="PS512"),
        signed(EC_KEY, "b", "ES256"),
        signed(EC_KEY, None, "ES256"),
        signed(exp=NOW + 29, aud=["x", "other"], nbf=NOW + 29),
    ):
        assert tokens.validate(token, NOW * 1000).user == "alice"
    assert (
        JwksValidator(keys, ExpectedClaims([], "", "mail", 0)).validate(signed(mail="a@b", iss=None), NOW * 1000).user
        == "a@b"
    )


@pytest.mark.parametrize(
    ("token", "reason"),
    [
        ("a", "segments"),
        (unsecured(), "not signed by any of the issuer's keys"),
        (signed(OTHER), "not signed by any of the issuer's keys"),
        (signed(OTHER, None), "not signed by any of the issuer's keys"),
        (signed(EC_KEY, "a", "ES256"), "not signed by any of the issuer's keys"),
        (signed("secretsecretsecretsecretsecretsecret", "secret", "HS256"), "no key"),
        (signed(exp=NOW - 31), "expired"),
        (signed(iat=NOW, exp=NOW - 1), "expires before it was issued"),
        (signed(exp=None), "exp"),
        (signed(iat=None), "iat"),
        (signed(nbf=NOW + 31), "not valid yet"),
        (signed(iss="them"), "issuer"),
        (signed(iss=None), "iss"),
        (signed(aud="them"), "[Aa]udience"),
        (signed(aud=None), "aud"),
        (signed(sub=None), "sub is missing or empty"),
    ],
)
def test_invalid_signed_token_is_rejected(token: str, reason: str) -> None:
    with pytest.raises(TokenError, match=reason):
        JwksValidator(Keys(a=RSA_KEY, b=EC_KEY), EXPECTED).validate(token, NOW * 1000)


def test_unknown_key_id_refreshes_the_key_set() -> None:
    keys = Keys(a=RSA_KEY)
    tokens = JwksValidator(keys, EXPECTED)
    with pytest.raises(TokenError, match="no key 'c'"):
        tokens.validate(signed(OTHER, "c"), NOW * 1000)
    assert keys.refreshes == 1
    keys.publish(c=OTHER)
    assert tokens.validate(signed(OTHER, "c"), NOW * 1000).user == "alice"
    keys.data = b"<html>"
    assert tokens.validate(signed(OTHER, "c"), NOW * 1000).user == "alice"


def test_last_key_can_be_withdrawn() -> None:
    keys = Keys(a=RSA_KEY)
    tokens = JwksValidator(keys, EXPECTED)
    assert tokens.validate(signed(), NOW * 1000).user == "alice"
    keys.data = b'{"error": "try again"}'
    assert tokens.validate(signed(), NOW * 1000).user == "alice"
    keys.data = b'{"keys": []}'
    with pytest.raises(TokenError, match="no key 'a'"):
        tokens.validate(signed(), NOW * 1000)


SIGNED = {
    "sasl.jaas.config": f"{MODULE};",
    "sasl.server.callback.handler.class": HANDLER,
    "sasl.oauthbearer.jwks.endpoint.url": "https://us/keys",
    "sasl.oauthbearer.expected.audience": "kafka",
    "sasl.oauthbearer.expected.issuer": "us",
}


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({"sasl.jaas.config": ""}, "sasl.jaas.config: is missing"),
        ({"sasl.server.callback.handler.class": ""}, "signed tokens need it together"),
        ({"sasl.server.callback.handler.class": "com.example.Own"}, "is not supported"),
        ({"sasl.oauthbearer.jwks.endpoint.url": ""}, "signed tokens need it together"),
        ({"sasl.oauthbearer.jwks.endpoint.url": "", "sasl.server.callback.handler.class": ""}, "signed tokens need"),
        ({"sasl.oauthbearer.expected.audience": ""}, "expected.audience: is missing"),
        ({"sasl.oauthbearer.expected.issuer": ""}, "expected.issuer: is missing"),
        ({"sasl.oauthbearer.clock.skew.seconds": "1m"}, "invalid value '1m'"),
    ],
)
def test_insecure_settings_are_rejected(settings: dict[str, str], reason: str) -> None:
    with pytest.raises(ConfigError, match=reason):
        SecurityConfig({**SIGNED, **settings}).token_validator("CLIENTS")


class SecuredNodes(Nodes):
    """One node whose clients authenticate with unsecured tokens."""

    def config(self, node: int) -> ServerConfig:
        host = self.address(node)
        module = f'{MODULE} unsecuredValidatorRequiredScope="write";'
        return ServerConfig(
            node,
            listeners=[
                Listener("CLIENTS", host, PORT, "SASL_PLAINTEXT", (host, PORT)),
                Listener("PLAINTEXT", host, 9094, "PLAINTEXT", (host, 9094)),
            ],
            controller_listeners=[Listener("CONTROLLER", host, CONTROLLER_PORT)],
            voters={node: (host, CONTROLLER_PORT)},
            log_dirs=["data"],
            values=self.values,
            security=SecurityConfig({"sasl.enabled.mechanisms": "OAUTHBEARER", "sasl.jaas.config": module}),
        )


def log_in(first: str) -> tuple[Client, Message]:
    nodes = SecuredNodes()
    nodes.serve()
    client = Client(nodes, 1)
    assert client.request(Api.SASL_HANDSHAKE, 1, mechanism="OAUTHBEARER")["error_code"] == 0
    return client, client.request(Api.SASL_AUTHENTICATE, 2, auth_bytes=first.encode())


@pytest.mark.parametrize("start", ["n,,", "n,a=alice,"])
def test_client_authenticates_with_a_token(start: str) -> None:
    token = unsecured(scope="write", iat=0, exp=1 << 40)
    client, response = log_in(f"{start}\x01auth=Bearer {token}\x01traceId=7\x01\x01")
    assert (response["error_code"], response["auth_bytes"]) == (0, b"")
    assert client.request(Api.METADATA, 9, topics=None)["error_code"] == 0


def test_large_requests_require_authentication() -> None:
    known, _ = log_in(f"n,,\x01auth=Bearer {unsecured(scope='write', iat=0, exp=1 << 40)}\x01\x01")
    large = bytes(600_000)
    assert known.request(Api.SASL_AUTHENTICATE, 2, auth_bytes=large)["error_code"] == ErrorCode.ILLEGAL_SASL_STATE
    anonymous = Client(known.nodes, 1)
    anonymous.begin(Api.SASL_AUTHENTICATE, 2, auth_bytes=large)
    known.nodes.until(lambda: bool(anonymous.close_reason or anonymous.responses))
    assert not anonymous.responses


def test_listener_with_unsecured_tokens_counts_as_open() -> None:
    assert PORT in [found.port for found in open_ports(SecuredNodes().config(1))]


def test_rejection_is_sent_as_a_challenge_and_then_as_an_error() -> None:
    client, response = log_in(f"n,,\x01auth=Bearer {unsecured(iat=0, exp=1 << 40)}\x01\x01")
    reason = '{"status":"insufficient_scope", "scope":"[write]"}'
    assert (response["error_code"], response["auth_bytes"].decode()) == (0, reason)
    response = client.request(Api.SASL_AUTHENTICATE, 2, auth_bytes=b"\x01")
    assert (response["error_code"], response["error_message"]) == (ErrorCode.SASL_AUTHENTICATION_FAILED, reason)
    client.nodes.until(lambda: bool(client.close_reason))


@pytest.mark.parametrize(
    ("first", "reason"),
    [
        ("", "invalid credentials"),
        ("n,,\x01auth=Basic x\x01\x01", "invalid credentials"),
        ("n,,\x01traceId=7\x01\x01", "invalid credentials"),
        (f"n,a=bob,\x01auth=Bearer {unsecured(scope='write', iat=0, exp=1 << 40)}\x01\x01", "authorization id"),
    ],
)
def test_invalid_initial_response_is_rejected(first: str, reason: str) -> None:
    _, response = log_in(first)
    assert response["error_code"] == ErrorCode.SASL_AUTHENTICATION_FAILED
    assert reason in response["error_message"]


def test_lower_request_size_limit_also_applies_before_authentication() -> None:
    nodes = SecuredNodes(socket_request_max_bytes=100_000)
    nodes.serve()
    anonymous = Client(nodes, 1)
    anonymous.begin(Api.SASL_AUTHENTICATE, 2, auth_bytes=bytes(100_001))
    nodes.until(lambda: bool(anonymous.close_reason or anonymous.responses))
    assert not anonymous.responses

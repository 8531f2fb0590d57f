"""Apache Kafka and Quorate accept the same OAUTHBEARER tokens, and reject the others with the same messages."""

import json
import time
from base64 import urlsafe_b64encode
from collections.abc import Iterator

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa
from tests.support.kafka import APACHE, OURS, why_no_apache
from tests.support.kafka_tokens import TokenNode
from tests.support.kafka_wire import Wire

NOW = int(time.time())
"""The time of test collection. A full run may take an hour."""
DAY_S = 86400
INVALID = (0, '{"status":"invalid_token"}'), (58, '{"status":"invalid_token"}')
SCOPE = tuple((code, '{"status":"insufficient_scope", "scope":"[write]"}') for code in (0, 58))
WRONG = (
    (58, "Authentication failed during authentication due to invalid credentials with SASL mechanism OAUTHBEARER"),
)
ACCEPTED = ((0, ""),)


@pytest.fixture(scope="module", params=[OURS, pytest.param(APACHE, marks=pytest.mark.soak)])
def node(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[TokenNode]:
    if request.param == APACHE and (reason := why_no_apache()):
        pytest.skip(reason)
    with TokenNode(request.param, tmp_path_factory.mktemp("tokens")) as found:
        yield found


def authenticate(address: str, token: str, start: str = "n,,", scheme: str = "Bearer") -> tuple[tuple[int, str], ...]:
    """Return the responses to the token and, if it is rejected, to the client's acknowledgement of the error."""
    host, _, port = address.partition(":")
    found = []
    with Wire(host, int(port)) as wire:
        assert wire.request("SaslHandshake", 1, mechanism="OAUTHBEARER")["error_code"] == 0
        for message in (f"{start}\x01auth={scheme} {token}\x01\x01".encode(), b"\x01"):
            response = wire.request("SaslAuthenticate", 2, auth_bytes=message)
            found.append((response["error_code"], response["error_message"] or response["auth_bytes"].decode()))
            if found[-1][0] or not found[-1][1]:
                break
    return tuple(found)


def unsecured(header: object = None, **claims: object) -> str:
    payload = {"sub": "alice", "scope": "write", "exp": NOW + DAY_S, **claims}
    parts = (header or {"alg": "none"}, {name: value for name, value in payload.items() if value is not None})
    return "".join(urlsafe_b64encode(json.dumps(part).encode()).decode().rstrip("=") + "." for part in parts)


@pytest.mark.parametrize(
    ("token", "expected"),
    [
        (unsecured(), ACCEPTED),
        (unsecured(scope=["read", "write"], iat=NOW - 10), ACCEPTED),
        (unsecured(scope="read"), SCOPE),
        (unsecured(scope="read write"), SCOPE),
        (unsecured(scope=None), SCOPE),
        (unsecured(exp=NOW - 10), INVALID),
        (unsecured(exp=None), INVALID),
        (unsecured(exp="soon"), INVALID),
        (unsecured(iat=NOW + DAY_S // 2), INVALID),
        (unsecured(sub=None), INVALID),
        (unsecured(sub=7), INVALID),
        (unsecured({"alg": "RS256"}), INVALID),
        ("a.b.c", INVALID),
    ],
    # Test IDs must be equal in all pytest workers, and the tokens contain the time.
    ids=[
        "valid",
        "scopes",
        "other scope",
        "space-separated scopes",
        "no scope",
        "expired",
        "no exp",
        "non-numeric exp",
        "iat in the future",
        "no sub",
        "non-string sub",
        "signed",
        "not JSON",
    ],
)
def test_unsecured_tokens(node: TokenNode, token: str, expected: object) -> None:
    assert authenticate(node.open, token) == expected


def test_gs2_header_and_token_syntax(node: TokenNode) -> None:
    assert authenticate(node.open, unsecured(), start="n,a=alice,") == ACCEPTED
    ((code, text),) = authenticate(node.open, unsecured(), start="n,a=bob,")
    assert (code, "requested an authorization id (bob)" in text) == (58, True)
    assert authenticate(node.open, unsecured(), start="y,,") == WRONG
    assert authenticate(node.open, "a b") == WRONG


def test_signed_tokens(node: TokenNode) -> None:
    issuer, now = node.issuer, int(time.time())
    assert authenticate(node.signed, issuer.token()) == ACCEPTED
    # The allowed clock skew is 1000 s.
    assert authenticate(node.signed, issuer.token(iat=now - 20, exp=now - 10)) == ACCEPTED
    other = rsa.generate_private_key(65537, 2048)
    for token in (
        unsecured(iss="us", aud="kafka", iat=now),
        issuer.token(other),
        issuer.token(iat=now - 6000, exp=now - 5000),
        issuer.token(iat=now, exp=now - 10),
        issuer.token(exp=None),
        issuer.token(iat=None),
        issuer.token(nbf=now + 5000),
        issuer.token(iss="them"),
        issuer.token(iss=None),
        issuer.token(aud="them"),
        issuer.token(aud=None),
        issuer.token(sub=None),
        issuer.token(sub=" "),
    ):
        assert authenticate(node.signed, token) == INVALID

"""Logins with tokens (OAUTHBEARER): Apache Kafka and ours accept the same ones, and refuse others in the same words."""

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
"""When the tests were collected: a whole run may take an hour."""
DAY = 86400
INVALID = (0, '{"status":"invalid_token"}'), (58, '{"status":"invalid_token"}')
SCOPE = tuple((code, '{"status":"insufficient_scope", "scope":"[write]"}') for code in (0, 58))
WRONG = (
    (58, "Authentication failed during authentication due to invalid credentials with SASL mechanism OAUTHBEARER"),
)
ACCEPTED = ((0, ""),)


@pytest.fixture(scope="module", params=[OURS, APACHE])
def node(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[TokenNode]:
    if request.param == APACHE and (reason := why_no_apache()):
        pytest.skip(reason)
    with TokenNode(request.param, tmp_path_factory.mktemp("tokens")) as found:
        yield found


def answers(address: str, token: str, start: str = "n,,", scheme: str = "Bearer") -> tuple[tuple[int, str], ...]:
    """To the token, and if that is refused, to the client's word that it has understood."""
    host, _, port = address.partition(":")
    found = []
    with Wire(host, int(port)) as wire:
        assert wire.request("SaslHandshake", 1, mechanism="OAUTHBEARER")["error_code"] == 0
        for said in (f"{start}\x01auth={scheme} {token}\x01\x01".encode(), b"\x01"):
            answer = wire.request("SaslAuthenticate", 2, auth_bytes=said)
            found.append((answer["error_code"], answer["error_message"] or answer["auth_bytes"].decode()))
            if found[-1][0] or not found[-1][1]:
                break
    return tuple(found)


def unsecured(header: object = None, **claims: object) -> str:
    told = {"sub": "alice", "scope": "write", "exp": NOW + DAY, **claims}
    parts = (header or {"alg": "none"}, {name: value for name, value in told.items() if value is not None})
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
        (unsecured(iat=NOW + DAY // 2), INVALID),
        (unsecured(sub=None), INVALID),
        (unsecured(sub=7), INVALID),
        (unsecured({"alg": "RS256"}), INVALID),
        ("a.b.c", INVALID),
    ],
    # all of pytest's workers have to give the same names, and the tokens have the time in them
    ids=[
        "usual",
        "scopes",
        "other scope",
        "scopes in one",
        "no scope",
        "expired",
        "no end",
        "end is no number",
        "begins later",
        "nobody",
        "name is no text",
        "signed",
        "no JSON",
    ],
)
def test_unsecured(node: TokenNode, token: str, expected: object) -> None:
    assert answers(node.open, token) == expected


def test_around_the_token(node: TokenNode) -> None:
    assert answers(node.open, unsecured(), start="n,a=alice,") == ACCEPTED
    ((code, text),) = answers(node.open, unsecured(), start="n,a=bob,")
    assert (code, "requested an authorization id (bob)" in text) == (58, True)
    assert answers(node.open, unsecured(), start="y,,") == WRONG
    assert answers(node.open, "a b") == WRONG


def test_signed(node: TokenNode) -> None:
    issuer, now = node.issuer, int(time.time())
    assert answers(node.signed, issuer.token()) == ACCEPTED
    assert answers(node.signed, issuer.token(iat=now - 20, exp=now - 10)) == ACCEPTED  # clocks may differ by 1000 s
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
        assert answers(node.signed, token) == INVALID

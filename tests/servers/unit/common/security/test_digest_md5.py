"""DIGEST-MD5: the example of RFC 2831 (section 4), and Quorate's client against its server."""

from base64 import b64encode
from random import Random

import pytest

from quorate.common.security.digest_md5 import DigestClient, DigestServer, Service

pytestmark = pytest.mark.slow

IMAP = Service("imap", "elwood.innosoft.com")
CHALLENGE = b'realm="elwood.innosoft.com",nonce="OA6MG9tEQGm2hh",qop="auth",algorithm=md5-sess,charset=utf-8'
RESPONSE = (
    b'charset=utf-8,username="chris",realm="elwood.innosoft.com",nonce="OA6MG9tEQGm2hh",nc=00000001,'
    b'cnonce="OA6MHXh6VqTrRk",digest-uri="imap/elwood.innosoft.com",response=d388dad90d4bbd760a152321f2143af7,qop=auth'
)
LAST = b"rspauth=ea40f60335c427b5527b84dbabcdfffd"


def acceptor(**users: str) -> DigestServer:
    """Return a server in the state of the RFC example, after its challenge."""
    found = DigestServer(IMAP, users, Random(1).randbytes)
    found._nonce = "OA6MG9tEQGm2hh"
    found.evaluate(b"")
    return found


def test_server_matches_rfc_example() -> None:
    server = acceptor(chris="secret")
    assert server.evaluate(RESPONSE) == LAST
    assert server.user == "chris"


def test_client_matches_rfc_example() -> None:
    client = DigestClient(IMAP, "chris", "secret", Random(1).randbytes)
    client._cnonce = "OA6MHXh6VqTrRk"
    output = client.evaluate(CHALLENGE)
    assert sorted(output.split(b",")) == sorted(RESPONSE.split(b","))
    assert not client.done
    assert client.evaluate(LAST) == b""
    assert client.done


def test_client_rejects_wrong_rspauth() -> None:
    client = DigestClient(IMAP, "chris", "secret", Random(1).randbytes)
    client.evaluate(CHALLENGE)
    with pytest.raises(PermissionError, match="the server does not know the user's password"):
        client.evaluate(LAST)


@pytest.mark.parametrize(
    ("user", "password"), [("bob", ""), ('a "b" \\ c,d=e', 'x"\\,='), ("Zoë", "ÿ"), ("中文", "密码"), ("Zoë", "密码")]
)
def test_special_characters_in_credentials(user: str, password: str) -> None:
    random = Random(1)
    server, client = (
        DigestServer(IMAP, {user: password}, random.randbytes),
        DigestClient(IMAP, user, password, random.randbytes),
    )
    assert client.evaluate(server.evaluate(client.evaluate(server.evaluate(b"")))) == b""
    assert (client.done, server.user) == (True, user)


@pytest.mark.parametrize(
    ("token", "why"),
    [
        (b"", "nonce is ''"),
        (RESPONSE.replace(b"chris", b"chrid"), "user 'chrid' is unknown"),
        (RESPONSE.replace(b"=d388", b"=d389"), "wrong password for user 'chris'"),
        (RESPONSE.replace(b"response=d388dad90d4bbd760a152321f2143af7,", b""), "wrong password for user 'chris'"),
        (RESPONSE.replace(b"=d388", b"=\xc3\xa9"), "wrong password for user 'chris'"),
        (RESPONSE.replace(b"OA6MG9", b"OA6MG8"), "nonce is 'OA6MG8tEQGm2hh', expected 'OA6MG9tEQGm2hh'"),
        (RESPONSE.replace(b"nc=00000001", b"nc=00000002"), "nc is '00000002'"),
        (RESPONSE.replace(b'realm="elwood', b'realm="elmwood'), "realm is 'elmwood.innosoft.com'"),
        (RESPONSE.replace(b"imap/", b"smtp/"), "the login is for 'smtp/elwood.innosoft.com'"),
        (RESPONSE.replace(b"qop=auth", b"qop=auth-int"), "qop is 'auth-int', expected 'auth'"),
        (RESPONSE.replace(b'cnonce="OA6MHXh6VqTrRk",', b""), "the client's nonce is missing"),
        (RESPONSE + b',username="eve"', "the token has username twice"),
        (RESPONSE + b',authzid="eve"', "user 'chris' asks to act as 'eve'"),
        (RESPONSE + b",x", "the token is malformed at byte 206"),
        (RESPONSE + b',x="y', "the token is malformed at byte 206"),
        (RESPONSE.replace(b"chris", b"\xff"), "the token is not UTF-8"),
        (RESPONSE + b" " * 4000, "token of 4206 bytes, expected at most 4096"),
    ],
)
def test_invalid_response_is_rejected(token: bytes, why: str) -> None:
    server = acceptor(chris="secret")
    with pytest.raises(PermissionError) as caught:
        server.evaluate(token)
    assert why in str(caught.value)
    assert server.user is None
    with pytest.raises(PermissionError, match="after the end of the authentication"):
        server.evaluate(RESPONSE)


@pytest.mark.timeout(20)
def test_parsing_takes_linear_time() -> None:
    for token in (
        b'a="' + b"\\" * 4000,
        b"a" * 4096,
        b"," * 4000 + b"=",
        b" " * 4000 + b"a",
        b"a=" + b" " * 4000 + b'"',
    ):
        with pytest.raises(PermissionError):
            acceptor().evaluate(token)


def test_nonces_are_unique() -> None:
    random = Random(1)
    assert len({DigestServer(IMAP, {}, random.randbytes).evaluate(b"") for _ in range(100)}) == 100


def test_nonces_come_from_the_secure_source() -> None:
    nonce = b64encode(b"s" * 32)
    challenge = DigestServer(IMAP, {}, lambda size: b"s" * size).evaluate(b"")
    response = DigestClient(IMAP, "chris", "secret", lambda size: b"s" * size).evaluate(CHALLENGE)
    assert b'nonce="%s"' % nonce in challenge
    assert b'cnonce="%s"' % nonce in response

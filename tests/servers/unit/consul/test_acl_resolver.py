"""The way from a request's token to its permissions."""

from base64 import b64encode

import pytest

from quorate.common.net.http.message import Request, Response
from quorate.servers.consul.acl.resolver import ACLS_DISABLED, AclResolver, Authorizer, token_of
from quorate.servers.consul.acl.rules import Rules, parse
from quorate.servers.consul.protocol.errors import NO_LEADER, HttpError


def resolver() -> AclResolver:
    return AclResolver(True, "w")


def request(token: str = "", **headers: str) -> Request:
    query = [("token", token)] if token else []
    return Request("GET", "/ui/", query, {name.replace("_", "-"): one for name, one in headers.items()}, b"", ("", 1))


def basic(credentials: bytes) -> str:
    return f"Basic {b64encode(credentials).decode()}"


@pytest.mark.parametrize(
    ("sent", "token"),
    [
        (request("query", x_consul_token="header", authorization="Bearer bearer"), "query"),
        (request(x_consul_token="header", authorization="Bearer bearer"), "header"),
        (request(authorization="bearer  YTpi "), "YTpi"),
        (request(authorization=basic(b"user:a:b")), "a:b"),
        (request(authorization=basic(b"user:\xff")), ""),
        (request(authorization="Basic root!"), ""),
        (request(authorization="Digest root"), ""),
    ],
)
def test_the_sources_of_a_token_in_their_order(sent: Request, token: str) -> None:
    assert token_of(sent) == token


def test_a_prefix_needs_the_permission_for_all_names_below_it() -> None:
    authorizer = Authorizer(rules=Rules(parse('key_prefix "a" { policy = "read" }'), False))
    assert [authorizer.allows_prefix("key", prefix) for prefix in ("a", "")] == [True, False]
    assert not authorizer.allows_prefix("key", "a", write=True)
    assert Authorizer().allows_prefix("key", write=True)


@pytest.mark.parametrize(
    ("name", "secret", "kind", "write", "text"),
    [
        ("anonymous", "", "acl", False, "Permission denied: anonymous token lacks permission 'acl:read'"),
        ("anonymous", "", "acl", True, "Permission denied: anonymous token lacks permission 'acl:write'"),
        ("anonymous", "", "key", False, "Permission denied"),
        ("anonymous", "secret", "acl", False, "Permission denied"),
        ("agent-recovery", "", "acl", False, "Permission denied"),
    ],
)
def test_a_denial_mentions_the_anonymous_token_only_for_acls(
    name: str, secret: str, kind: str, write: bool, text: str
) -> None:
    with pytest.raises(HttpError) as raised:
        Authorizer(name, secret, Rules([], False)).require(kind, write=write)
    assert (raised.value.status, str(raised.value).partition(".")[0]) == (403, text)


def test_an_agents_denial_names_the_missing_permission() -> None:
    web = Authorizer(rules=Rules(parse('service "web" { policy = "write" }'), False))
    web.require_write("service", "web")
    with pytest.raises(HttpError, match="Permission denied: Missing service:write on db"):
        web.require_write("service", "db")


def test_without_acls_every_token_may_do_everything() -> None:
    assert not ACLS_DISABLED.resolve("any").restricted
    assert not ACLS_DISABLED.resolve_request(request()).restricted


def test_only_tokens_that_are_not_in_the_file_may_change() -> None:
    access = resolver()
    assert not access.may_change(request("other"))
    access.find_managed = lambda secret: None
    assert [access.may_change(request(token)) for token in ("", "other", "w")] == [True, True, False]


@pytest.mark.parametrize(("token", "status"), [("w", 200), ("", 401), ("unknown", 401), ("unavailable", 500)])
def test_a_protected_router_challenges_clients_without_the_permission(token: str, status: int) -> None:
    def find(secret: str) -> None:
        if secret == "unavailable":
            raise HttpError(500, NO_LEADER)

    access = resolver()
    access.find_managed = find
    response = access.protect(lambda sent: Response(200), lambda one: one.allows("service", "web"))(request(token))
    assert isinstance(response, Response)
    assert (response.status, "WWW-Authenticate" in dict(response.headers)) == (status, status == 401)

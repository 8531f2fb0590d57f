"""Tokens, and what the clients that send them may do.

A client of Consul sends its token as Consul's clients do (``X-Consul-Token``, ``Authorization: Bearer``, ``?token=``); one of Eureka, or a browser, as the password
of a name that does not matter. The tokens and their rules are the table ``[acl]`` of a node's file, the same on all nodes:

[acl]
default_policy = "deny"                     # for what no rule names; or "allow"

[acl.tokens]
initial_management = "secret"               # may do everything; the members use it for one another
default = "other"                           # the token of clients that send none

[acl.tokens.web]                            # a name for the log and for people
secret = "other"
rules = 'service_prefix "" { policy = "read" }'   # see ``rules``
"""

import binascii
from base64 import b64decode
from collections.abc import Callable, Mapping
from hashlib import blake2b
from typing import Final
from uuid import UUID

from quorate.common.toml import Table
from quorate.consul.acl.rules import WRITE, Rules, parse
from quorate.consul.errors import HttpError
from quorate.errors import ConfigError
from quorate.net.http.message import Pending, Request, Response, Router

HEADER: Final = "X-Consul-Token"
MANAGEMENT: Final = "initial_management"
MANAGEMENT_POLICY: Final = "global-management"
HIDDEN: Final = "<hidden>"
"""The text that replaces a secret in a response."""
ZERO_TIME: Final = "0001-01-01T00:00:00Z"
"""Go's zero time, which stands for "never" in a response."""
_DEFAULT: Final = "default"
_POLICIES: Final = ("allow", "deny")
_CHALLENGE: Final = (("WWW-Authenticate", 'Basic realm="quorate"'),)


class Authorizer:
    """What one client may do. ``kind`` is one of ``rules``, ``name`` that of a thing."""

    __slots__ = ("_rules", "name", "secret", "text")

    def __init__(self, name: str = "", secret: str = "", rules: Rules | None = None, text: str = "") -> None:
        """``rules``: None for a client that may do everything. ``text``: that of the rules."""
        self.name = name
        self.secret = secret
        self.text = text
        self._rules = rules

    def replace_rules(self, other: "Authorizer") -> None:
        """From now on those of another one: a client that waits for an answer is held to what its token may do when the answer comes."""
        self._rules = other._rules

    @property
    def rules(self) -> Rules | None:
        """The present ones. ``become`` replaces the object."""
        return self._rules

    @property
    def restricted(self) -> bool:
        return self._rules is not None

    @property
    def id(self) -> str:
        """That may be shown."""
        return str(UUID(bytes=blake2b(self.name.encode(), digest_size=16).digest()))

    def allows(self, kind: str, name: str = "", *, write: bool = False) -> bool:
        return self._rules is None or self._rules.allows(kind, name, write)

    def allows_prefix(self, kind: str, prefix: str = "", *, write: bool = False) -> bool:
        """Whether everything whose name begins with ``prefix`` may be read, or changed."""
        return self._rules is None or self._rules.allows_prefix(kind, prefix, write)

    def require(self, kind: str, name: str = "", *, write: bool = False) -> None:
        """Raises Refusal."""
        if not self.allows(kind, name, write=write):
            raise denied()

    def require_write(self, kind: str, name: str) -> None:
        """The same in the words of Consul's agents. Raises Refusal."""
        if not self.allows(kind, name, write=True):
            raise denied(f": Missing {kind}:{WRITE} on {name}")


DENIED: Final = (403, "Permission denied")


def denied(why: str = "") -> HttpError:
    status, text = DENIED
    return HttpError(status, text + why)


def acl_not_found() -> HttpError:
    """Return Consul's error for an unknown token or policy."""
    return HttpError(403, "ACL not found")


ALLOW_ALL: Final = Authorizer()


class AclResolver:
    """``tokens``: by their secrets. ``anonymous``: the rights of clients that send none. ``allowed``: what no rule names is. Without arguments everybody may do everything."""

    def __init__(
        self, tokens: Mapping[str, Authorizer] | None = None, anonymous: Authorizer = ALLOW_ALL, allowed: bool = False
    ) -> None:
        self.enabled = tokens is not None
        self.default_allow = allowed
        self.anonymous = anonymous
        self.tokens = list((tokens or {}).values())
        # Python's dictionaries compare hashes of which no client knows the key: the time of a look tells nothing of a secret
        self._known = dict(tokens or {})
        self.find_managed: Callable[[str], Authorizer | None] = lambda secret: None
        """Finds the rights of a token that was made over HTTP. The registry knows them."""

    @property
    def management_token(self) -> str:
        """The token that members use for one another; empty if nobody needs one."""
        return next((authorizer.secret for authorizer in self.tokens if not authorizer.restricted), "")

    def resolve_request(self, request: Request) -> Authorizer:
        """Those of the client that sent the request. Raises Refusal for an unknown token."""
        if not self.enabled:
            return ALLOW_ALL
        given = token_of(request)
        return self.resolve(given) if given else self.anonymous

    def resolve(self, secret: str) -> Authorizer:
        """Those of a token. Raises Refusal for an unknown one."""
        if not self.enabled:
            return ALLOW_ALL
        found = self._known.get(secret) or self.find_managed(secret)
        if found is None:
            raise acl_not_found()
        return found

    def is_static(self, secret: str) -> bool:
        return secret in self._known

    def protect(self, router: Router, enough: Callable[[Authorizer], bool] = lambda authorizer: True) -> Router:
        """``router`` for clients whose rights are enough. The others are asked for a password, as browsers and Eureka's clients know it."""

        def route(request: Request) -> Response | Pending:
            try:
                request.authorizer = self.resolve_request(request)
            except HttpError as error:
                return unauthorized() if error.status == DENIED[0] else error.response()
            return router(request) if enough(request.authorizer) else unauthorized()

        return route


ACLS_DISABLED: Final = AclResolver()


def unauthorized() -> Response:
    return Response(401, b"a token with the rights for this is needed, as the password\n", headers=_CHALLENGE)


def token_of(request: Request) -> str:
    """Empty if there is none."""
    kind, _, value = request.headers.get("authorization", "").partition(" ")
    if kind.lower() == "basic":
        try:
            value = b64decode(value, validate=True).decode().partition(":")[2]
        except (binascii.Error, ValueError):
            value = ""
    elif kind.lower() != "bearer":
        value = ""
    return request.argument("token") or request.headers.get(HEADER.lower()) or value.strip()


def load(table: Table) -> AclResolver:
    """Raises ConfigError, which names the file and the key."""
    allowed = table.one_of("default_policy", _POLICIES, "deny") == "allow"
    tokens = table.table("tokens")
    table.reject_unknown_keys()
    management = _secret(tokens, MANAGEMENT)
    found = {management: Authorizer(MANAGEMENT, management)}
    default = _secret(tokens, _DEFAULT) if tokens.has(_DEFAULT) else ""
    for name in tokens.names():
        if name in (MANAGEMENT, _DEFAULT):
            continue
        token = tokens.table(name)
        secret = _secret(token, "secret")
        if secret in found:
            raise ConfigError(f"{token.key('secret')}: {found[secret].name} has the same one", table.file)
        try:
            text = token.text("rules")
            rules = parse(text)
        except ValueError as error:
            raise ConfigError(f"{token.key('rules')}: {error}", table.file) from None
        token.reject_unknown_keys()
        found[secret] = Authorizer(name, secret, Rules(rules, allowed), text)
    if default and default not in found:
        # the value is a secret
        raise ConfigError(f"{tokens.key(_DEFAULT)}: expected the secret of another token", table.file)
    anonymous = found[default] if default else Authorizer("anonymous", "", Rules([], allowed))
    return AclResolver(found, anonymous, allowed)


def _secret(table: Table, key: str) -> str:
    """Raises ConfigError."""
    found = table.text(key)
    if not (found.isascii() and found.isprintable() and found.strip() == found):
        raise ConfigError(f"{table.key(key)}: expected a text of printable ASCII characters", table.file)
    return found

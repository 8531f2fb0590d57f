"""Resolves the token of a request to an ``Authorizer``, like Consul's ``ACLResolver``.

A Consul client sends its token in ``X-Consul-Token``, ``Authorization: Bearer`` or ``?token=``. A Eureka client or a
browser sends it as the password of HTTP basic authentication, with any user name. The only static token is
``acl.tokens.initial_management``, from the servers' configuration.
"""

import binascii
from base64 import b64decode
from collections.abc import Callable
from hashlib import blake2b
from math import inf
from typing import Final
from uuid import UUID

from quorate.common.net.http.message import Pending, Request, Response, Router
from quorate.servers.consul.acl.rules import READ, WRITE, Rules
from quorate.servers.consul.protocol.errors import HttpError

HEADER: Final = "X-Consul-Token"
MANAGEMENT: Final = "initial_management"
MANAGEMENT_POLICY: Final = "global-management"
HIDDEN: Final = "<hidden>"
"""The text that replaces a secret in a response."""
ZERO_TIME: Final = "0001-01-01T00:00:00Z"
"""Go's zero time, which stands for "never" in a response."""
_ANONYMOUS_LACKS: Final = (
    ": anonymous token lacks permission 'acl:{}'."
    " The anonymous token is used implicitly when a request does not specify a token."
)
_CHALLENGE: Final = (("WWW-Authenticate", 'Basic realm="quorate"'),)


class Authorizer:
    """The permissions of one token. ``kind`` is a resource type of ``rules``, and ``name`` is a resource's name."""

    def __init__(self, name: str = "", secret: str = "", rules: Rules | None = None) -> None:
        """Create an authorizer. ``rules`` is None if everything is allowed."""
        self.name = name
        self.secret = secret
        self.expires_ms = inf
        """The wall-clock time at which the token expires."""
        self._rules = rules

    def replace_rules(self, other: Authorizer) -> None:
        """Adopt the rules of ``other``, so that a blocking query is checked against the rules at response time."""
        self._rules = other._rules

    @property
    def rules(self) -> Rules | None:
        """The current rules. ``replace_rules`` replaces the object."""
        return self._rules

    @property
    def restricted(self) -> bool:
        """Whether any rules apply. False for a management token, and when ACLs are disabled."""
        return self._rules is not None

    @property
    def id(self) -> str:
        """The accessor ID, which is not secret."""
        return str(UUID(bytes=blake2b(self.name.encode(), digest_size=16).digest()))

    def allows(self, kind: str, name: str = "", *, write: bool = False) -> bool:
        """Return whether the resource may be read, or written if ``write`` is set."""
        return self._rules is None or self._rules.allows(kind, name, write)

    def allows_prefix(self, kind: str, prefix: str = "", *, write: bool = False) -> bool:
        """Return whether every resource whose name starts with ``prefix`` may be read, or written."""
        return self._rules is None or self._rules.allows_prefix(kind, prefix, write)

    def allows_any(self, kind: str) -> bool:
        """Return False if no resource of this type may be read."""
        return self._rules is None or self._rules.allows_any(kind)

    def require(self, kind: str, name: str = "", *, write: bool = False) -> None:
        """Raise HttpError 403 unless the access is allowed."""
        if not self.allows(kind, name, write=write):
            is_anonymous = kind == "acl" and not self.secret and self.name == "anonymous"
            raise denied(_ANONYMOUS_LACKS.format(WRITE if write else READ) if is_anonymous else "")

    def require_write(self, kind: str, name: str) -> None:
        """Raise HttpError 403, with the text of a Consul agent, unless the resource may be written."""
        if not self.allows(kind, name, write=True):
            raise denied(f": Missing {kind}:{WRITE} on {name}")


DENIED: Final = (403, "Permission denied")


def denied(why: str = "") -> HttpError:
    """Return Consul's "Permission denied" error, with ``why`` appended."""
    status, text = DENIED
    return HttpError(status, text + why)


def acl_not_found() -> HttpError:
    """Return Consul's error for an unknown token or policy."""
    return HttpError(403, "ACL not found")


ALLOW_ALL: Final = Authorizer()


class AclResolver:
    """Finds the authorizer of a token. Without arguments, ACLs are disabled and everything is allowed.

    Args:
        enabled: Whether ACLs are enabled.
        management: The secret of the static management token, or empty if there is none.
        default_allow: True if the default policy is "allow".
    """

    def __init__(self, enabled: bool = False, management: str = "", default_allow: bool = False) -> None:
        self.enabled = enabled
        self.default_allow = default_allow
        self.anonymous = Authorizer("anonymous", "", Rules([], default_allow)) if enabled else ALLOW_ALL
        self.management = Authorizer(MANAGEMENT, management) if enabled and management else None
        # A dict lookup is safe from timing attacks here: clients do not know the key of Python's string hash, so the
        # duration reveals nothing about a secret.
        self._known = {management: self.management} if self.management else {}
        self.find_managed: Callable[[str], Authorizer | None] | None = None
        """Finds a token that was created over HTTP. ``TokenStore`` sets this function."""

    def may_change(self, request: Request) -> bool:
        """Return whether the client's permissions are replicated state, of which this member's copy may be outdated."""
        return self.find_managed is not None and not self.is_static(token_of(request))

    def resolve_request(self, request: Request) -> Authorizer:
        """Return the authorizer of the request's client. Raises HttpError for an unknown token."""
        if not self.enabled:
            return ALLOW_ALL
        secret = token_of(request)
        return self.resolve(secret) if secret else self.anonymous

    def resolve(self, secret: str) -> Authorizer:
        """Return the authorizer of a token. Raises HttpError for an unknown token."""
        if not self.enabled:
            return ALLOW_ALL
        found = self._known.get(secret) or (self.find_managed(secret) if self.find_managed is not None else None)
        if found is None:
            raise acl_not_found()
        return found

    def is_static(self, secret: str) -> bool:
        """Return whether the configuration defines the token."""
        return secret in self._known

    def protect(self, router: Router, enough: Callable[[Authorizer], bool] = lambda authorizer: True) -> Router:
        """Wrap ``router`` so that it serves only clients whose authorizer satisfies ``enough``.

        Other clients get a basic authentication challenge, which browsers and Eureka clients understand.
        """

        def route(request: Request) -> Response | Pending:
            try:
                request.authorizer = self.resolve_request(request)
            except HttpError as error:
                return unauthorized() if error.status == DENIED[0] else error.response()
            return router(request) if enough(request.authorizer) else unauthorized()

        return route


ACLS_DISABLED: Final = AclResolver()


def unauthorized() -> Response:
    """Return a 401 response with a basic authentication challenge."""
    return Response(401, b"expected a token with the required permissions as the password\n", headers=_CHALLENGE)


def token_of(request: Request) -> str:
    """Return the request's token, or an empty string.

    A basic authentication password counts only outside ``/v1/``, because in Consul's API it is meant for a proxy.
    """
    kind, _, value = request.headers.get("authorization", "").partition(" ")
    if kind.lower() == "basic" and not request.path.startswith("/v1/"):
        try:
            value = b64decode(value, validate=True).decode().partition(":")[2]
        except binascii.Error, ValueError:
            value = ""
    elif kind.lower() != "bearer":
        value = ""
    return request.argument("token") or request.headers.get(HEADER.lower()) or value.strip()

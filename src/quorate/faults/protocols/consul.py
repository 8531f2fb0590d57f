"""The requests of Consul's and Eureka's HTTP APIs, as rules see them."""

import re
from typing import Final
from urllib.parse import quote, urlencode

from quorate.common.net.http.fast_parser import target
from quorate.faults.adapter import Protocol
from quorate.faults.protocols.http_connection import ERRORS, Head, HttpConnection, HttpRequest
from quorate.servers.consul.protocol.errors import HttpError
from quorate.servers.consul.protocol.go_json import Fields, decode, of_kind

OPERATIONS: Final = {method: method for method in ("GET", "PUT", "POST", "DELETE")}
SELECTORS: Final = ("path", "key", "query", "client")
RETRIABLE: Final = dict.fromkeys(OPERATIONS, "500")
"""Consul responds with this status while it has no leader."""
PERMANENT: Final = dict.fromkeys(OPERATIONS, "403")
EXPIRABLE: Final = tuple(OPERATIONS)

_KEYS: Final = "/v1/kv/"
_RENEW: Final = "/v1/session/renew/"
_DESTROY: Final = "/v1/session/destroy/"
_SECRET_IN_PATH: Final = re.compile(r"^(/v1/acl/(?:clone|destroy|info)/).+")
"""Matches the paths of the legacy ACL API that contain a token's secret."""
_COPIED_HEADERS: Final = (b"host", b"authorization", b"x-consul-token")


class ConsulAdapter(HttpConnection):
    """One connection to an agent."""

    service = "consul"
    detached_sessions = True

    def describe(self, head: Head, body: bytes) -> HttpRequest:
        method, raw_target, _ = head.words
        path, query = target(raw_target)
        operation = OPERATIONS.get("GET" if method == b"HEAD" else method.decode("latin-1"), "")
        keys = [path.removeprefix(_KEYS)] if path.startswith(_KEYS) else []
        sessions = [value for name, value in query if keys and name in ("acquire", "release")]
        if path.startswith((_RENEW, _DESTROY)):
            sessions = [path.rpartition("/")[2]]
        elif path == "/v1/txn":
            keys, sessions = _transaction(body)
        elif secret := _SECRET_IN_PATH.match(path):
            path = f"{secret[1]}<hidden>{path[secret.end() :]}"
        parameters = [name for name, _ in query]
        return HttpRequest(
            operation if path.startswith(("/v1/", "/eureka/")) else "",
            {"path": [path], "key": keys, "query": parameters},
            write=operation != "GET",
            client=head.headers.get(b"user-agent", b"").decode("latin-1"),
            sessions=[session for session in dict.fromkeys(sessions) if session] if sessions else [],
            ends_sessions=path.startswith(_DESTROY),
            blocking="index" in parameters,
            head=head,
        )

    def end_session(self, session: str, request: HttpRequest) -> tuple[bytes, bytes]:
        """Return a request that destroys the session. Consul treats that like an expiry, including the lock delay."""
        (_, raw_target, _), headers, _ = request.head
        query = urlencode([pair for pair in target(raw_target)[1] if pair[0] in ("dc", "token")])
        lines = [f"PUT {_DESTROY}{quote(session, safe='')}?{query} HTTP/1.1".encode(), b"content-length: 0"]
        headers = {b"host": b"localhost", **headers}
        lines += [b"%b: %b" % pair for pair in headers.items() if pair[0] in _COPIED_HEADERS]
        self._head_only.insert(-1, False)
        return b"\r\n".join([*lines, b"", b""]), b""


def _transaction(body: bytes) -> tuple[list[str], list[str]]:
    """Return the keys and the sessions of a transaction's operations. A malformed transaction has none."""
    try:
        operations = [Fields(of_kind(one, "", dict), "").object("KV") for one in decode(body, "", list)]
        found = [one for one in operations if one is not None]
        return [one.text("Key") for one in found], [one.text("Session") for one in found]
    except HttpError:
        return [], []


PROTOCOL: Final = Protocol(
    adapters=lambda: ConsulAdapter,
    operations=OPERATIONS.values(),
    errors=ERRORS,
    selectors=SELECTORS,
    selectors_of=lambda _: SELECTORS,
    retriable=RETRIABLE,
    permanent=PERMANENT,
    refusals=RETRIABLE,
    expirable=EXPIRABLE,
)

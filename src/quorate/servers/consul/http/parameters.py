"""The query parameters that many endpoints share: indexes, wait times, consistency modes and the datacenter."""

from quorate.common.go_duration import parse_duration
from quorate.common.net.http.message import Request
from quorate.servers.consul.protocol.errors import HttpError
from quorate.servers.consul.timings import WAIT_DEFAULT, WAIT_MAX

NODE_HEADER = "x-quorate-node"
"""The header in which an agent names its node when it forwards a request."""
STALE = (1 << 63) - 1
_ENTERPRISE = (("ns", "X-Consul-Namespace", "Namespaces"), ("partition", "X-Consul-Partition", "Partitions"))
BOOLEANS = {
    **dict.fromkeys(("1", "t", "T", "TRUE", "true", "True"), True),
    **dict.fromkeys(("0", "f", "F", "FALSE", "false", "False"), False),
}
"""The spellings that Go's ``strconv.ParseBool`` accepts."""


def node_of_request(request: Request) -> str:
    """Return the node of the agent that has forwarded the request."""
    return request.headers.get(NODE_HEADER, "")


def has(request: Request, name: str) -> bool:
    """Return whether the parameter is present. A flag needs no value."""
    return request.argument(name) is not None


def number(request: Request, name: str) -> int | None:
    """Return an unsigned parameter, or None if it is missing. Raises HttpError with Go's text, as Consul does."""
    text = request.argument(name)
    if text is None:
        return None
    digits = text.isascii() and text.isdigit()
    short = text.lstrip("0") or "0"
    if digits and len(short) <= 20 and int(short) < 1 << 64:
        return int(short)
    why = "value out of range" if digits else "invalid syntax"
    raise HttpError(500, f'strconv.ParseUint: parsing "{text}": {why}')


def _nanoseconds(request: Request, name: str, error_text: str) -> int:
    """Return a duration parameter, or 0 if it is missing. Raises HttpError."""
    try:
        return parse_duration(request.argument(name) or "0")
    except ValueError:
        raise HttpError(400, error_text) from None


def staleness(request: Request) -> int:
    """Return the maximum age of the data that the client accepts, in nanoseconds. Raises HttpError."""
    for mode in ("stale", "cached"):
        if has(request, "consistent") and has(request, mode):
            raise HttpError(400, f"Cannot specify ?{mode} with ?consistent, conflicting semantics.")
    limit = _nanoseconds(request, "max_stale", f'Invalid max_stale value "{request.argument("max_stale")}"')
    return limit if limit > 0 else STALE if has(request, "stale") else 0


def check_scope(request: Request, datacenter: str) -> None:
    """Raise HttpError if the request names another datacenter, or any namespace or partition.

    Ignoring these parameters would mix data that the client expects to be separate.
    """
    if request.argument("dc") not in (None, "", datacenter):
        raise HttpError(500, "No path to datacenter")
    for parameter, header, what in _ENTERPRISE:
        where = f'header: "{header}"' if request.headers.get(header.lower()) else ""
        where = where or (f'query parameter: "{parameter}"' if request.argument(parameter) else "")
        if where:
            raise HttpError(400, f"Bad request: Invalid {where} - {what} are a Consul Enterprise feature")
    for parameter in ("peer", "sameness-group"):
        if request.argument(parameter):
            raise HttpError(
                400, f'Bad request: Invalid query parameter: "{parameter}" - Quorate has no cluster peering'
            )


def blocking(request: Request) -> tuple[int, int]:
    """Return the index to exceed (0 means do not block) and the maximum wait in nanoseconds. Raises HttpError."""
    try:
        index = (number(request, "index") or 0) if request.argument("index") else 0
    except HttpError:
        raise HttpError(400, "Invalid index") from None
    wait = _nanoseconds(request, "wait", "Invalid wait time")
    return index, min(wait if wait > 0 else WAIT_DEFAULT, WAIT_MAX)

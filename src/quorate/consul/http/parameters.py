"""Parameters of a request: durations, indices, consistency, waits."""

import re

from quorate.consul.http.responses import DATACENTER, Refusal
from quorate.net.http.message import Request

_UNITS = {"ns": 1, "us": 1_000, "µs": 1_000, "ms": 1_000_000, "s": 10**9, "m": 60 * 10**9, "h": 3600 * 10**9}
_PART = re.compile(r"(\d+(?:\.\d*)?|\.\d+)(ns|us|µs|ms|s|m|h)")
_NUMBER = re.compile(r"\d+(\.\d*)?|\.\d+")
WAIT_DEFAULT = 300 * 10**9
WAIT_MAX = 600 * 10**9
STALE = (1 << 63) - 1
_ENTERPRISE = (("ns", "X-Consul-Namespace", "Namespaces"), ("partition", "X-Consul-Partition", "Partitions"))


def duration(text: str) -> int:
    """Nanoseconds of a duration in Go's notation, "1m30s". Raises ValueError with Go's words."""
    unsigned = text[1:] if text[:1] in ("+", "-") else text
    if unsigned == "0":
        return 0
    total, at = 0.0, 0
    # a search, unlike a match, would go through a long number again from each of its digits
    while part := _PART.match(unsigned, at):
        total += float(part[1]) * _UNITS[part[2]]
        at = part.end()
    if at == 0 or at != len(unsigned) or total >= 1 << 63:
        wrong = "missing unit in duration" if _NUMBER.fullmatch(unsigned[at:]) else "invalid duration"
        raise ValueError(f'time: {wrong} "{text}"')
    return -int(total) if text.startswith("-") else int(total)


def go_duration(ns: int) -> str:
    """As Go prints it: "500ms", "1.5s", "1m0s", "24h0m0s"."""
    if ns < 10**9:
        return f"{ns / 10**6:g}ms" if ns else "0s"
    minutes, rest = divmod(ns, 60 * 10**9)
    seconds = f"{rest / 10**9:g}s"
    if minutes < 60:
        return f"{minutes}m{seconds}" if minutes else seconds
    return f"{minutes // 60}h{minutes % 60}m{seconds}"


def has(request: Request, name: str) -> bool:
    """A flag counts by its presence."""
    return request.argument(name) is not None


def number(request: Request, name: str) -> int | None:
    """An unsigned number. Raises Refusal in Go's own words, as Consul does."""
    text = request.argument(name)
    if text is None:
        return None
    digits = text.isascii() and text.isdigit()
    short = text.lstrip("0") or "0"
    if digits and len(short) <= 20 and int(short) < 1 << 64:
        return int(short)
    why = "value out of range" if digits else "invalid syntax"
    raise Refusal(500, f'strconv.ParseUint: parsing "{text}": {why}')


def _nanoseconds(request: Request, name: str, wrong: str) -> int:
    """A duration; 0 if it is missing. Raises Refusal."""
    try:
        return duration(request.argument(name) or "0")
    except ValueError:
        raise Refusal(400, wrong) from None


def staleness(request: Request) -> int:
    """Nanoseconds by which an answer may be old. Raises Refusal."""
    if has(request, "stale") and has(request, "consistent"):
        raise Refusal(400, "Cannot specify ?stale with ?consistent, conflicting semantics.")
    most = _nanoseconds(request, "max_stale", f'Invalid max_stale value "{request.argument("max_stale")}"')
    return most if most > 0 else STALE if has(request, "stale") else 0


def only_here(request: Request) -> None:
    """Refuse another datacenter, and any namespace or partition: the data of all would be one. Raises Refusal."""
    if request.argument("dc") not in (None, "", DATACENTER):
        raise Refusal(500, "No path to datacenter")
    for parameter, header, what in _ENTERPRISE:
        where = f'header: "{header}"' if request.headers.get(header.lower()) else ""
        where = where or (f'query parameter: "{parameter}"' if request.argument(parameter) else "")
        if where:
            raise Refusal(400, f"Bad request: Invalid {where} - {what} are a Consul Enterprise feature")


def blocking(request: Request) -> tuple[int, int]:
    """(index to be passed, 0 for no waiting; nanoseconds to wait at most). Raises Refusal."""
    try:
        index = (number(request, "index") or 0) if request.argument("index") else 0
    except Refusal:
        raise Refusal(400, "Invalid index") from None
    wait = _nanoseconds(request, "wait", "Invalid wait time")
    return index, min(wait if wait > 0 else WAIT_DEFAULT, WAIT_MAX)

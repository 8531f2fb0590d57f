"""One entry of the reply to SENTINEL HEALTH, for the sentinel that sends it and the tools that show it."""

from collections.abc import Iterable
from typing import NamedTuple

from quorate.servers.sentinel.protocol.resp import Value


class Blocker(NamedTuple):
    """The reason why no failover is possible."""

    cause: str
    """One word for programs, such as ``no-replica``. docs/servers/sentinel.md lists them."""
    reason: str
    """The text for the operator."""


class MasterHealth(NamedTuple):
    """One sentinel's assessment of a master. Servers are given as ``host:port``."""

    name: str
    strict: bool
    blocker: Blocker | None
    """The reason why no failover is possible, or None if the master could be replaced now."""
    in_sync: tuple[str, ...]
    """The in-sync set of a strict master, with the master first."""
    down: tuple[str, ...]
    """The servers that are down or disconnected."""
    detached: tuple[str, ...] = ()
    """The servers that respond, but do not replicate the master. One of them may be a second master."""
    unwritable: bool = False
    """True if the sentinel cannot write its file, so that a restart would forget its votes and failovers."""

    def problems(self) -> list[str]:
        """Describe everything that is wrong."""
        found = [f"no failover is possible: {self.blocker.reason}"] if self.blocker else []
        found += ["this sentinel cannot write its file; free space on its disk, or see its log"] * self.unwritable
        found += [f"the server {server} is down" for server in self.down]
        return found + [f"the server {server} does not replicate the master" for server in self.detached]

    def reply(self) -> Value:
        cause, reason = _bulks(self.blocker or ("", ""))
        return {
            b"name": _bulks([self.name])[0],
            b"consistency": b"strict" if self.strict else b"default",
            b"failover": b"impossible" if self.blocker else b"possible",
            b"cause": cause,
            b"reason": reason,
            b"in-sync": _bulks(self.in_sync),
            b"down": _bulks(self.down),
            b"detached": _bulks(self.detached),
            b"file": b"unwritable" if self.unwritable else b"writable",
        }


def parse_health(reply: Value) -> list[MasterHealth]:
    """Parse a reply in RESP2. Return no entries for an error reply, such as redis-sentinel sends."""
    found = []
    for entry in map(_array, _array(reply)):
        fields = dict(zip(map(_text, entry[::2]), entry[1::2], strict=False))
        name, consistency, failover, cause, reason = [
            _text(fields.get(key)) for key in ("name", "consistency", "failover", "cause", "reason")
        ]
        in_sync, down, detached = [
            tuple(map(_text, _array(fields.get(key)))) for key in ("in-sync", "down", "detached")
        ]
        blocker = None if failover == "possible" else Blocker(cause, reason)
        unwritable = _text(fields.get("file")) == "unwritable"
        found.append(MasterHealth(name, consistency == "strict", blocker, in_sync, down, detached, unwritable))
    return found


def _bulks(texts: Iterable[str]) -> list[Value]:
    return [text.encode("utf-8", "surrogateescape") for text in texts]


def _array(value: Value) -> list[Value]:
    return value if isinstance(value, list) else []


def _text(value: Value) -> str:
    return value.decode("utf-8", "surrogateescape") if isinstance(value, bytes) else ""

"""The check that a server is set up for strict mode (sentinel.md). The leader runs it on each new connection."""

import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from quorate.common.time_units import MILLISECOND, MINUTE
from quorate.servers.sentinel.monitor.strict.orders import EPOCH_SETTING, REPLICATION_USER, Command
from quorate.servers.sentinel.protocol.info_parser import parse_number
from quorate.servers.sentinel.protocol.resp import ReplyError, Value

FORBIDDEN: dict[str, Command] = {
    "psync": ("PSYNC", "?", -1),
    "sync": ("SYNC",),
    "config|rewrite": ("CONFIG", "REWRITE"),
    "acl|save": ("ACL", "SAVE"),
}
"""By their ACL names, the commands that attach a replica outside the set, or that would save the password."""
REPLICATION_LINE = f"user {REPLICATION_USER} on +psync +sync +replconf +ping"
"""Valkey's dual-channel replication requests its snapshot with SYNC."""
SAFE_LOADING = ("disabled", "swapdb", "on-empty-db")
"""The values of repl-diskless-load with which a replica keeps its data until it has received a whole snapshot."""

SERVER_QUERIES: tuple[Command, ...] = (
    ("CONFIG", "GET", EPOCH_SETTING),
    ("CONFIG", "GET", "repl-diskless-load"),
    ("ACL", "USERS"),
    ("CONFIG", "GET", "client-output-buffer-limit"),
    ("CONFIG", "GET", "repl-timeout"),
)


class LinkLimits(NamedTuple):
    """The limits within which a master keeps the link of a stalled replica. The defaults are those of Redis."""

    buffer_bytes: int = 256 << 20
    timeout: int = 1 * MINUTE


class NotSetUpError(Exception):
    """A server is not set up for strict mode. The message says what to change."""


def check_server(replies: Sequence[Value]) -> tuple[str, list[str], LinkLimits]:
    """Check the replies to ``SERVER_QUERIES``. Return the epoch setting, the names of the users, and the limits."""
    _check_errors(replies)
    epoch, loading, users, buffers, timeout = map(_words, replies)
    if any(len(setting) != 2 for setting in (epoch, loading, buffers, timeout)):
        raise NotSetUpError("it must run Redis 7.0 or later, or Valkey")
    if loading[1] not in SAFE_LOADING:
        raise NotSetUpError(f"repl-diskless-load is {loading[1]}; expected one of {', '.join(SAFE_LOADING)}")
    if REPLICATION_USER not in users:
        raise NotSetUpError(f"its file lacks the line '{REPLICATION_LINE}'")
    hard_limit = re.search(r"(?:slave|replica) ([1-9][0-9]*)", buffers[1])
    buffer_bytes = parse_number(hard_limit[1]) if hard_limit else LinkLimits().buffer_bytes
    return epoch[1], users, LinkLimits(buffer_bytes, parse_number(timeout[1]) * 1000 * MILLISECOND)


def parse_priority(reply: Value) -> int:
    """Parse the reply to ``CONFIG GET replica-priority``. An error counts as 0, which prevents a promotion."""
    return parse_number("".join(_words(reply)[1:]))


def user_queries(users: Sequence[str], renamed: Mapping[str, str]) -> list[Command]:
    """Return the queries for each user's flags and rights. ``renamed`` has the ``rename-command`` settings."""
    commands = [(renamed.get(str(name).lower(), name), *arguments) for name, *arguments in FORBIDDEN.values()]
    return [
        query
        for user in users
        for query in (("ACL", "GETUSER", user), *[("ACL", "DRYRUN", user, *words) for words in commands])
    ]


def check_users(users: Sequence[str], replies: Sequence[Value], restarted: bool) -> None:
    """Check the replies to ``user_queries``.

    Args:
        users: The names of all users.
        replies: The replies.
        restarted: True if no leader has claimed this run of the server, so that its users are those of its file.
    """
    _check_errors(replies)
    count = 1 + len(FORBIDDEN)
    for number, user in enumerate(users):
        description, *verdicts = replies[number * count : (number + 1) * count]
        fields = description if isinstance(description, list) else []
        flags, passwords = [
            _words(fields[fields.index(name) + 1]) if name in fields[:-1] else [] for name in (b"flags", b"passwords")
        ]
        allowed = [name for name, verdict in zip(FORBIDDEN, verdicts, strict=True) if verdict == "OK"]
        if user == REPLICATION_USER:
            if "on" not in flags or "psync" not in allowed or "nopass" in flags or (restarted and passwords):
                raise NotSetUpError(f"expected '{REPLICATION_LINE}', without a password or nopass")
            allowed = [name for name in allowed if name not in ("psync", "sync")]
        if allowed and "on" in flags:
            raise NotSetUpError(f"the rules of its user {user!r} must end with -{' -'.join(allowed)}")


def _check_errors(replies: Sequence[Value]) -> None:
    for reply in replies:
        if isinstance(reply, ReplyError):
            raise NotSetUpError(f"it rejected a query of its settings and users ({reply})")


def _words(reply: Value) -> list[str]:
    words = reply if isinstance(reply, list) else []
    return [word.decode("utf-8", "surrogateescape") for word in words if isinstance(word, bytes)]

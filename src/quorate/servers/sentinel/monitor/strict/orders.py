"""The Redis commands of strict mode. An order is a list of commands, which ``session`` runs in one transaction.

No order rewrites a file: a restart must make the server forget the password.
"""

import re
from hashlib import sha256
from typing import NamedTuple

from quorate.servers.sentinel.config.model import STRICT_USER
from quorate.servers.sentinel.monitor.replicaof import FENCE_ADDRESS, KILL_CLIENTS

Command = tuple[str | int, ...]
Order = tuple[Command, ...]

REPLICATION_USER = "quorate-replica"
EPOCH_SETTING = "cluster-announce-hostname"
"""The setting that holds the epoch. It has no effect outside Redis Cluster."""

CLOSE_LINKS: Order = (("CLIENT", "KILL", "USER", REPLICATION_USER), ("CLIENT", "KILL", "TYPE", "slave"))
"""Closes the links of all replicas, including those that have logged in but not yet sent PSYNC."""
REFUSE_REPLICAS: Order = (("ACL", "SETUSER", REPLICATION_USER, "resetpass"), *CLOSE_LINKS)
WITHHOLD: Order = (("CONFIG", "SET", "masterauth", ""),)
"""Keeps a replica from opening another link. Its current one stays open."""
DETACH: Order = (*REFUSE_REPLICAS, *WITHHOLD, ("SLAVEOF", FENCE_ADDRESS.host, FENCE_ADDRESS.port))
"""Makes the server a replica of nothing. It keeps its data, its replication id and its offset."""
FREEZE: Order = (*WITHHOLD, ("CLIENT", "PAUSE", 1 << 40, "WRITE"))
"""Fences a replica that is loading, and so rejects SLAVEOF. It then applies no write that follows its snapshot."""
UNPAUSE: Order = (("CLIENT", "UNPAUSE"),)
RELEASE_CLIENTS: Order = (*KILL_CLIENTS, *UNPAUSE)
"""Makes the clients look up the master again after a change of role."""
PROMOTE: Order = (("SLAVEOF", "NO", "ONE"), *RELEASE_CLIENTS)


class Claim(NamedTuple):
    """The value of ``EPOCH_SETTING``. A run of a server that no leader has claimed has the defaults."""

    group: str = ""
    epoch: int = 0
    backlog: tuple[int, int] = (0, 0)
    """The operator's repl-backlog-size, and the size with which a leader has replaced it."""

    def command(self, runid: str) -> Command:
        configured, actual = self.backlog
        suffix = f".{configured}.{actual}" if configured != actual else ""
        return "CONFIG", "SET", EPOCH_SETTING, f"quorate-{self.group}-{self.epoch}-{runid}{suffix}"


def claim(value: Claim, runid: str) -> Order:
    """Set the epoch, and close the connections on which other leaders have read an older one."""
    return (
        value.command(runid),
        # Without a backlog, a master stops counting its writes and changes its replication id.
        ("CONFIG", "SET", "repl-backlog-ttl", 0),
        ("CLIENT", "KILL", "USER", STRICT_USER),
    )


def parse_claim(value: str, runid: str) -> Claim:
    """Parse the value of ``EPOCH_SETTING``.

    The claim of an earlier run comes from a file that CONFIG REWRITE has written, and is ignored.
    """
    found = re.fullmatch(r"quorate-([0-9a-f]+)-([0-9]{1,18})-([^.]+)(?:\.([0-9]{1,18})\.([0-9]{1,18}))?", value)
    if not found or found[3] != runid:
        return Claim()
    return Claim(found[1], int(found[2]), (int(found[4] or 0), int(found[5] or 0)))


def resize_backlog(value: Claim, runid: str) -> Command:
    """Return one atomic command. A Redis 7.0 that has reached maxmemory would reject a transaction."""
    return (*value.command(runid), "repl-backlog-size", value.backlog[1])


def admit(password: str) -> Order:
    """Let replicas log in with ``password`` only. Existing links stay open."""
    return (("ACL", "SETUSER", REPLICATION_USER, "resetpass", f"#{sha256(password.encode()).hexdigest()}"),)


def attach(password: str, host: str, port: int) -> Order:
    """Follow a master. An existing link to that address stays open."""
    return (
        ("CONFIG", "SET", "masteruser", REPLICATION_USER),
        ("CONFIG", "SET", "masterauth", password),
        ("SLAVEOF", host, port),
    )


def pause(milliseconds: int) -> Order:
    return (("CLIENT", "PAUSE", milliseconds, "WRITE"),)

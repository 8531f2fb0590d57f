"""The Redis commands of strict mode. An order is a list of commands, which ``session`` runs in one transaction.

No order rewrites a file: a restart must make the server forget the password.
"""

import re
from hashlib import sha256

from quorate.sentinel.config.model import STRICT_USER
from quorate.sentinel.monitor.replicaof import FENCE_ADDRESS, KILL_CLIENTS

Command = tuple[str | int, ...]
Order = tuple[Command, ...]

REPLICATION_USER = "quorate-replica"
EPOCH_SETTING = "cluster-announce-hostname"
"""The setting that holds the epoch. It has no effect outside Redis Cluster."""

CLOSE_LINKS: Order = (("CLIENT", "KILL", "USER", REPLICATION_USER), ("CLIENT", "KILL", "TYPE", "slave"))
"""Closes the links of all replicas, including those that have logged in but not yet sent PSYNC."""
REFUSE_REPLICAS: Order = (("ACL", "SETUSER", REPLICATION_USER, "resetpass"), *CLOSE_LINKS)
DETACH: Order = (
    *REFUSE_REPLICAS,
    ("CONFIG", "SET", "masterauth", ""),
    ("SLAVEOF", FENCE_ADDRESS.host, FENCE_ADDRESS.port),
)
"""Makes the server a replica of nothing. It keeps its data, its replication id and its offset."""
UNPAUSE: Order = (("CLIENT", "UNPAUSE"),)
RELEASE_CLIENTS: Order = (*KILL_CLIENTS, *UNPAUSE)
"""Makes the clients look up the master again after a change of role."""
PROMOTE: Order = (("SLAVEOF", "NO", "ONE"), *RELEASE_CLIENTS)


def claim(group: str, epoch: int, runid: str) -> Order:
    """Set the epoch, and close the connections on which other leaders have read an older one."""
    return (
        ("CONFIG", "SET", EPOCH_SETTING, f"quorate-{group}-{epoch}-{runid}"),
        # Without a backlog, a master stops counting its writes and changes its replication id.
        ("CONFIG", "SET", "repl-backlog-ttl", 0),
        ("CLIENT", "KILL", "USER", STRICT_USER),
    )


def parse_claim(value: str, runid: str) -> tuple[str, int]:
    """Return the group and the epoch in the value of ``EPOCH_SETTING``, or ``("", 0)`` if this run has none.

    The claim of an earlier run comes from a file that CONFIG REWRITE has written.
    """
    found = re.fullmatch(r"quorate-([0-9a-f]+)-([0-9]{1,18})-(.+)", value)
    return (found[1], int(found[2])) if found and found[3] == runid else ("", 0)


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

"""The state that a simulated Redis server keeps across a restart: its configuration file and its data."""

from collections.abc import Mapping
from itertools import islice
from typing import Final, NamedTuple

from lab.simulation.sentinel.acl import User

OPEN_USERS: Final = {"default": "on nopass ~* &* +@all"}
SENTINEL_PASSWORD: Final = "simulated"
_RULES: Final = "~* &* +@all -psync -sync -config|rewrite -acl|save"
STRICT_USERS: Final = {
    "default": f"on nopass {_RULES}",
    "quorate-sentinel": f"on >{SENTINEL_PASSWORD} {_RULES}",
    "quorate-replica": "on +psync +replconf +ping",
}
"""The users that docs/servers/sentinel.md prescribes for strict mode, if clients need no password."""


class Checkpoint(NamedTuple):
    """An earlier state of the data: the first ``size`` keys of ``data``. The writers never overwrite a key."""

    data: dict[bytes, bytes]
    size: int
    position: tuple[str, int] | None
    """The replication id and offset, if the server had a replication history."""


class RedisDisk:
    """The state that survives a restart. ``users`` has the ACL rules of each user in the configuration file."""

    def __init__(self, master: tuple[str, int] | None, users: Mapping[str, str] = OPEN_USERS) -> None:
        self.master = master
        self.users = {name.encode(): User(rules) for name, rules in users.items()}
        self.settings = {
            b"masteruser": b"",
            b"masterauth": b"",
            b"cluster-announce-hostname": b"",
            b"repl-backlog-ttl": b"3600",
            b"repl-diskless-load": b"disabled",
        }
        self.data: dict[bytes, bytes] = {}
        self.position: tuple[str, int] | None = None
        """The replication id and offset that the next start restores. Only a snapshot (RDB file) has them."""
        self.slow = False
        """While this is True, the load of a master's snapshot does not end."""
        self._checkpoints: list[Checkpoint] = []

    def checkpoint(self, position: tuple[str, int] | None) -> None:
        self._checkpoints.append(Checkpoint(self.data, len(self.data), position))

    def roll_back(self, age: int, snapshot: bool = False) -> None:
        """Return the data of a stopped server to an older state.

        Args:
            age: The number of checkpoints to go back, at least 1. A server takes one per second. If it has taken
                fewer, it restarts empty.
            snapshot: True to restart from a snapshot, and False from an append-only file that has lost its tail.
        """
        data, size, position = self._checkpoints[-age] if age <= len(self._checkpoints) else ({}, 0, None)
        del self._checkpoints[-age:]
        self.data, self.position = dict(islice(data.items(), size)), position if snapshot else None

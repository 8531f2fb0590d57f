"""The state that the supervisor keeps for each child process."""

import socket
import subprocess
from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import NamedTuple

from quorate.cluster.services import StatusProbe
from quorate.runtime.process.sd_notify import ELECTING

FIRST_BACKOFF = 0.1
STARTING, SILENT, DOWN = "starting", "not answering", "down"
NOT_SERVING = frozenset((STARTING, ELECTING, SILENT, DOWN))


class RoleProbe(NamedTuple):
    """How to ask a child for its role if its program is not ours and does not report."""

    host: str
    port: int
    probe: StatusProbe
    role: Callable[[bytes], str]
    """By the answer; empty if it does not serve."""
    pause: float = 0.0
    """Seconds before it is started again."""


class Child:
    """A process that the supervisor runs, and what it knows of it."""

    __slots__ = (
        "address",
        "after",
        "backoff",
        "command",
        "deaths",
        "heard_at",
        "line",
        "log",
        "name",
        "no_clock_advance_reason",
        "off",
        "page",
        "ports",
        "probe_at",
        "process",
        "reported_role",
        "restart_at",
        "role",
        "role_probe",
        "served",
    )  # fmt: skip

    def __init__(
        self,
        name: str,
        address: str,
        page: str,
        command: list[str],
        log: str,
        role_probe: RoleProbe | None = None,
        after: "Child | None" = None,
        ports: Mapping[str, int] = MappingProxyType({}),
        no_clock_advance_reason: str = "",
    ) -> None:
        """``address`` and ``page``: where clients and people find it, for the table that is shown. ``after``: it is started once that one answers. ``ports``: all of them,
        by name. ``no_clock_advance_reason``: why tests cannot let time pass for it."""
        self.name = name
        self.address = address
        self.page = page
        self.command = command
        self.log = log
        self.role_probe = role_probe
        self.probe_at = 0.0
        self.after = after
        self.ports = ports
        self.no_clock_advance_reason = no_clock_advance_reason
        self.off = False
        """It was ended on purpose, and stays so."""
        self.line: socket.socket | None = None
        """On which its process hears of faults (``runtime.net.faults``)."""
        self.process: subprocess.Popen[bytes] | None = None
        self.role = DOWN
        self.reported_role = STARTING
        """The role that it told last."""
        self.served = False
        """This process has."""
        self.heard_at = 0.0
        self.restart_at = 0.0
        self.backoff = FIRST_BACKOFF
        self.deaths = 0

    @property
    def held(self) -> bool:
        """Whether it is not to be started now: it waits for another one, or was ended on purpose."""
        return self.off or (self.after is not None and not self.after.heard_at)

    @property
    def ours(self) -> bool:
        return self.role_probe is None

    @property
    def serves(self) -> bool:
        return self.role not in NOT_SERVING

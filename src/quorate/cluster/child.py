"""The state that the supervisor keeps for each child process."""

import socket
from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import NamedTuple

from quorate.cluster.launcher import Process, launch
from quorate.cluster.services import StatusProbe
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.runtime.process.sd_notify import ELECTING

FIRST_BACKOFF = 100 * MILLISECOND
STARTING, SILENT, DOWN = "starting", "not answering", "down"
NOT_SERVING = frozenset((STARTING, ELECTING, SILENT, DOWN))


class RoleProbe(NamedTuple):
    """The way to poll the role of an external program, which does not report it itself."""

    host: str
    port: int
    probe: StatusProbe
    role: Callable[[bytes], str]
    """Extracts the role from the response. An empty role means that the child is not serving."""
    pause: float = 0.0
    """The delay in seconds before the child is restarted."""


class Child:
    """A supervised process and its state."""

    def __init__(
        self,
        name: str,
        address: str,
        page: str,
        command: list[str],
        log: str,
        role_probe: RoleProbe | None = None,
        ports: Mapping[str, int] = MappingProxyType({}),
        no_clock_advance_reason: str = "",
    ) -> None:
        """Describe a child that has not been started yet.

        Args:
            name: The name of the child in the status table and in control commands.
            address: The client address that the status table shows.
            page: The status page that the status table shows.
            command: The program and its arguments.
            log: The path of its log file.
            role_probe: The way to poll its role, for a program that does not report the role itself.
            ports: All of its ports, by name.
            no_clock_advance_reason: The reason why tests cannot advance its clock, if any.
        """
        self.name = name
        self.address = address
        self.page = page
        self.command = command
        self.launch = launch
        """Starts ``command``."""
        self.proxy: list[str] = []
        """For an external program: the command of a process that holds its port and applies the fault rules."""
        self.log = log
        self.role_probe = role_probe
        self.probe_at = 0.0
        self.after: list[Child] = []
        """The children that must have responded before this one is started."""
        self.prepare: Callable[[], str] = lambda: ""
        """Called before each start. It returns the reason why the start must wait, or an empty string."""
        self.waits_because = ""
        self.ports = ports
        self.no_clock_advance_reason = no_clock_advance_reason
        self.off = False
        """True if the child was stopped deliberately and must not be restarted."""
        self.fault_channel: socket.socket | None = None
        """The socket on which its process receives injected faults (``runtime.net.faults``)."""
        self.process: Process | None = None
        self.role = DOWN
        self.reported_role = STARTING
        """The role that it last reported."""
        self.served = False
        """True once the current process has been serving."""
        self.heard_at = 0.0
        self.restart_at = 0.0
        self.backoff = FIRST_BACKOFF / SECOND
        self.deaths = 0

    @property
    def held(self) -> bool:
        """True if the child must not be started now: it waits for another child, or was stopped deliberately."""
        return self.off or not all(other.heard_at for other in self.after)

    @property
    def ours(self) -> bool:
        return self.role_probe is None

    @property
    def serves(self) -> bool:
        return self.role not in NOT_SERVING

"""The state that the supervisor keeps for each child process."""

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from quorate.cluster.launcher import Process, launch
from quorate.cluster.member import MemberSpec
from quorate.cluster.security import secured_probes
from quorate.cluster.services import SERVICES, StatusProbe
from quorate.cluster.services.database import DATABASES
from quorate.common.address import split_host_port
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.runtime.process.sd_notify import ELECTING

FIRST_BACKOFF = 100 * MILLISECOND
STARTING, SILENT, DOWN = "starting", "not answering", "down"
NOT_SERVING = frozenset((STARTING, ELECTING, SILENT, DOWN))


class RoleProbe(NamedTuple):
    """Describes how to poll an external program, such as Redis, which does not report its role to the supervisor."""

    host: str
    port: int
    probe: StatusProbe
    role: Callable[[bytes], str]
    """Extracts the role from the response. An empty role means that the child is not serving."""
    pause: float = 0.0
    """The delay in seconds before the child is restarted."""


def _role_probe(member: MemberSpec) -> RoleProbe:
    service = secured_probes(SERVICES[member.service], member.credentials)

    def role(response: bytes) -> str:
        if member.container and (b"-NOAUTH" in response or b"-NOPERM" in response):
            return "running"  # A compose file may define no Redis user that is allowed to query the role.
        status = service.status([response])
        return status[0] if status else ""

    return RoleProbe(*split_host_port(member.polled_at), service.probes[0], role, service.pause)


class Child:
    """A member's process and its state."""

    def __init__(self, member: MemberSpec) -> None:
        self.member = member
        self.name = member.name
        self.launch = launch
        """Starts the member's command."""
        if member.service in DATABASES and not member.upstream:
            from quorate.cluster.databases import wrapper

            self.launch = partial(wrapper.launch, member.service)
        self.role_probe = _role_probe(member) if member.polled_at else None
        self.probe_at = 0.0
        self.after: list[Child] = []
        """The children that must have responded before this one is started (``MemberSpec.after``)."""
        self.waits_because = ""
        self.paused_process: Process | None = None
        """The process that was paused last and has not been resumed."""
        self.off = False
        """True if the child was stopped deliberately and must not be restarted."""
        self.process: Process | None = None
        self.role = DOWN
        self.reported_role = STARTING
        """The role that the child last reported."""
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
    def paused(self) -> bool:
        return self.process is not None and self.process is self.paused_process

    @property
    def ours(self) -> bool:
        return self.role_probe is None

    @property
    def serves(self) -> bool:
        return self.role not in NOT_SERVING

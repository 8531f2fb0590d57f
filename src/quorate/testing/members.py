"""The services and members of a test cluster: their addresses, roles and faults."""

import time
from collections.abc import Iterator, Sequence
from typing import Any, ClassVar, Final

from quorate.cluster.control_client import ClusterError, ControlClient
from quorate.testing.blocking_client import BlockingClient

_TIMEOUT_S: Final = 20.0
_PAUSE: Final = 0.002


class Member:
    """One server process. Two objects for the same member compare equal."""

    def __init__(self, control: ControlClient, name: str) -> None:
        self._control = control
        self.name = name
        """The member's name, as ``service/number``."""

    def __repr__(self) -> str:
        return f"<{self.name}>"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Member) and other.name == self.name and other._control is self._control

    def __hash__(self) -> int:
        return hash(self.name)

    def _status(self) -> dict[str, Any]:
        found: dict[str, Any] = next(row for row in self._control.request("members") if row["name"] == self.name)
        return found

    @property
    def address(self) -> str:
        """The client address, as ``host:port``."""
        return str(self._status()["address"])

    @property
    def ports(self) -> dict[str, int]:
        """All of the member's ports, by name."""
        return dict(self._status()["ports"])

    @property
    def role(self) -> str:
        """The current role, as ``quorate up`` shows it."""
        return str(self._status()["role"])

    @property
    def pid(self) -> int:
        """The process ID, or 0 while the member is not running."""
        return int(self._status()["pid"])

    @property
    def log(self) -> str:
        """The path of the log file."""
        return str(self._status()["log"])

    def kill(self) -> None:
        """Kill the member with SIGKILL. It stays down until ``start``."""
        self._control.request("kill", member=self.name)

    def stop(self) -> None:
        """Stop the member gracefully with SIGTERM. It stays down until ``start``."""
        self._control.request("stop", member=self.name)

    def start(self) -> None:
        """Start the member again, and return once it is serving."""
        self._control.request("start", member=self.name)
        self._control.request("serve", members=[self.name])

    def pause(self) -> None:
        """Freeze the process with SIGSTOP."""
        self._control.request("pause", member=self.name)

    def resume(self) -> None:
        """Undo ``pause``, and return once the member is serving.

        After a long pause, it may then find that the others have dropped it, and rejoin them.
        """
        self._control.request("resume", member=self.name)
        self._control.request("serve", members=[self.name])

    def cut(self, *others: "Member", clients: bool = False) -> None:
        """Partition the member from other members. Connections stay open, and their data arrives after ``heal``.

        Args:
            others: The members to cut it off from. The default is all other members of all services.
            clients: Whether to cut it off from its clients too.
        """
        self._control.request("cut", member=self.name, others=[other.name for other in others], clients=clients)

    def delay(self, ms: int) -> None:
        """Delay the member's network traffic by ``ms`` milliseconds.

        The delay applies to everything that the member receives, and everything that it sends to clients.
        """
        self._control.request("delay", member=self.name, ms=ms)


class Service:
    """All members of one service."""

    name: ClassVar[str]
    """The service's name in the service table."""
    needs: ClassVar[tuple[str, ...]] = ()
    """The other services that must run with it."""
    leader_role: ClassVar[str] = "leader"
    """The role that ``quorate status`` shows for the leader."""

    def __init__(self, control: ControlClient, client: BlockingClient, name: str) -> None:
        self._control = control
        self._client = client
        prefix = f"{name}/"
        rows = [row for row in control.request("members") if row["name"].startswith(prefix)]
        self.members: Sequence[Member] = [Member(control, row["name"]) for row in rows]
        self.hosts = ",".join(row["address"] for row in rows)
        """The client addresses, as ``host:port,host:port,…``."""

    def __getitem__(self, number: int) -> Member:
        """Return a member by its number, which starts at 1 as in ``service/number``. Raises IndexError."""
        if not 1 <= number <= len(self.members):
            raise IndexError(f"there is no member {number}, expected 1 to {len(self.members)}")
        return self.members[number - 1]

    def __iter__(self) -> Iterator[Member]:
        return iter(self.members)

    def _leading(self) -> list[Member]:
        rows = {row["name"]: row for row in self._control.request("members")}
        return [
            member
            for member in self.members
            if rows[member.name]["role"] == self.leader_role and 2 * rows[member.name]["lost"] < len(self.members)
        ]

    @property
    def leader(self) -> Member:
        """The current leader. A member that is cut off from the majority does not count.

        This waits for an election, and raises ClusterError if there is no leader after 20 seconds.
        """
        until = time.monotonic() + _TIMEOUT_S
        while time.monotonic() < until:
            leading = self._leading()
            if len(leading) == 1:
                return leading[0]
            time.sleep(_PAUSE)
        raise ClusterError(f"none of {self.hosts} became the leader within {_TIMEOUT_S:g} s")

    @property
    def followers(self) -> Sequence[Member]:
        """All members other than ``leader``."""
        leader = self.leader
        return [member for member in self.members if member != leader]

    def cut(self, member: Member, *, clients: bool = False) -> None:
        """Partition a member from the other members of this service, and with ``clients`` from its clients too."""
        others = [other for other in self.members if other != member]
        member.cut(*others, clients=clients)

    def delay(self, ms: int) -> None:
        """Add a network delay of ``ms`` milliseconds to all members."""
        for member in self.members:
            member.delay(ms)

    def heal(self) -> None:
        """Undo the cuts and delays of all services. Return once this service's running members are serving."""
        self._control.request("heal")
        running = [member.name for member in self.members if member.pid]
        self._control.request("serve", members=running)

    def advance(self, seconds: float) -> None:
        """Advance the service's clock, and return once everything that is due has expired.

        The clocks stay ahead afterwards. Timeouts between members are not affected.

        Raises:
            ClusterError: The service's clock cannot be advanced.
        """
        self._control.request("advance", service=self.name, seconds=seconds)

    def reset(self) -> None:
        """Delete everything that clients have stored."""
        raise NotImplementedError

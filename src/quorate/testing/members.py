"""A service of a cluster and its members: where they are, who leads, and what can be done to them."""

import time
from collections.abc import Iterator, Sequence
from typing import Any, ClassVar, Final

from quorate.cluster.control_client import ClusterError, ControlClient
from quorate.testing.blocking_client import BlockingClient

_TIMEOUT_S: Final = 20.0
_PAUSE: Final = 0.002


class Member:
    """One process. Two objects for the same member are equal."""

    def __init__(self, control: ControlClient, name: str) -> None:
        self._control = control
        self.name = name
        """``service/number``."""

    def __repr__(self) -> str:
        return f"<{self.name}>"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Member) and other.name == self.name and other._control is self._control

    def __hash__(self) -> int:
        return hash(self.name)

    def _about(self) -> dict[str, Any]:
        found: dict[str, Any] = next(row for row in self._control.request("members") if row["name"] == self.name)
        return found

    @property
    def address(self) -> str:
        """``host:port`` for clients."""
        return str(self._about()["address"])

    @property
    def ports(self) -> dict[str, int]:
        """All its ports, by name."""
        return dict(self._about()["ports"])

    @property
    def role(self) -> str:
        return str(self._about()["role"])

    @property
    def pid(self) -> int:
        """0 while it does not run."""
        return int(self._about()["pid"])

    @property
    def log(self) -> str:
        """The path of its log."""
        return str(self._about()["log"])

    def kill(self) -> None:
        """SIGKILL. It stays dead until ``start``."""
        self._control.request("kill", member=self.name)

    def stop(self) -> None:
        """SIGTERM: it ends cleanly, and stays so until ``start``."""
        self._control.request("stop", member=self.name)

    def start(self) -> None:
        """Start it again; returns when it serves."""
        self._control.request("start", member=self.name)
        self._control.request("serve", members=[self.name])

    def pause(self) -> None:
        """SIGSTOP: it is there, and does nothing."""
        self._control.request("pause", member=self.name)

    def resume(self) -> None:
        """After ``pause``; returns when it serves. After a long pause it may then find that the others have dropped it, and join them again."""
        self._control.request("resume", member=self.name)
        self._control.request("serve", members=[self.name])

    def cut(self, *others: "Member", clients: bool = False) -> None:
        """Cut its network to ``others``, or to all other members of all services. ``clients``: to its clients as well.

        Connections stay, and what is said arrives after ``heal``.
        """
        self._control.request("cut", member=self.name, others=[other.name for other in others], clients=clients)

    def delay(self, ms: int) -> None:
        """Everything that it hears, and what it says to clients, takes so long from now on."""
        self._control.request("delay", member=self.name, ms=ms)


class Service:
    """All members of one service."""

    name: ClassVar[str]
    """The row of the service table whose members these are."""
    needs: ClassVar[tuple[str, ...]] = ()
    """Other rows that must run with it."""
    leader_role: ClassVar[str] = "leader"
    """What ``quorate status`` calls the member that leads."""

    def __init__(self, control: ControlClient, client: BlockingClient, name: str) -> None:
        self._control = control
        self._client = client
        prefix = f"{name}/"
        rows = [row for row in control.request("members") if row["name"].startswith(prefix)]
        self.members: Sequence[Member] = [Member(control, row["name"]) for row in rows]
        self.hosts = ",".join(row["address"] for row in rows)
        """``host:port,host:port,…`` as clients take it."""

    def __getitem__(self, number: int) -> Member:
        """From 1, as in ``service/number``. Raises IndexError."""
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
        """Who leads now, waited for if nobody does. A member that is cut off from most others leads nobody. Raises ClusterError."""
        until = time.monotonic() + _TIMEOUT_S
        while time.monotonic() < until:
            leading = self._leading()
            if len(leading) == 1:
                return leading[0]
            time.sleep(_PAUSE)
        raise ClusterError(f"none of {self.hosts} leads within {_TIMEOUT_S:g} s")

    @property
    def followers(self) -> Sequence[Member]:
        leader = self.leader
        return [member for member in self.members if member != leader]

    def cut(self, member: Member, *, clients: bool = False) -> None:
        """Cut a member off from the other members of this service."""
        others = [other for other in self.members if other != member]
        member.cut(*others, clients=clients)

    def delay(self, ms: int) -> None:
        """Slow down the network of all members."""
        for member in self.members:
            member.delay(ms)

    def heal(self) -> None:
        """End every cut and delay, of all services; returns when this one's running members serve."""
        self._control.request("heal")
        running = [member.name for member in self.members if member.pid]
        self._control.request("serve", members=running)

    def advance(self, seconds: float) -> None:
        """Let time pass for what the service keeps for a while; returns when what is over has ended. Raises ClusterError where there is nothing of the kind.

        The members' clocks stay ahead. Their timeouts among each other do not notice.
        """
        self._control.request("advance", service=self.name, seconds=seconds)

    def reset(self) -> None:
        """Remove everything that clients have stored."""
        raise NotImplementedError

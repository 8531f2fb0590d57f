"""The services and members of a test cluster: their addresses, roles and faults."""

import os
import ssl
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import ClassVar, Final, Protocol, TypeVar

from quorate.cluster import messages
from quorate.cluster.control_client import ClusterError, ControlClient
from quorate.cluster.security import tls_context
from quorate.cluster.services.table import ADMIN, KEY_STORE
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import UsageError
from quorate.faults.request_log import LoggedRequest
from quorate.runtime import real_clock
from quorate.runtime.process.sd_notify import PROXY
from quorate.testing.blocking_client import TIMEOUT, BlockingClient
from quorate.testing.faults import RequestFaults
from quorate.testing.specs import Spec

Part = TypeVar("Part", bound="Service")

_PAUSE: Final = 2 * MILLISECOND
_PAUSE_MAX: Final = 50 * MILLISECOND


def wait_for[Value](poll: Callable[[], Value | None], failure: str) -> Value:
    """Return the first true result of ``poll``. Raises ClusterError with ``failure`` after a minute."""
    until, pause = real_clock.monotonic() + TIMEOUT / SECOND, _PAUSE / SECOND
    while not (found := poll()):
        if real_clock.monotonic() > until:
            raise ClusterError(f"{failure} within {TIMEOUT / SECOND:g} s")
        time.sleep(pause)
        pause = min(2 * pause, _PAUSE_MAX / SECOND)
    return found


class SharedState(Protocol):
    """The state that the services of one cluster share. See ``service_set.ServiceSet``."""

    control: ControlClient
    client: BlockingClient
    specs: Mapping[str, Spec]
    credentials: Mapping[str, Mapping[str, str]]
    master_name: str

    def get(self, kind: type[Part]) -> Part: ...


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

    def _status(self) -> messages.MemberStatus:
        return next(row for row in self._control.members() if row.name == self.name)

    @property
    def address(self) -> str:
        """The client address, as ``host:port``."""
        return self._status().address

    @property
    def ports(self) -> dict[str, int]:
        """All of the member's ports, by name."""
        return dict(self._status().ports)

    @property
    def role(self) -> str:
        """The current role, as ``quorate up`` shows it."""
        return self._status().role

    @property
    def pid(self) -> int:
        """The process ID, or 0 while the member is not running."""
        return self._status().pid

    @property
    def log(self) -> str:
        """The path of the log file."""
        return self._status().log

    def kill(self) -> None:
        """Kill the member with SIGKILL. It stays down until ``start``."""
        self._control.send(messages.Kill(self.name))

    def stop(self) -> None:
        """Stop the member gracefully with SIGTERM. It stays down until ``start``."""
        self._control.send(messages.Stop(self.name))

    def start(self) -> None:
        """Start the member again, and wait until it is serving.

        If it cannot reach a quorum, wait only until it runs.
        """
        self._control.send(messages.Start(self.name))
        self._control.send(messages.Serve([self.name]))

    def pause(self) -> None:
        """Freeze the process with SIGSTOP."""
        self._control.send(messages.Pause(self.name))

    def resume(self) -> None:
        """Undo ``pause``, and return once the member is serving, unless it cannot reach a quorum.

        After a long pause, the other members may have dropped this member. It may notice that and rejoin them only
        after this call has returned.
        """
        self._control.send(messages.Resume(self.name))
        self._control.send(messages.Serve([self.name]))

    def cut(self, *others: Member, clients: bool = False) -> None:
        """Partition the member from other members. Connections stay open, and their data arrives after ``heal``.

        Args:
            others: The members to cut it off from. The default is all other members of all services.
            clients: Whether to cut it off from its clients too.
        """
        self._control.send(messages.Cut(self.name, others=[other.name for other in others], clients=clients))

    def delay(self, ms: int) -> None:
        """Delay the member's network traffic by ``ms`` milliseconds.

        The delay applies to everything that the member receives, and everything that it sends to clients.
        """
        self._control.send(messages.Delay(self.name, ms=ms))


class Service:
    """All members of one service."""

    name: ClassVar[str]
    """The service's name in the service table."""
    needs: ClassVar[tuple[str, ...]] = ()
    """The other services that must run with it."""
    leader_roles: ClassVar[tuple[str, ...]] = ("leader", "standalone")
    """The roles that ``quorate status`` shows for the leader."""
    _faults_service: ClassVar[str] = ""
    """The service to which ``faults`` and ``requests`` apply, or "" for this service."""

    def __init__(self, service_set: SharedState) -> None:
        self._service_set = service_set
        self._control = control = service_set.control
        self._client = service_set.client
        self._spec = service_set.specs.get(self.name)
        self._credentials = service_set.credentials.get(self.name, {})
        rows = control.members(self.name)
        self.members: Sequence[Member] = [Member(control, row.name) for row in rows]
        self._by_number = {row.number: Member(control, row.name) for row in rows}
        self.addresses: Sequence[str] = [row.address for row in rows if row.address]
        """Each member's client address, as ``host:port``."""
        self.ca_file = self._credentials.get("ca")
        """With TLS, the path of the CA's certificate. Otherwise None."""
        self.certificate_file = self._credentials.get("certificate")
        """With mutual TLS, the path of a client certificate for ``CN=admin``. Otherwise None."""
        self.key_file = self._credentials.get("key")
        """With mutual TLS, the path of that certificate's key. Otherwise None."""

    def ssl_context(self) -> ssl.SSLContext | None:
        """Return a new context for clients, or None if the service does not use TLS."""
        return tls_context(self._credentials)

    @property
    def _key_store(self) -> str | None:
        return self.key_file and os.path.join(os.path.dirname(self.key_file), KEY_STORE)

    def _password(self, user: str) -> str:
        """Return a user's password, which is "" for ``admin`` if clients do not log in. Raises UsageError."""
        users = {**(self._spec.security.users if self._spec else {}), ADMIN: self._credentials.get("password", "")}
        if user not in users:
            raise UsageError(f"{self.name} has no user {user!r}, expected one of {', '.join(users)}")
        return users[user]

    def _login_name(self, user: str) -> str:
        """Return a user's login name. For upstream servers, ``admin`` is replaced by the configured user."""
        return self._credentials.get("user", user) if user == ADMIN else user

    def _env(self, prefix: str, **values: str | None) -> dict[str, str]:
        values |= {"CA_FILE": self.ca_file, "CERT_FILE": self.certificate_file, "KEY_FILE": self.key_file}
        return {f"{prefix}_{name}": value for name, value in values.items() if value}

    def __getitem__(self, number: int) -> Member:
        """Return a member by its number, as in ``service/number``. Raises IndexError."""
        if number not in self._by_number:
            raise IndexError(f"there is no member {number}, expected one of {', '.join(map(str, self._by_number))}")
        return self._by_number[number]

    def __iter__(self) -> Iterator[Member]:
        return iter(self.members)

    def _leading(self) -> list[Member]:
        rows = {row.name: row for row in self._control.members()}
        return [
            member
            for member in self.members
            if rows[member.name].role in (*self.leader_roles, PROXY) and 2 * rows[member.name].lost < len(self.members)
        ]

    @property
    def leader(self) -> Member:
        """The current leader. A member that is cut off from the majority does not count.

        This waits for an election, and raises ClusterError if there is no leader after a minute.
        """

        def only() -> Member | None:
            leading = self._leading()
            return leading[0] if len(leading) == 1 else None

        return wait_for(only, f"none of {', '.join(self.addresses)} became the leader")

    @property
    def followers(self) -> Sequence[Member]:
        """All members other than ``leader``."""
        leader = self.leader
        return [member for member in self.members if member != leader]

    def cut(self, member: Member, *, clients: bool = False) -> None:
        """Partition a member from the other members of this service, and from its clients if ``clients`` is true.

        Raises:
            UsageError: The service has no other member and ``clients`` is false, so there is nothing to cut.
        """
        others = [other for other in self.members if other != member]
        if not others and not clients:
            raise UsageError(f"{member.name} is the only member of its service; pass clients=True, or start more")
        # If there are no others, cut the member off from itself, which has no effect. An empty list would mean the
        # members of all services.
        member.cut(*(others or [member]), clients=clients)

    def delay(self, ms: int) -> None:
        """Add a network delay of ``ms`` milliseconds to all members."""
        for member in self.members:
            member.delay(ms)

    def heal(self) -> None:
        """End the cuts, delays and rules of all services.

        Return once this service's running members are serving, unless they are too few for a quorum.
        """
        self._control.send(messages.Heal())
        running = [member.name for member in self.members if member.pid]
        if running:  # An empty list would mean all members of the cluster.
            self._control.send(messages.Serve(running))

    def advance(self, seconds: float) -> None:
        """Advance the service's clock, and return once everything that is due has expired.

        The clocks stay ahead afterwards. Timeouts between members are not affected.

        Sentinel, Redis and the SQL databases do not support this method. In the other services, these things expire:

        * ZooKeeper: TTL nodes (with ``extendedTypesEnabled``), empty containers, and the sessions of disconnected
          clients.
        * The store and the registry: leases, sessions and TTL checks. The effect is as if the clients had been paused
          for that time, and had renewed nothing.
        * Kafka: log segments whose records are all older than ``retention.ms``. A broker deletes them only if it can
          reach a quorum of the controllers. Consumer groups keep their members.

        Raises:
            ClusterError: The service's clock cannot be advanced.
        """
        self._control.send(messages.Advance(self.name, seconds=seconds))

    @property
    def faults(self) -> RequestFaults:
        """The object that injects faults into individual requests to this service."""
        return RequestFaults(self._control, self._faults_service or self.name)

    def requests(self) -> list[LoggedRequest]:
        """Return the application's latest requests since the last ``reset``, oldest first, without their values."""
        return self._control.requests(self._faults_service or self.name)

    def env(self) -> dict[str, str]:
        """Return the environment variables with which another process can connect."""
        raise NotImplementedError

    def reset(self) -> None:
        """Delete everything that clients have stored, and the log of their requests."""
        self._control.send(messages.ClearRequests(self.name))

    # ---- Hooks for ``Cluster``

    def _prepare(self) -> None:
        """Finish the start, once all members are serving."""

    def _prepare_containers(self) -> None:
        """Finish the start. This is called instead of ``_prepare`` if the members come from a compose file.

        Such members may form several clusters.
        """


class HostsService(Service):
    """A service whose clients take one connection string."""

    @property
    def hosts(self) -> str:
        """The client addresses, as ``host:port,host:port,…``."""
        return ",".join(self.addresses)

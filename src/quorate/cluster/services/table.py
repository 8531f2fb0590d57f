"""The types of the service table."""

import os
import re
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, NamedTuple

from quorate.builds import BUILDS
from quorate.common.health import Health
from quorate.common.properties import escape

if TYPE_CHECKING:
    import ssl

HOST = "127.0.0.1"
"""The address on which the members of ``quorate up`` listen for each other, and by default for clients."""
ANY_HOST = "0.0.0.0"
HEADER = "# Written by `quorate up` at every start; changes made here are lost."
_EMPTY = '""'
_NO_ROLE = "it has no leader, or is catching up. Start the other members, and check the network between them"
Address = tuple[str, int]
ADMIN = "admin"
"""The user that every service with authentication has."""
AUTHORITY, CERTIFICATE, PRIVATE_KEY, KEY_STORE = "ca.pem", "certificate.pem", "key.pem", "keystore.pem"
"""The files in the directory of a member that uses TLS. The key store has the key and the certificate, for Java."""


class Security(NamedTuple):
    """The authentication and encryption that a service requires of its clients."""

    users: Mapping[str, str] = {}
    """The passwords by user, including ``ADMIN``. If it is empty, clients do not log in."""
    tls: bool = False
    mutual: bool = False
    """Whether clients need a certificate."""

    @property
    def password(self) -> str:
        """The password of ``ADMIN``, or ""."""
        return self.users.get(ADMIN, "")


class ClusterOptions(NamedTuple):
    """The options of ``quorate up`` that shape the members' configuration."""

    settings: Mapping[str, Mapping[str, str]] = {}
    """The user's settings by service and key. They replace the generated ones."""
    bind: str = HOST
    """The IPv4 address on which the client ports listen."""
    host: str = HOST
    """The name or address that is advertised to clients."""
    host_ip: str = HOST
    """The IPv4 address of ``host``."""
    security: Mapping[str, Security] = {}
    """The requirements for clients, by service."""
    certificates: Mapping[str, str] = {}
    """The content of the files for TLS, by name."""
    temporary: bool = False
    """True if the data directory is deleted at exit."""
    faults: bool = False
    """True if faults may be injected."""
    safeguards: bool = True
    """False to turn off Quorate's safeguards for a test. These are protections for clients that the originals lack."""
    mariadb: bool = False
    """True if the service mysql is MariaDB."""

    @property
    def local_host(self) -> str:
        """The address at which a process on this machine reaches the client ports."""
        return HOST if self.bind == ANY_HOST else self.bind


class MemberLayout(NamedTuple):
    """The inputs from which one member's configuration files are generated."""

    number: int
    """The member's number, starting at 1."""
    folder: str
    """The absolute path of the member's directory."""
    members: Sequence[Mapping[str, int]]
    """For each member of the service, including this one: its ports by name."""
    platform: Mapping[str, Sequence[Mapping[str, int]]] = {}
    """The ports of the members of every service, by service."""
    moved: Mapping[int, int] = {}
    """The ports that have changed since the last start, mapping old to new."""
    key: str = ""
    """The absolute path of the cluster key file."""
    started: Sequence[str] = ()
    """The names of the running services."""
    options: ClusterOptions = ClusterOptions()

    @property
    def ports(self) -> Mapping[str, int]:
        return self.members[self.number - 1]

    def security(self, service: str) -> Security:
        return self.options.security.get(service, Security())

    def path(self, file: str) -> str:
        """Return the absolute path of a file in the member's directory."""
        return os.path.join(self.folder, file)

    def tls_files(self, service: str) -> Mapping[str, str]:
        """Return the content of the member's files for TLS, by name."""
        return self.options.certificates if self.security(service).tls else {}

    def credentials(self, service: str, **login: str) -> dict[str, str]:
        """Return ``Service.credentials``: ``login`` if clients must log in, and the paths of their files for TLS."""
        security = self.security(service)
        found = login if security.users else {}
        if security.tls:
            found["ca"] = self.path(AUTHORITY)
        if security.mutual:
            found |= {"certificate": self.path(CERTIFICATE), "key": self.path(PRIVATE_KEY)}
        return found


class StatusProbe(NamedTuple):
    """A request that queries a member's status. It may be sent to any of the member's ports."""

    request: bytes
    is_complete: Callable[[bytes], bool]
    """Returns whether the bytes are a complete response. The end of the connection always completes it."""
    default_port: int
    """The default port of servers that understand the request."""
    tls: ssl.SSLContext | None = None
    """The context for a port that requires TLS. Only ``status_tls.TlsProber`` can send such a probe."""


class ProbeLogin(NamedTuple):
    """The way in which a status probe logs in, without waiting for the response."""

    request: Callable[[Mapping[str, str]], bytes]
    """Takes the credentials, and returns the bytes to send before the probe's request."""
    skip: Callable[[bytes], bytes]
    """Removes the responses to ``request`` from the received bytes."""
    anonymous_status: Callable[[Sequence[bytes]], tuple[str, ...] | None] | None = None
    """Used instead of ``Service.status`` if the SASL mechanism is not PLAIN.

    Other mechanisms need several round trips, so a probe cannot log in with them.
    """


class Progress(NamedTuple):
    """The replication state that one member reports."""

    epochs: Sequence[int] = ()
    positions: Mapping[str, int] = {}
    """The member's position in each of its logs."""
    ends: Mapping[str, int] = {}
    """The end of each log, if the member knows it."""
    era: int = 0
    """The period within which ``positions`` can be compared, such as ZooKeeper's epoch."""
    master: str = ""
    """For a Redis server: its master's address, or its own."""
    masters: Mapping[str, int] = {}
    """For a sentinel: the epoch of each master, by address."""


class LagMeasure(NamedTuple):
    """The method by which the console determines a member's epoch and lag."""

    unit: str
    """The unit of the lag."""
    read: Callable[[Address, Sequence[bytes]], Progress]
    """Takes the member's address and the responses to the service's probes, followed by those to ``probes``."""
    probes: tuple[StatusProbe, ...] = ()


class Service(NamedTuple):
    """One entry of the service table."""

    name: str
    """The name that is used for its directory, its members and ``--services``."""
    command: tuple[str, ...]
    """The Python module and its arguments that run a member in the foreground, unless ``program`` is set.

    The path of ``file`` and ``--log-level`` are appended.
    """
    file: str
    files: Callable[[MemberLayout], Mapping[str, str]]
    """Returns the content of a member's configuration files by name. ``file`` is one of them."""
    ports: Mapping[str, int]
    """The offset from ``--port-base`` of each of the first member's ports, by name. They are at least 5 apart."""
    endpoints: Mapping[str, str]
    """The lines that ``quorate up`` prints, mapping each line's label to a port name."""
    page: Callable[[Mapping[str, int]], str]
    """Returns the URL of a status page for the member with these ports."""
    columns: tuple[str, ...]
    """The columns that ``quorate status`` shows besides the address and the role."""
    probes: tuple[StatusProbe, ...]
    status: Callable[[Sequence[bytes]], tuple[str, ...] | None]
    """Parses the responses to ``probes`` into the role ("" if not serving) and a value for each of ``columns``.

    It returns None if the responses come from another service.
    """
    measure: LagMeasure = LagMeasure("entries", lambda address, responses: Progress())
    """By default, the console shows the epoch and the lag as unknown."""
    program: Callable[[str], str] | None = None
    """Finds the executable of an external service, given the first member's directory.

    The executable's only argument is the path of ``file``. Such a member cannot report its role, so it is polled with
    ``probes``. If this raises UsageError, the other services are started without this one.
    """
    proxy: Callable[[MemberLayout], list[str]] = lambda layout: []
    """Returns the command of the proxy that applies fault rules in front of ``program``, or [] if there is no proxy."""
    log_levels: Mapping[str, str] = {}
    """The server's names for the values of ``--log-level``, where they differ."""
    no_clock_advance_reason: str = ""
    """The reason why tests cannot advance this service's clock, or empty if they can."""
    pause: float = 0.0
    """The delay in seconds before a member that died is restarted."""
    health: Callable[[Sequence[bytes]], Health] = lambda responses: Health()
    """Extracts the member's health report from responses to ``probes`` that ``status`` has accepted."""
    advertised: Callable[[Sequence[bytes]], str] = lambda responses: ""
    """Extracts the member's address for clients, if that may differ from the one that was probed."""
    managed: str = ""
    """A regular expression for the keys that ``--set`` refuses, because the supervisor depends on their values."""
    credentials: Callable[[MemberLayout], Mapping[str, str]] = lambda layout: {}
    """Returns what a client needs to authenticate, by name. ``cluster.discovery`` passes it to the commands.

    The names are ``mechanism``, ``user``, ``password``, ``token``, and the files ``ca``, ``certificate`` and ``key``.
    A database server also has ``database``, and MySQL adds ``admin_password``. A Eureka server has only its ``url``.
    With ``unverified``, Quorate's clients accept any certificate of the member.
    """
    login: ProbeLogin | None = None
    """How the probes log in, or None if they need no authentication."""
    optional: bool = False
    """True if the service runs only on request. If it is requested but its program is missing, the start fails."""

    def port(self, ports: Mapping[str, int], endpoint: str = "") -> int:
        """Return the port of an endpoint (by default the first) among a member's ports.

        An endpoint that shares its port by default may have been given its own, under the endpoint's name.
        """
        endpoint = endpoint or next(iter(self.endpoints))
        return ports.get(endpoint) or ports[self.endpoints[endpoint]]

    def evidence(self, responses: Sequence[bytes]) -> Health | None:
        """Return a member's health for ``verdict.verdict_of``, or None if the responses are not from this service."""
        status = self.status(responses)
        if status is None:
            return None
        health = self.health(responses)
        return health if status[0] or health.problem else health._replace(problem=_NO_ROLE)


def properties_file(settings: Mapping[str, object]) -> str:
    """Return the text of a Java properties file."""
    return "".join([f"{HEADER}\n", *(f"{key}={escape(str(value))}\n" for key, value in settings.items())])


def jaas_module(module: str, options: Mapping[str, str]) -> str:
    """Return the configuration of one JAAS login module."""
    quoted = {key: value.replace("\\", "\\\\").replace('"', '\\"') for key, value in options.items()}
    return " ".join([module, "required", *(f'{key}="{value}"' for key, value in quoted.items())]) + ";"


def directives_file(directives: Mapping[str, object]) -> str:
    """Return the text of a file in Redis's format. The values must already be quoted where necessary."""
    return "".join([f"{HEADER}\n", *(f"{key} {str(value) or _EMPTY}\n" for key, value in directives.items())])


def build_after(marker: bytes, response: bytes) -> str:
    """Return the name of the build that follows the regular expression ``marker``, or "-"."""
    found = re.search(b"%b(%b)" % (marker, "|".join(BUILDS).encode()), response)
    return found[1].decode() if found else "-"


def until_closed(_: bytes) -> bool:
    """Return False. This is ``is_complete`` for a response that ends when the connection closes."""
    return False

"""The messages of the control socket.

A request is one line of JSON, with its class's name in ``do``: ``{"do": "kill", "member": "kafka/1"}``. The response is
``{"ok": result}`` or ``{"error": text}``, with ``"accepted": true`` if the request was not refused but has timed out.
A member is named by number, by role (``kv/leader``) or by its container.
"""

import json
import re
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple, get_args, get_origin

# ---- Responses


class MemberStatus(NamedTuple):
    """The current state of a member. Fields that also exist in ``MemberSpec`` are described there."""

    name: str
    service: str
    number: int
    container: str
    host: str
    """The address on which its ``ports`` listen for the other members."""
    ports: Mapping[str, int]
    address: str
    endpoints: Mapping[str, str]
    names: Sequence[str]
    named: Mapping[str, str]
    published: Mapping[str, str]
    log: str
    role: str
    serves: bool
    pid: int
    """0 while it is not running."""
    paused: bool
    can_cut: bool
    cut: bool
    """Whether it is cut off from all other members."""
    lost: int
    """The number of members of its own service from which it is cut off."""


class Event(NamedTuple):
    """An entry in the console's timeline: a role change, an injected fault, or a leader election for a partition."""

    time: float
    member: str
    """A member, a service, or "" for all."""
    what: str
    fault: bool = False
    election: bool = False


class Access(NamedTuple):
    """The addresses and credentials with which a client uses the cluster."""

    data_dir: str
    endpoints: Mapping[str, Sequence[str]]
    """The members' addresses, by endpoint."""
    credentials: Mapping[str, Mapping[str, str]]
    """The credentials, keyed both by address and by service.

    A service has the credentials of its first address. Empty credentials are omitted.
    """
    upstream: Mapping[str, Sequence[str]]
    """The addresses of the servers behind a proxy, by service."""
    master_name: str
    faults_api: Mapping[str, str]
    """The environment variables with which a test reaches the rules over HTTP."""


class RequestLogs(NamedTuple):
    """The location of the request logs. The client reads them itself, so that they do not block the supervisor."""

    folder: str
    members: Sequence[str]
    cleared: Mapping[str, float]
    """The time of the last ``ClearRequests``, by service."""


# ---- Requests


class Members(NamedTuple):
    """Returns the ``MemberStatus`` of each member."""


class Events(NamedTuple):
    """Returns the latest ``Event`` values."""


class Describe(NamedTuple):
    """Returns the cluster's ``Access``."""


class Rules(NamedTuple):
    """Returns the descriptions of the rules."""


class Requests(NamedTuple):
    """Returns the ``RequestLogs``."""


class Serve(NamedTuple):
    """Waits until these members, or all, are serving, unless the injected faults prevent that."""

    members: Sequence[str] = ()


class MayReset(NamedTuple):
    """Fails unless the data of ``service`` may be deleted. An empty name means all services."""

    service: str = ""


class ClearRequests(NamedTuple):
    """Hides the requests that a service has logged so far."""

    service: str


class ResetCaches(NamedTuple):
    """Clears the members' response caches, and the instances of the Eureka servers that run by themselves."""


class TestProcess(NamedTuple):
    """Names the process that runs the tests. By default, a kill_client fault kills only descendants of this process."""

    pid: int


class Shutdown(NamedTuple):
    """Stops the cluster."""


class Kill(NamedTuple):
    """Ends a member with SIGKILL. It stays down until ``Start``."""

    member: str


class Stop(NamedTuple):
    """Ends a member with SIGTERM. It stays down until ``Start``."""

    member: str


class Start(NamedTuple):
    """Starts a member that is down."""

    member: str


class Pause(NamedTuple):
    """Freezes a member with SIGSTOP."""

    member: str


class Resume(NamedTuple):
    """Undoes ``Pause``."""

    member: str


class Cut(NamedTuple):
    """Partitions a member from ``others`` (by default from all other members), and optionally from its clients."""

    member: str
    others: Sequence[str] = ()
    clients: bool = False


class Delay(NamedTuple):
    """Delays the network traffic of a member, or of all members of the service with this name."""

    member: str
    ms: float


class Advance(NamedTuple):
    """Advances a service's clock."""

    service: str
    seconds: float


class Heal(NamedTuple):
    """Ends all cuts, delays and rules."""


class AddRule(NamedTuple):
    """Adds a rule, and returns its description. ``RuleBook`` checks the fields."""

    fields: Mapping[str, Any]


class RemoveRules(NamedTuple):
    """Removes one rule, or all, and returns their descriptions."""

    id: int | str | None = None


Query = Members | Events | Describe | Rules | Requests
MemberFault = Kill | Stop | Start | Pause | Resume | Cut | Delay
Fault = MemberFault | Advance | Heal | AddRule | RemoveRules
Command = Fault | Serve | MayReset | ClearRequests | ResetCaches | TestProcess | Shutdown
Request = Query | Command

MEMBER_FAULTS: Final[Mapping[str, type[Kill | Stop | Start | Pause | Resume | Cut]]] = {
    "kill": Kill,
    "stop": Stop,
    "start": Start,
    "pause": Pause,
    "resume": Resume,
    "cut": Cut,
}
"""The faults whose only required argument is a member, by the name that users type."""


def name_of(kind: type[Request]) -> str:
    """Return the name of a request, such as ``add_rule``."""
    return re.sub(r"\B([A-Z])", r"_\1", kind.__name__).lower()


_REQUESTS: Final[Mapping[str, type[Request]]] = {name_of(kind): kind for kind in get_args(Request)}


def summary(fault: Fault) -> str:
    """Return a fault as a test's report shows it, such as ``kill kafka/1``."""
    values = fault.fields.values() if isinstance(fault, AddRule) else fault
    return " ".join([name_of(type(fault)), *(str(value) for value in values if value)])


def encode(request: Request) -> bytes:
    return json.dumps({"do": name_of(type(request)), **request._asdict()}).encode() + b"\n"


def decode(line: bytes) -> Request:
    """Return the request in a line. Raises ValueError, TypeError or RecursionError."""
    fields = json.loads(line)
    if not isinstance(fields, dict) or fields.get("do") not in _REQUESTS:
        raise ValueError(f'expected an object whose "do" is one of {", ".join(_REQUESTS)}')
    kind = _REQUESTS[fields.pop("do")]
    request = kind(**fields)
    for name, value in fields.items():
        if not _conforms(value, kind.__annotations__[name]):
            raise TypeError(f"{name} of {name_of(kind)} cannot be {str(value)[:40]!r}")
    return request


def _conforms(value: object, annotation: Any) -> bool:
    if annotation == Sequence[str]:
        return isinstance(value, list) and all(isinstance(item, str) for item in value)
    if get_origin(annotation) is Mapping:
        return isinstance(value, dict)
    return isinstance(value, int | float if annotation is float else annotation)

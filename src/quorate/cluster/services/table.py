"""What a row of the service table says."""

import re
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

HOST = "127.0.0.1"
"""Where the members of ``quorate up`` listen."""
Address = tuple[str, int]


class MemberLayout(NamedTuple):
    """Of one member, what its configuration is written from."""

    number: int
    """From 1."""
    folder: str
    """Its own, as an absolute path."""
    members: Sequence[Mapping[str, int]]
    """The ports of all members of the service, by name, this one's among them."""
    platform: Mapping[str, Sequence[Mapping[str, int]]] = {}
    """The same of every service."""
    moved: Mapping[int, int] = {}
    """Ports that changed since the last start: the new one by the old one."""
    key: str = ""
    """The file with the cluster's key, as an absolute path."""
    started: Sequence[str] = ()
    """The names of the services that run."""

    @property
    def ports(self) -> Mapping[str, int]:
        return self.members[self.number - 1]


class StatusProbe(NamedTuple):
    """How a member is asked how it does, at any of its ports that answers."""

    request: bytes
    is_complete: Callable[[bytes], bool]
    """Whether this is all of the answer; the end of the connection always is."""
    default_port: int
    """Where servers that understand it listen if nothing else is said."""


class Progress(NamedTuple):
    """What one member tells."""

    epochs: Sequence[int] = ()
    positions: Mapping[str, int] = {}
    """How far the member is in each of its logs."""
    ends: Mapping[str, int] = {}
    """Where the logs end, if the member knows that."""
    era: int = 0
    """Positions of different eras cannot be compared."""
    master: str = ""
    """Of a Redis server: the address of its master, or its own."""
    masters: Mapping[str, int] = {}
    """Of a sentinel: the epochs of its masters by their addresses."""


class LagMeasure(NamedTuple):
    """How the first page finds the epoch and the lag of a member."""

    unit: str
    """Of the lag."""
    read: Callable[[Address, Sequence[bytes]], Progress]
    """Gets the answers to the service's questions, and then those to ``probes``."""
    probes: tuple[StatusProbe, ...] = ()


class Service(NamedTuple):
    name: str
    """Of its folder, its members and in ``--services``."""
    command: tuple[str, ...]
    """What this Python is given to run a member in the foreground. The path of ``file`` and ``--log-level`` follow. Not used with ``program``."""
    file: str
    files: Callable[[MemberLayout], Mapping[str, str]]
    """The texts of a member's configuration files by name; ``file`` is one of them."""
    ports: Mapping[str, int]
    """Of a member, by name: how far behind ``--port-base`` that of the first member is. They are ten apart."""
    endpoints: Mapping[str, str]
    """The lines that ``quorate up`` prints: name, and which port is meant."""
    page: Callable[[Mapping[str, int]], str]
    """An address that tells a person more about the member with these ports."""
    columns: tuple[str, ...]
    """What ``quorate status`` shows of a member besides its address and role."""
    probes: tuple[StatusProbe, ...]
    status: Callable[[Sequence[bytes]], tuple[str, ...] | None]
    """By the answers to ``probes``: the role ("" if it does not serve), and a value for each of ``columns``. None if another service answered."""
    measure: LagMeasure = LagMeasure("entries", lambda address, responses: Progress())
    """Without one, the page shows the epoch and the lag as unknown."""
    program: Callable[[str], str] | None = None
    """Finds the program of a service that is not ours, by the first member's folder. It is given the path of ``file`` alone. Such a member cannot tell how it does, and is asked ``probes``.
    Raises UsageError if there is none; the others are started then."""
    no_clock_advance_reason: str = ""
    """Why tests cannot let time pass for it, where that is so."""
    pause: float = 0.0
    """Seconds after which a member that died is started again."""
    internal_errors: Callable[[Sequence[bytes]], int] = lambda responses: 0
    """From the answers to ``probes``: the member's ``runtime.internalerrors.repeated()``."""

    def failing(self, responses: Sequence[bytes]) -> str:
        """The suffix for the role of a member that has repeated internal errors; "" if it has none."""
        errors = self.internal_errors(responses)
        return f"failing: {errors} recent internal errors" if errors else ""


def number_after(marker: bytes, responses: Sequence[bytes]) -> int:
    """The decimal number that follows ``marker`` in one of the answers; 0 if none does."""
    found = re.search(re.escape(marker) + rb"[ :]*(\d+)", b"".join(responses))
    return int(found[1]) if found else 0


def until_closed(_: bytes) -> bool:
    """Of a Question whose answer ends with its connection."""
    return False

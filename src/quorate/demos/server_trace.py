"""Reads the trace events of a service whose members log at the debug level."""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from quorate.demos.narration import Demo
from quorate.servers.consensus import trace
from quorate.servers.consensus.trace import TraceEvent
from quorate.testing import Service


class Traced(NamedTuple):
    """An event, its Unix time, and the names of its sender and its receiver."""

    at: float
    event: TraceEvent
    sender: str
    receiver: str


class ServerTrace:
    """The events of one replicated log. ``client`` is the name of the node that stands for all clients."""

    def __init__(self, demo: Demo, service: Service, log: str, client: str = "client") -> None:
        self._demo, self._log, self._service, self._client = demo, log, service.name, client
        self._offsets = {member.log: 0 for member in service}

    def take(self, until: Callable[[Sequence[Traced]], object] = lambda events: True) -> list[Traced]:
        """Return the events since the last call, in the order of their times, once they satisfy ``until``.

        A message that is repeated with the same fields is returned once. Raises CheckFailedError after a timeout.
        """
        found: list[Traced] = []

        def poll() -> object:
            found[:] = _distinct(sorted([*found, *self._read()], key=lambda each: each.at))
            return until(found)

        self._demo.wait_for(poll, "the protocol's events")
        return found

    def _read(self) -> list[Traced]:
        found = []
        for path, offset in self._offsets.items():
            with open(path, "rb") as file:
                file.seek(offset)
                lines = [line for line in file if line.endswith(b"\n")]
            self._offsets[path] += sum(map(len, lines))
            for at, event in filter(None, (trace.parse(line.decode(errors="replace")) for line in lines)):
                if event.log == self._log:
                    found.append(Traced(at, event, self._name(event.sender), self._name(event.receiver)))
        return found

    def _name(self, member: int) -> str:
        return self._client if member == trace.CLIENT else f"{self._service}/{member}"


def named(events: Sequence[Traced], *names: str) -> list[Traced]:
    """Return the messages of these types."""
    return [each for each in events if each.event.name in names]


def _distinct(events: Sequence[Traced]) -> list[Traced]:
    first: dict[object, Traced] = {}
    for each in events:
        first.setdefault((each.event.name, each.sender, each.receiver, *each.event.fields.items()), each)
    return list(first.values())

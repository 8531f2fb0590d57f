"""The trace of a run: a digest of everything that happened and, on request, the list of events.

The digest defines "the same run": two runs with equal digests delivered the same bytes to the same machines at the same
virtual times, and had the same faults.
"""

from typing import Final, NamedTuple
from zlib import crc32

# The event kinds, with the meaning of their fields.
START: Final = "start"
"""A process starts on the machine ``where``."""
CRASH: Final = "crash"
"""A process ends. The text says whether it was killed or failed."""
PAUSE: Final = "pause"
RESUME: Final = "resume"
SEND: Final = "send"
"""Bytes leave ``where`` for ``other``. ``link`` is the message number, and the text describes the content."""
DELIVER: Final = "deliver"
"""The message ``link`` arrives at ``where`` from ``other``."""
CONNECT: Final = "connect"
CLOSE: Final = "close"
ROLE: Final = "role"
"""A member changes its role. The text has the role (such as LOOKING or LEADING), the epoch and the leader."""
COMMIT: Final = "commit"
"""The member ``where`` applies a committed entry. The text identifies it, for example by its zxid."""
WRITE: Final = "write"
"""A disk has made data durable."""
FAULT: Final = "fault"
"""A fault is injected at ``where``. For the start and end of a partition, ``other`` is the other side."""
CLIENT: Final = "client"
"""A client invokes or completes an operation."""
PHASE: Final = "phase"
"""The run enters its next phase."""
FAILURE: Final = "failure"
"""The violation that ended the run."""


class Event(NamedTuple):
    """One event of a trace."""

    time: int
    """The virtual time, in nanoseconds."""
    kind: str
    where: str
    """The machine's name, or "" for the run as a whole."""
    other: str
    text: str
    link: int
    """The number that pairs a SEND with its DELIVER; 0 for other kinds."""


class Trace:
    """The digest of a run and, if ``keep`` is set, its events."""

    def __init__(self, keep: bool) -> None:
        self.digest = 0
        self.events: list[Event] | None = [] if keep else None
        self._links = 0

    def next_link(self) -> int:
        """Return a new message number."""
        self._links += 1
        return self._links

    def note(self, time: int, kind: str, where: str, other: str = "", text: str = "") -> None:
        """Record an event and add it to the digest."""
        self.digest = crc32(f"{time} {kind} {where} {other} {text}".encode(), self.digest)
        if self.events is not None:
            self.events.append(Event(time, kind, where, other, text, 0))

    def show(self, time: int, kind: str, where: str, other: str, text: str, link: int) -> None:
        """Record an event for display only. The digest already covers it through the delivered bytes."""
        if self.events is not None:
            self.events.append(Event(time, kind, where, other, text, link))

    def add_to_digest(self, data: bytes, time: int) -> None:
        """Add delivered bytes to the digest."""
        self.digest = crc32(data, self.digest ^ (time & 0xFFFFFFFF))

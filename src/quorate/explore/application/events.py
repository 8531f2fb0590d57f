"""The events of a run, in the form in which the taps record them and the reports show them."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import Final

from quorate.explore.application.workload import Point
from quorate.explore.common.data import DataEntry
from quorate.explore.stacks.frames import CallSite, Frame
from quorate.faults.capture import Capture
from quorate.faults.request import Request, RequestOutcome

ANY_APP: Final = "an app"
"""The name that is shown for an unknown sender. For example, any app may call a webhook URL that a command stored."""


@dataclass(eq=False)
class Operation:
    """A request of an app to a service. All events about the request share this object."""

    point: Point
    request: Request
    outcome: RequestOutcome | None = None
    """None unless the server has responded."""
    has_ended: bool = False
    """Whether the request has had its response or its injected error."""
    sent_at: int = 0
    """The number of events that the run had when the request arrived. Its own event follows with the response."""
    is_effect: bool = False
    is_poll: bool = False
    site: CallSite | None = None


class Role(Enum):
    """The part that a statement has in a bug. The value is a sentence about the request or process that sends it."""

    READ = "{actor} reads the data."
    CHANGE = "{actor} changes that data."
    INSERT = "{actor} adds a row that the query would have found."
    DELETE = "{actor} deletes that data."
    STALE_WRITE = "{actor} writes, although what it has read is out of date."
    FAILED_WRITE = "{actor} writes, and fails because of the other change."
    MISS = "{actor} looks for the data again, finds nothing, and then fails."
    FAILED_LOCK = "{actor} tries to lock the data, and fails because of the other change."
    FIRST_ACCESS = "{actor} begins to use the data."
    ACCESS_BETWEEN = "{actor} uses the same data in between."
    SECOND_ACCESS = "{actor} continues with data that the other one has used."
    LOST = "{actor} makes this change, which the failover takes back."
    CLAIM = "{actor} takes the job."
    REQUEUE = "{actor} takes the job back, although it is still running."
    LOCK = "{actor} takes a lock."
    BLOCKED = "{actor} needs a lock that the other one holds."
    UNLOCK = "{actor} releases its lock."
    LATE_COMMIT = "{actor} commits only now."
    INVALIDATION = "{actor} invalidates the cache."
    STORE = "{actor} stores the old value in the cache."
    PAUSED = "{actor} is delayed here."
    WRITE = "{actor} writes this in a transaction."
    EFFECT = "{actor} makes this change, which remains."
    ACKNOWLEDGEMENT = "{actor} commits its offset, so the record is not delivered again."
    FAULT = "{actor} is interrupted here, so the rest of its work is not done."
    FIRST_ATTEMPT = "{actor} makes this change."
    REPETITION = "{actor} makes the same change again."
    FAILED_READ = "{actor} cannot read the data, and goes on without it."
    STALE_READ = "{actor} reads from the replica, which lacks the latest commit."
    LATE_CALL = "{actor} has given up this call, but it is executed now."
    LATE_RECORD = "{actor} sends this record first, but it is handled last."
    OLD_REQUEST = "{actor} applies a request that has arrived late or twice."
    FAILURE = "{actor} has a failure here."
    REACTION = "{actor} then writes this, which no fault-free run does."


@dataclass(frozen=True)
class Event:
    """One step of a run's interleaving."""

    sender: str
    """The process or the action."""
    receiver: str
    """The service. It is empty for what happens to the sender itself, such as "starts" or "is killed"."""
    text: str
    fault: str = ""
    """The search's intervention, such as "response lost", "paused" or "resumed"."""
    request: str = ""
    """The letter of the action to which the step belongs. It is empty for background work, and if that is unknown."""
    error: str = ""
    """The name of the server's error."""
    capture: Capture | None = field(default=None, compare=False)
    response: DataEntry | None = None
    """For the end of an action: its HTTP response."""
    operation: Operation | None = field(default=None, compare=False)
    role: Role | None = None
    """The step's part in the bug, if it has one."""
    is_blamed: bool = False
    """Whether this is the step whose code most likely needs the fix."""
    detail: str = ""
    """The text with its values. ``reports.steps`` fills in this field and the following ones."""
    result: str = ""
    site: CallSite | None = None

    @property
    def frames(self) -> Sequence[Frame]:
        site = self.operation.site if self.operation else self.site  # A report's events have only the masked site.
        return site.frames if site else ()

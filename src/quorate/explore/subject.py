"""The test that a search runs, and the record of one run."""

from collections.abc import Mapping, Sequence
from enum import Enum
from typing import NamedTuple, Protocol

from quorate.explore.state import State
from quorate.faults.request_log import LoggedRequest

RuleFields = Mapping[str, object]
"""The fields of the control request ``add_rule``."""


class Ending(Enum):
    """The ways in which a run can end."""

    PASSED = "passed"
    ASSERTION_FAILED = "wrong outcome"
    ERROR = "error surfaced"
    UNCLASSIFIED = "not classified"
    """The test failed, and it is unknown whether an assertion did."""
    STALLED = "stalled"
    NOT_RESTARTED = "not restarted"
    """A kill has hit the test itself, or a process that nothing has replaced."""


class Run(NamedTuple):
    """One run of a test, from an empty cluster."""

    outcome: Ending
    failure: str = ""
    """A few lines that describe the failure. The first is its summary, such as ``AssertionError: 70``."""
    requests: Sequence[LoggedRequest] = ()
    fired: bool = False
    """Whether the rule fired."""
    duration: float = 0.0
    """The test's time in seconds, without the cluster's start."""
    state: State | None = None
    """The servers' final state. Only runs that passed need it."""
    pid: int = 0
    """The process of the test itself, which is never killed."""


class Subject(Protocol):
    """A test that can run many times."""

    @property
    def name(self) -> str: ...

    def run(self, rule: RuleFields | None, limit: float) -> Run:
        """Run the test from an empty cluster. With several jobs, several threads call this at once.

        Args:
            rule: The fault, if any. The subject ensures that ``kill_client`` spares the test's own process.
            limit: The seconds after which the run is ended, and counts as stalled.
        """

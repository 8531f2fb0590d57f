"""Reports a demo's narration, its processes and its checks, as ``events`` on standard output."""

import multiprocessing
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, TypeVar

from quorate.common.time_units import MILLISECOND, MINUTE, SECOND
from quorate.demos.events import Clear, Event, Kind, LogItem, NodeState, Status, Step, Text, encode, phrase, term
from quorate.errors import QuorateError

if TYPE_CHECKING:
    from quorate.testing import Member

Value = TypeVar("Value")

TIMEOUT: Final = 1 * MINUTE
"""The time limit for anything that a demo waits for. A busy machine needs far longer than an idle one."""

_POLL_INTERVAL: Final = 20 * MILLISECOND
_printing = threading.Lock()


class CheckFailedError(QuorateError):
    """A demo could not show its point."""

    def __init__(self, reason: Text) -> None:
        super().__init__(reason["en"])
        self.reason = reason


@dataclass
class Demo:
    """One run of a demo. It can be passed to other threads and processes, which then print on the same clock.

    Attributes:
        id: Eight random characters, for the names of things that the run creates in the user's systems.
        postgres: The address of a PostgreSQL database, or "".
        began: The start of the run, in seconds since the Unix epoch.
    """

    id: str
    postgres: str = ""
    began: float = field(default_factory=time.time)
    _parts: int = 0

    def part(self, title: str) -> None:
        """Begin the next of the demo's parts."""
        self._parts += 1
        self._step("part", {language: f"{self._parts}. {text}" for language, text in phrase(title).items()})

    def say(self, text: str, /, **values: object) -> None:
        """Explain the next step, or a term that it uses for the first time."""
        self._step("say", phrase(text, **values))

    def event(self, source: str | Member, text: str, /, *, at: float = 0, **values: object) -> None:
        """Print something that has happened to a client or a member. ``at`` is its Unix time, if it is not now."""
        self._step("event", phrase(text, **values), source, at=at)

    def message(
        self,
        source: str | Member,
        target: str | Member,
        text: str,
        /,
        *,
        lost: bool = False,
        at: float = 0,
        **values: object,
    ) -> None:
        """Print a message from one node to another. The page shows the message's name, if ``text`` begins with one."""
        self._step("lost" if lost else "message", phrase(text, **values), source, target, at)

    def node(
        self,
        node: str | Member,
        /,
        *,
        role: str | None = None,
        leads: bool | None = None,
        status: Status | None = None,
        facts: Mapping[str, object] | None = None,
        log: Sequence[LogItem] | None = None,
        marker: str | None = None,
    ) -> None:
        """Report a node's state, which the page shows with the last step. Whatever is left out stays as it was.

        Roles, markers, and the labels and values of facts are translated if ``zh.toml`` has them.

        Args:
            node: A member, or the name of a client.
            role: A word, such as "follower".
            leads: Whether to highlight the node, as a leader, a master or a coordinator.
            status: Whether it runs, and can be reached.
            facts: Short values by their labels. None removes a fact.
            log: All its entries. About eight fit.
            marker: The name of the point after the last committed entry, such as "high watermark".
        """
        _write(
            NodeState(
                _name(node),
                None if role is None else term(role),
                leads,
                status,
                [(term(label), None if value is None else term(value)) for label, value in (facts or {}).items()],
                log,
                None if marker is None else term(marker),
            )
        )

    def clear(self) -> None:
        """Begin a new picture with the next step. The nodes so far are no longer shown."""
        _write(Clear())

    def fault(self, source: str | Member, text: str, /, **values: object) -> None:
        """Print a fault that is about to be injected."""
        self._step("fault", phrase(text, **values), source)

    def die(self, name: str) -> None:
        """Kill this process, which ``until_killed`` has started."""
        self.fault(name, "process {pid} is killed with SIGKILL", pid=os.getpid())
        self.node(name, status="down")
        os.kill(os.getpid(), signal.SIGKILL)

    def anomaly(self, observed: bool, text: str, /, **values: object) -> None:
        """Report the damage that the mechanism prevents. Raises CheckFailedError unless it was ``observed``."""
        self._verdict(observed, "anomaly", phrase(text, **values))

    def state(self, observed: bool, text: str, /, **values: object) -> None:
        """Report an intermediate state, not a final result. Raises CheckFailedError unless it was ``observed``."""
        self._verdict(observed, "state", phrase(text, **values))

    def check(self, holds: bool, text: str, /, **values: object) -> None:
        """Report a guarantee. Raises CheckFailedError unless it ``holds``."""
        self._verdict(holds, "check", phrase(text, **values))

    def wait_for(self, poll: Callable[[], Value | None], goal: str) -> Value:
        """Return the first true result of ``poll``. Raises CheckFailedError with the ``goal`` after ``TIMEOUT``."""
        deadline = time.monotonic() + TIMEOUT / SECOND
        while not (found := poll()):
            if time.monotonic() > deadline:
                raise CheckFailedError(phrase("timed out while waiting for {goal}", goal=term(goal)))
            time.sleep(_POLL_INTERVAL / SECOND)
        return found

    def _step(
        self, kind: Kind, text: Text, source: str | Member = "", target: str | Member = "", at: float = 0
    ) -> None:
        _write(Step(kind, text, (at or time.time()) - self.began, _name(source), _name(target)))

    def _verdict(self, expected: bool, kind: Kind, text: Text) -> None:
        if not expected:
            raise CheckFailedError(phrase("this statement does not hold: {text}", text=text))
        self._step(kind, text)


def until_killed(function: Callable[..., None], *arguments: object) -> None:
    """Call a function in a new process, which must die of SIGKILL."""
    process = multiprocessing.get_context("spawn").Process(target=function, args=arguments)
    process.start()
    process.join(2 * TIMEOUT / SECOND)
    assert process.exitcode == -signal.SIGKILL, f"the process has the exit status {process.exitcode}, expected SIGKILL"


def _name(node: str | Member) -> str:
    return node if isinstance(node, str) else node.name


def _write(event: Event) -> None:
    with _printing:
        sys.stdout.write(encode(event))
        sys.stdout.flush()

"""Reports a demo's narration, its processes and its checks, as ``events`` on standard output."""

import multiprocessing
import os
import re
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import datetime
from typing import TYPE_CHECKING, Final, TypeVar

from quorate.common.time_units import MILLISECOND, MINUTE, SECOND
from quorate.demos.events import Clear, Event, Kind, LogItem, NodeState, Status, Step, Text, encode, phrase, term
from quorate.errors import QuorateError

if TYPE_CHECKING:
    from quorate.testing import Member, Service

Value = TypeVar("Value")

TIMEOUT: Final = 1 * MINUTE
"""The time limit for anything that a demo waits for. A busy machine needs far longer than an idle one."""

_POLL_INTERVAL: Final = 20 * MILLISECOND
_LOG_LINE: Final = re.compile(
    r"(?:(?P<quorate>\S+ \S+) \[myid:\d+\] \w+ +\S+:|\d+:X (?P<redis>\d+ \w+ \d+ \S+) .) (?P<message>.*)\n"
)
_TIME_FORMATS: Final = {"quorate": "%Y-%m-%d %H:%M:%S,%f", "redis": "%d %b %Y %H:%M:%S.%f"}

_printing = threading.RLock()
_logs: list["_Log"] = []
"""The logs that this process follows."""


class CheckFailedError(QuorateError):
    """A demo could not show its point."""

    def __init__(self, reason: Text) -> None:
        super().__init__(reason["en"])
        self.reason = reason


class Lost(str):
    """In ``Demo.following``, the template of a message that does not arrive."""

    __slots__ = ()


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
        """Begin the next of the demo's three parts."""
        self._parts += 1
        self._step("part", {language: f"{self._parts}. {text}" for language, text in phrase(title).items()})

    def say(self, text: str, /, **values: object) -> None:
        """Explain the next step, or a term that it uses for the first time."""
        self._step("say", phrase(text, **values))

    def event(self, source: "str | Member", text: str, /, **values: object) -> None:
        """Print something that has just happened to a client or a member."""
        self._step("event", phrase(text, **values), source)

    def message(
        self, source: "str | Member", target: "str | Member", text: str, /, *, lost: bool = False, **values: object
    ) -> None:
        """Print a message from one node to another. The page shows the message's name, if ``text`` begins with one."""
        self._step("lost" if lost else "message", phrase(text, **values), source, target)

    def node(
        self,
        node: "str | Member",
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
        self._print(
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
        self._print(Clear())

    def fault(self, source: "str | Member", text: str, /, **values: object) -> None:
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

    @contextmanager
    def following(
        self,
        service: "Service",
        events: Mapping[str, str],
        *,
        until: Sequence[str],
        history: bool = False,
        names: Mapping[str, str] | None = None,
        observe: Callable[[str, str], None] | None = None,
    ) -> Iterator[None]:
        """Print events from the logs of a service's members while the block runs, in the order of their times.

        Args:
            service: The service.
            events: Maps regular expressions to templates. A line gets the template of the first matching expression.
                The named groups are the template's values. The group ``to`` is the number or name of the node that
                receives a message. A ``Lost`` template marks a message that does not arrive. No line is printed twice.
            until: Texts that the logs must contain. The block ends when all of them have appeared.
            history: Whether to include the earlier log lines, back to when the members started.
            names: Texts to replace in the log lines before the search, such as addresses.
            observe: Called with the member's name and the text of every log line, after the line's event. It may
                call ``node`` and ``message``.

        Raises:
            CheckFailedError: One of ``until`` has not appeared after ``TIMEOUT``.
        """
        printed: set[tuple[str, str, str]] = set()
        missing = set(until)

        def show(when: float, member: str, message: str) -> None:
            missing.difference_update([text for text in missing if text in message])
            for old, new in (names or {}).items():
                message = message.replace(old, new)
            for pattern, template in events.items():
                if found := re.search(pattern, message):
                    values = found.groupdict()
                    to = values.get("to", "")
                    target = f"{member.rpartition('/')[0]}/{to}" if to.isdigit() else to
                    if target == member:  # such as a vote for itself
                        target = ""
                    kind: Kind = "lost" if isinstance(template, Lost) else "message" if target else "event"
                    text = phrase(template, **values)
                    if (member, target, text["en"]) not in printed:
                        printed.add((member, target, text["en"]))
                        _write(Step(kind, text, when - self.began, member, target))
                    break
            if observe:
                observe(member, message)

        def poll() -> None:
            while not stopped.wait(_POLL_INTERVAL / SECOND):
                self._print()

        stopped = threading.Event()
        _logs.append(_Log(service, history, show))
        threading.Thread(target=poll, daemon=True).start()
        try:
            yield
            self.wait_for(lambda: not missing, "the protocol's events")
        finally:
            stopped.set()
            with _printing:
                _logs.pop().catch_up()

    def _step(self, kind: Kind, text: Text, source: "str | Member" = "", target: "str | Member" = "") -> None:
        self._print(Step(kind, text, time.time() - self.began, _name(source), _name(target)))

    def _verdict(self, expected: bool, kind: Kind, text: Text) -> None:
        if not expected:
            raise CheckFailedError(phrase("this statement does not hold: {text}", text=text))
        self._step(kind, text)

    def _print(self, *events: Event) -> None:
        """Print the events that were logged until now, and then ``events``."""
        with _printing:
            for log in _logs:
                log.catch_up()
            _write(*events)


def until_killed(function: Callable[..., None], *arguments: object) -> None:
    """Call a function in a new process, which must die of SIGKILL."""
    process = multiprocessing.get_context("spawn").Process(target=function, args=arguments)
    process.start()
    process.join(2 * TIMEOUT / SECOND)
    assert process.exitcode == -signal.SIGKILL, f"the process has the exit status {process.exitcode}, expected SIGKILL"


def _name(node: "str | Member") -> str:
    return node if isinstance(node, str) else node.name


def _write(*events: Event) -> None:
    sys.stdout.write("".join(map(encode, events)))
    sys.stdout.flush()


class _Log:
    """The merged logs of a service's members. ``show`` gets each entry's time, member and message."""

    def __init__(self, service: "Service", history: bool, show: Callable[[float, str, str], None]) -> None:
        self._show = show
        self._paths = {member.name: member.log for member in service}
        self._offsets = {name: 0 if history else os.path.getsize(path) for name, path in self._paths.items()}
        self._entries: list[tuple[float, str, str]] = []
        self._showing = False

    def catch_up(self) -> None:
        if self._showing:
            # An ``observe`` callback is printing. Its output belongs to the current entry, so do not show later entries
            # yet.
            return
        # Show only the entries up to this time. A newer one could appear out of order, because a file that has already
        # been read may get an entry that precedes it.
        now = time.time()
        for name, path in self._paths.items():
            with open(path, "rb") as file:
                file.seek(self._offsets[name])
                lines = [line for line in file if line.endswith(b"\n")]
            self._offsets[name] += sum(map(len, lines))
            for found in filter(None, (_LOG_LINE.fullmatch(line.decode(errors="replace")) for line in lines)):
                kind = "quorate" if found["quorate"] else "redis"
                when = datetime.strptime(found[kind], _TIME_FORMATS[kind]).timestamp()
                self._entries.append((when, name, found["message"]))
        self._entries.sort(key=lambda entry: entry[0])
        self._showing = True
        try:
            while self._entries and self._entries[0][0] <= now:
                self._show(*self._entries.pop(0))
        finally:
            self._showing = False

"""The output of a demo: its narration, the events of its processes, and its checks.

Every text is an English template for ``str.format``. For Chinese, it is first replaced by its entry in ``zh.toml``.
"""

import functools
import multiprocessing
import os
import re
import signal
import sys
import threading
import time
import tomllib
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import datetime
from importlib import resources
from typing import TYPE_CHECKING, Final, TypeVar

from quorate.common.time_units import MILLISECOND, MINUTE, SECOND
from quorate.errors import QuorateError

if TYPE_CHECKING:
    from quorate.testing import Member, Service

Value = TypeVar("Value")

LANGUAGES: Final = ("en", "zh")
TIMEOUT: Final = 1 * MINUTE
"""The time limit for anything that a demo waits for. A busy machine needs far longer than an idle one."""
BOLD, DIM, RED, GREEN, YELLOW, CYAN = "1", "2", "31", "32", "33", "36"
EXPLANATION: Final = "\f"
"""The prefix of a line that introduces the events after it. The pager removes it."""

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


@functools.cache
def _chinese() -> Mapping[str, str]:
    return tomllib.loads(resources.files(__package__).joinpath("zh.toml").read_text(encoding="utf-8"))


def translate(language: str, text: str, /, **values: object) -> str:
    """Return the template ``text`` in a language, with its values."""
    return (_chinese()[text] if language == "zh" else text).format(**values)


def styled(text: str, style: str) -> str:
    """Return ``text`` in one of the styles. The pager removes them unless the terminal takes colors."""
    return f"\x1b[{style}m{text}\x1b[0m"


@dataclass
class Demo:
    """One run of a demo. It can be passed to other threads and processes, which then print on the same clock.

    Attributes:
        language: One of ``LANGUAGES``.
        id: Eight random characters, for the names of things that the run creates in the user's systems.
        postgres: The address of a PostgreSQL database, or "".
        began: The start of the run, in seconds since the Unix epoch.
        result: The text of the last check.
    """

    language: str
    id: str
    postgres: str = ""
    began: float = field(default_factory=time.time)
    result: str = ""
    _parts: int = 0

    def part(self, title: str) -> None:
        """Begin the next of the three parts."""
        self._parts += 1
        self._print(EXPLANATION, EXPLANATION + styled(f"{self._parts}. {translate(self.language, title)}", BOLD))

    def say(self, text: str, /, **values: object) -> None:
        """Explain the next step, or a term that it uses for the first time."""
        self._print(f"{EXPLANATION}   {translate(self.language, text, **values)}")

    def event(self, source: "str | Member", text: str, /, **values: object) -> None:
        """Print something that has just happened to a client or a member."""
        self._print(self._timed(time.time(), source, translate(self.language, text, **values)))

    def fault(self, source: "str | Member", text: str, /, **values: object) -> None:
        """Print a fault that is about to be injected."""
        self._print(self._timed(time.time(), source, styled(translate(self.language, text, **values), RED)))

    def die(self, name: str) -> None:
        """Kill this process, which ``until_killed`` has started."""
        self.fault(name, "process {pid} is killed with SIGKILL", pid=os.getpid())
        os.kill(os.getpid(), signal.SIGKILL)

    def anomaly(self, observed: bool, text: str, /, **values: object) -> None:
        """Report the damage that the mechanism prevents. Raises CheckFailedError unless it was ``observed``."""
        self._verdict(observed, "✗", RED, translate(self.language, text, **values))

    def state(self, observed: bool, text: str, /, **values: object) -> None:
        """Report an intermediate state, which is no result yet. Raises CheckFailedError unless it was ``observed``."""
        self._verdict(observed, "•", YELLOW, translate(self.language, text, **values))

    def check(self, holds: bool, text: str, /, **values: object) -> None:
        """Report a guarantee. Raises CheckFailedError unless it ``holds``."""
        self._verdict(holds, "✓", GREEN, translate(self.language, text, **values))

    def wait_for(self, poll: Callable[[], Value | None], goal: str) -> Value:
        """Return the first true result of ``poll``. Raises CheckFailedError with the ``goal`` after ``TIMEOUT``."""
        deadline = time.monotonic() + TIMEOUT / SECOND
        while not (found := poll()):
            if time.monotonic() > deadline:
                goal = translate(self.language, goal)
                raise CheckFailedError(translate(self.language, "timed out while waiting for {goal}", goal=goal))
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
    ) -> Iterator[None]:
        """Print events from the logs of a service's members while the block runs, in the order of their times.

        Args:
            service: The service.
            events: Regular expressions, and the template for the first that is found. The named groups are its values.
                The group ``to`` is the number of the member that receives a message. No line is printed twice.
            until: Texts that the logs must contain. The block ends when all of them have appeared.
            history: Whether to begin with the members' start, instead of now.
            names: Texts to replace in the log lines before the search, such as addresses.

        Raises:
            CheckFailedError: One of ``until`` has not appeared after ``TIMEOUT``.
        """
        printed: set[tuple[str, str]] = set()
        missing = set(until)

        def show(when: float, member: str, message: str) -> None:
            missing.difference_update([text for text in missing if text in message])
            for old, new in (names or {}).items():
                message = message.replace(old, new)
            for pattern, template in events.items():
                if found := re.search(pattern, message):
                    values = found.groupdict()
                    source = f"{member} → {values['to']}" if "to" in values else member
                    text = translate(self.language, template, **values)
                    if (source, text) not in printed:
                        printed.add((source, text))
                        _write(self._timed(when, source, text))
                    return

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

    def _timed(self, when: float, source: "str | Member", text: str) -> str:
        name = source if isinstance(source, str) else source.name
        return f"   {styled(f'{when - self.began:6.3f} s', DIM)}  {styled(f'{name:15}', CYAN)} {text}"

    def _verdict(self, expected: bool, mark: str, style: str, text: str) -> None:
        if not expected:
            raise CheckFailedError(translate(self.language, "this statement does not hold: {text}", text=text))
        self.result = text
        self._print(f"   {styled(f'{mark} {text}', style)}")

    def _print(self, *lines: str) -> None:
        """Print the events that were logged until now, and then ``lines``."""
        with _printing:
            for log in _logs:
                log.catch_up()
            _write(*lines)


def until_killed(function: Callable[..., None], *arguments: object) -> None:
    """Call a function in a new process, which must die of SIGKILL."""
    process = multiprocessing.get_context("spawn").Process(target=function, args=arguments)
    process.start()
    process.join(2 * TIMEOUT / SECOND)
    assert process.exitcode == -signal.SIGKILL, f"the process has the exit status {process.exitcode}, expected SIGKILL"


def _write(*lines: str) -> None:
    sys.stdout.writelines(f"{line}\n" for line in lines)
    sys.stdout.flush()


class _Log:
    """The merged logs of a service's members. ``show`` gets each entry's time, member and message."""

    def __init__(self, service: "Service", history: bool, show: Callable[[float, str, str], None]) -> None:
        self._show = show
        self._paths = {member.name: member.log for member in service}
        self._offsets = {name: 0 if history else os.path.getsize(path) for name, path in self._paths.items()}
        self._entries: list[tuple[float, str, str]] = []

    def catch_up(self) -> None:
        # An entry that is newer than this could follow one that is missed in a file that was read earlier.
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
        while self._entries and self._entries[0][0] <= now:
            self._show(*self._entries.pop(0))

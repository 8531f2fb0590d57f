"""Decides which thread of a process has sent a statement.

The sender is the thread or task that is waiting for the statement's connection. Some drivers, such as Lettuce and
Kafka's, leave that wait to a thread of their own. The sender is then inside a driver of the statement's service, and
was not already waiting there when the previous statement arrived. If that is true of several threads, or of none, the
statement gets no line, because a wrong line would mislead.

A Node.js process knows its unanswered calls, so it is asked which of them fit the statement.
"""

import re
import time
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from quorate.explore.application.events import Operation
from quorate.explore.application.idle import cpu_time, is_idle
from quorate.explore.services import SQL_SERVICES
from quorate.explore.stacks.frames import CallSite, Stack, Statement, Thread
from quorate.explore.stacks.packages import DRIVERS
from quorate.explore.stacks.processes import node_stacks_of, stacks_of
from quorate.explore.stacks.project import SourceFiles
from quorate.explore.stacks.sockets import Ports, SocketWaits
from quorate.servers.sentinel.protocol.resp import ProtocolError, ReplyParser

_CALLS_INTO_C: Final = {
    "postgres": re.compile(r"\.(?:execute|executemany|commit)\("),
    "mysql": re.compile(r"\.commit\("),
    "kafka": re.compile(r"\.(?:flush|commit|commit_transaction)\("),
}
"""Drivers such as psycopg2 and confluent-kafka have no Python frames, so only the calling line shows their use."""
_AWAITS_RECORD: Final = re.compile(r"\.send(?:Default)?\(.*\)\.(?:get|join)\(")
"""Matches a line that waits for the future of a Kafka record. On the JVM, that thread has left the driver."""
_OTHER_KAFKA_CLIENT: Final = {"Produce": "consumer", "OffsetCommit": "producer"}
"""The package of a Kafka driver that cannot have sent a request."""
_CPU_TIME_MAX: Final = 0.03
"""The CPU seconds after which an app that is still running counts as busy with other work, such as a JIT compiler's."""
_WAIT_MAX: Final = 1.0
_WAIT_INTERVAL: Final = 0.0005


class Locator:
    """Locates the statements of one copy of an app during one run.

    Args:
        pids: Returns the ids of the copy's processes.
        sockets: The folder of the hooks' sockets.
        sources: The files of the project.
    """

    def __init__(self, pids: Callable[[], Iterable[int]], sockets: Path, sources: SourceFiles) -> None:
        self._pids, self._sockets, self._sources = pids, sockets, sources
        self._previous: set[Stack] = set()
        self._senders: dict[Thread, Operation] = {}
        """The latest statement that each thread may have sent."""
        self._is_responsive = True
        self._waits = SocketWaits()

    def note_waiting_threads(self) -> None:
        """Learn which threads are inside a driver before the run, such as one that waits for a notification."""
        self._previous = self._stacks()

    def locate(self, operation: Operation, ports: Ports | None) -> CallSite | None:
        """Return the origin of a statement that has just arrived, and that no server has seen yet.

        ``ports`` are those of the statement's connection, if they are known.
        """
        statement = _described(operation, ports)
        if calls := self._ask(lambda pid: node_stacks_of(pid, self._sockets, statement)):
            # A callback or a timer begins a new stack, so the absence of the user's code proves nothing.
            return _agreed([self._sources.call_site(call)._replace(may_lack_callers=True) for call in calls])
        ports = ports if _may_read_own_response(operation) else None
        waits = self._wait_for_sender(ports)
        service, stacks = operation.point.service, self._stacks()
        waits |= self._waits.of_tasks(stacks)
        candidates = [stack for stack in stacks if stack.thread in waits and waits[stack.thread] == ports]
        is_certain = bool(candidates)
        if not is_certain:
            possible = [stack for stack in stacks if not _is_other_client(waits.get(stack.thread), ports)]
            candidates = [stack for stack in possible if self._may_send(stack, operation) and self._has_moved(stack)]
        self._previous = stacks
        self._senders |= {stack.thread: operation for stack in candidates}
        sites = {self._sources.call_site(stack) for stack in candidates}
        if service not in SQL_SERVICES and not is_certain:  # These drivers also have threads of their own.
            guesses = [site._replace(may_lack_callers=True) for site in sites if site.package_frames]
            return _agreed([site for site in sites if site.frames] or guesses)
        return _agreed(sites)

    def _wait_for_sender(self, ports: Ports | None) -> dict[Thread, Ports]:
        """Let the sender reach the line at which it waits, and return the connections for which threads are waiting.

        The sender may have lost its processor just after it has sent.
        """
        pids = list(self._pids())
        busy_at, deadline = cpu_time(pids) + _CPU_TIME_MAX, time.monotonic() + _WAIT_MAX
        while True:
            is_last_look = all(map(is_idle, pids)) or cpu_time(pids) >= busy_at or time.monotonic() >= deadline
            waits = self._waits.of_threads(pids)
            if is_last_look or ports in waits.values():
                return waits
            time.sleep(_WAIT_INTERVAL)

    def _stacks(self) -> set[Stack]:
        return self._ask(lambda pid: stacks_of(pid, self._sockets))

    def _ask(self, question: Callable[[int], list[Stack]]) -> set[Stack]:
        try:
            if self._is_responsive:
                return {stack for pid in self._pids() for stack in question(pid)}
        except OSError:
            self._is_responsive = False  # Each further attempt could delay the run by a timeout.
        return set()

    def _has_moved(self, stack: Stack) -> bool:
        """Return whether a thread has done anything since the previous statement. A loop returns to the same stack."""
        latest = self._senders.get(stack.thread)
        return stack not in self._previous or (latest is not None and latest.has_ended)

    def _may_send(self, stack: Stack, operation: Operation) -> bool:
        service, name = operation.point.service, operation.point.operation
        if service == "kafka" and name in _OTHER_KAFKA_CLIENT:
            other = re.compile(rf"(?:{DRIVERS[service]})(?:\.clients)?\.{_OTHER_KAFKA_CLIENT[name]}\b")
            if any(other.match(frame.module) for frame in stack.frames):
                return False
            frames = self._sources.call_site(stack).frames
            if name == "Produce" and frames and _AWAITS_RECORD.search(frames[0].code):
                return True
        return self._is_in_driver(stack, service)

    def _is_in_driver(self, stack: Stack, service: str) -> bool:
        if service not in DRIVERS or not stack.frames:
            return False
        driver = re.compile(rf"(?:{DRIVERS[service]})(?:\.|$)")
        functions = [frame.function.rpartition(".")[2] for frame in stack.frames if driver.match(frame.module)]
        if functions:
            # A pool replaces a broken connection in its own thread, just when the application sends its next statement.
            return service not in SQL_SERVICES or "connect" not in functions
        innermost, call = stack.frames[0], _CALLS_INTO_C.get(service)
        is_python = innermost.file.endswith(".py")
        return bool(call and is_python and call.search(self._sources.line(Path(innermost.file), innermost.line)))


def _agreed(sites: Collection[CallSite]) -> CallSite | None:
    """Return the site of the possible senders, as far as they all have the same one."""
    for distinct in (set(sites), {site._replace(package_frames=()) for site in sites}):
        if len(distinct) == 1:
            return distinct.pop()
    return None


def _described(operation: Operation, ports: Ports | None) -> Statement:
    service, request = operation.point.service, operation.request
    subjects = [name for selector in ("key", "topic", "path") for name in request.names.get(selector, ())]
    values = None
    if service == "redis" and request.capture:
        with suppress(ProtocolError):
            match ReplyParser().feed(request.capture.sent):
                case [[_, *arguments]]:
                    values = [value.decode(errors="replace") for value in arguments if isinstance(value, bytes)]
    return Statement(service, ports.client if ports else None, request.operation, "".join(subjects[:1]), values)


def _may_read_own_response(operation: Operation) -> bool:
    """Return False if every driver leaves the response to another thread or task, such as a subscription's listener."""
    point = operation.point
    return point.service not in ("kafka", "zookeeper") and not point.operation.endswith("SUBSCRIBE")


def _is_other_client(one: Ports | None, other: Ports | None) -> bool:
    """Return whether two connections are known, and are different connections to the same server."""
    return one is not None and other is not None and one.server == other.server and one.client != other.client

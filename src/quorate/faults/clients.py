"""Supports the faults that affect the client rather than its request: ``kill_client`` and ``expire``.

In this module, "session" also covers the membership of a Kafka group. To end a session, the interceptor sends the
request that the client would send, on the client's own connection. The request therefore reaches the right server with
the right credentials, even through a proxy.
"""

from collections.abc import Sequence
from functools import cached_property
from typing import Final, NamedTuple

from quorate.common.environment import Connection
from quorate.faults import processes
from quorate.faults.adapter import AnyAdapter
from quorate.faults.request import Request
from quorate.faults.rules import Rule

_SESSIONS_MAX: Final = 32
_PROCESSES_MAX: Final = 1000


Sessions = dict[str, Request]
"""Sessions, oldest first, each with its latest request."""
ProcessSessions = dict[str, Sessions]
"""Maps the identity of a process to those of its sessions that are not tied to a connection."""


class Process(NamedTuple):
    """A client's process. ``pid`` is 0 if it is unknown. ``identity`` stays unique even if the PID is reused."""

    pid: int
    identity: str


class Sender:
    """The client at the other end of one connection. ``identity`` names its process, if that is known in advance."""

    def __init__(
        self, adapter: AnyAdapter, connection: Connection, by_process: ProcessSessions, identity: str = ""
    ) -> None:
        self._identity = identity
        self.adapter = adapter
        self.addresses = connection.peer, connection.local
        """The client's address and the server's."""
        self.is_about_to_close = False
        """Whether a response was lost, and the connection will close after a short wait in real time."""
        self._by_process = by_process
        self._sessions: Sessions = {}
        """The sessions that this connection has used."""

    @cached_property
    def process(self) -> Process:
        """The client's process. The first use is expensive, and must happen while the client is connected."""
        pid = processes.pid_of(*self.addresses)
        return Process(pid, processes.identity(pid))

    @cached_property
    def _of_process(self) -> Sessions:
        if not (self.adapter.detached_sessions and (self._identity or self.process.pid)):
            return self._sessions
        sessions = self._by_process.setdefault(self._identity or self.process.identity, {})
        _trim(self._by_process, _PROCESSES_MAX)
        return sessions

    def note(self, request: Request) -> None:
        """Remember the sessions that a request uses, or forget those that it ends."""
        for session in request.sessions:
            _note(self._sessions, session, request)
            if self.adapter.detached_sessions:
                _note(self._of_process, session, request)

    def expirable(self, request: Request) -> Sequence[str]:
        """Return the sessions that ``expire`` would end if it were injected into ``request``."""
        if request.sessions or not self.adapter.detached_sessions:
            return () if request.ends_sessions else request.sessions
        alive = [session for session in self._sessions if session in self._of_process]
        return (alive or list(self._of_process))[-1:]

    def expire(self, request: Request) -> Sessions:
        """Forget the ``expirable`` sessions, and return a dict that maps each of them to ``request``."""
        sessions = self.expirable(request)
        for session in sessions:
            self._of_process.pop(session, None)
        return dict.fromkeys(sessions, request)

    def may_kill(self, rule: Rule) -> bool:
        return processes.may_kill(self.process.pid, rule.ancestor, rule.owner)

    def kill(self, rule: Rule) -> None:
        processes.kill(self.process.pid, *self.addresses, rule.ancestor, rule.owner)

    @property
    def attached_sessions(self) -> Sessions:
        """The sessions that are ended if the client is killed."""
        return {} if self.adapter.detached_sessions else self._sessions


def _note(known: Sessions, session: str, request: Request) -> None:
    is_new = known.pop(session, None) is None
    if not request.ends_sessions:
        known[session] = request
        if is_new:
            _trim(known, _SESSIONS_MAX)


def _trim(entries: Sessions | ProcessSessions, size: int) -> None:
    if len(entries) > size:
        del entries[next(iter(entries))]

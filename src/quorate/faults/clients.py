"""The faults that hit the sender of a request, and not the request itself: ``kill_client`` and ``expire``.

A session, here, is also a membership of a Kafka group. It is ended with the request that its client would send, on the
client's own connection. That reaches the right server with the right credentials, also through the proxy.

A killed process may have connections to any member. So its death is recorded in a file, which a member looks for when
a connection with a session closes.
"""

import os
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from quorate.common.environment import Connection
from quorate.faults import processes
from quorate.faults.adapter import Adapter, Request
from quorate.faults.rules import Rule

_SESSIONS_MAX: Final = 32
_PROCESSES_MAX: Final = 1000


class Clients:
    """The state that the senders of this process share. ``folder`` is the supervisor's private directory."""

    def __init__(self, folder: str) -> None:
        self.folder = folder
        self.sessions: dict[str, dict[str, Request]] = {}
        """By process, the sessions that do not belong to a connection."""


class Sender:
    """The client at the other end of one connection. It is created at the application's first request."""

    def __init__(self, clients: Clients, adapter: Adapter, connection: Connection) -> None:
        self._addresses = connection.peer, connection.local
        self.pid = processes.pid_of(*self._addresses)
        """The client's process, or 0 if it is unknown."""
        identity = processes.identity(self.pid)
        self._death_record = os.path.join(clients.folder, f"killed-{identity}")
        self._adapter = adapter
        self._sessions: dict[str, Request] = {}
        """The sessions that this connection has used, oldest first, each with its latest request."""
        self._of_process = self._sessions
        if adapter.detached_sessions and self.pid:
            self._of_process = clients.sessions.setdefault(identity, {})
            _trim(clients.sessions, _PROCESSES_MAX)

    def note(self, request: Request) -> None:
        """Remember the sessions that a request uses, or forget those that it ends."""
        for session in request.sessions:
            for known in (self._sessions, self._of_process):
                known.pop(session, None)
                if not request.ends_sessions:
                    known[session] = request
                    _trim(known, _SESSIONS_MAX)

    def expirable(self, request: Request) -> Sequence[str]:
        """Return the sessions that ``expire`` would end at a request."""
        if request.sessions or not self._adapter.detached_sessions:
            return () if request.ends_sessions else request.sessions
        alive = [session for session in self._sessions if session in self._of_process]
        return (alive or list(self._of_process))[-1:]

    def expire(self, request: Request) -> list[tuple[str, Request]]:
        """Forget the ``expirable`` sessions, and return each with the request."""
        sessions = self.expirable(request)
        for session in sessions:
            self._of_process.pop(session, None)
        return [(session, request) for session in sessions]

    def may_kill(self, rule: Rule) -> bool:
        return processes.may_kill(self.pid, rule.ancestor, rule.owner)

    def kill(self, rule: Rule) -> None:
        with suppress(OSError):  # Without the record, the sessions last until their timeouts.
            open(self._death_record, "wb").close()
        processes.kill(self.pid, *self._addresses, rule.ancestor, rule.owner)

    def abandoned(self) -> list[tuple[str, Request]]:
        """Return the connection's sessions, each with its latest request, if a rule has killed the process."""
        if self._sessions and not self._adapter.detached_sessions and os.path.exists(self._death_record):
            return list(self._sessions.items())
        return []


def _trim(entries: dict[str, Request] | dict[str, dict[str, Request]], size: int) -> None:
    if len(entries) > size:
        del entries[next(iter(entries))]

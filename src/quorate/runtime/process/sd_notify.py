"""Status reports to the service manager: whether this process is serving, and in which role.

The protocol is systemd's (sd_notify(3), sd_watchdog_enabled(3)): datagrams to the unix socket named by
``NOTIFY_SOCKET``. Both ``quorate up`` and a systemd unit with ``Type=notify`` and ``WatchdogSec=`` listen to it.
"""

import os
import socket

from quorate.common.environment import Environment, Timer
from quorate.common.time_units import MICROSECOND

SOCKET = "NOTIFY_SOCKET"
WATCHDOG = "WATCHDOG_USEC"
FAULTS = "QUORATE_FAULTS"
"""Quorate's own variable for fault injection (``runtime.net.faults``).

Its value is a socket's descriptor and the initial fault state, separated by a space.
"""
ELECTION = "X_QUORATE_ELECTION"
"""Quorate's own field of a report: the partitions that a broker has begun to lead. systemd ignores it."""
_WATCHDOG_PID = "WATCHDOG_PID"
ELECTING = "electing"
"""The role of a member that is not serving clients yet."""
PROXY = "proxy"
"""The role of the process that stands for a service's servers in ``quorate up --upstream``."""


class ServiceManager:
    """The connection to the service manager. Reports are discarded if there is none.

    The variables that are meant only for this process are removed from ``environment``.
    """

    def __init__(self, env: Environment, environment: os._Environ[str] = os.environ) -> None:
        self._env = env
        self._address = environment.pop(SOCKET, "")
        if self._address.startswith("@"):
            self._address = "\0" + self._address[1:]
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) if self._address else None
        if self._socket is not None:
            self._socket.setblocking(False)
        self._timer: Timer | None = None
        self._keep_alive = "WATCHDOG=1"
        microseconds = environment.pop(WATCHDOG, "")
        if environment.pop(_WATCHDOG_PID, str(os.getpid())) == str(os.getpid()) and microseconds.isdigit():
            # Report twice as often as required, because a report may be late.
            self._pause = int(microseconds) * MICROSECOND // 2
            self._beat()

    def role(self, role: str) -> None:
        """Report that the process now serves in ``role``, or is not serving if the role is ELECTING."""
        self._keep_alive = f"WATCHDOG=1\nSTATUS={role}"
        self._notify(f"STATUS={role}" if role == ELECTING else f"READY=1\nSTATUS={role}")

    def election(self, text: str) -> None:
        """Report an election that has not changed the process's role."""
        self._notify(f"{ELECTION}={text}")

    def ready(self) -> None:
        """Report that the process has started, whatever its role is."""
        self._notify("READY=1")

    def _beat(self) -> None:
        """Send a watchdog keep-alive, which shows that the event loop is running.

        It repeats the role, because a report is dropped while the listener's short queue is full.
        """
        self._notify(self._keep_alive)
        self._timer = self._env.call_at(self._env.next_period(self._pause or 1), self._beat)

    def _notify(self, text: str) -> None:
        if self._socket is None:
            return
        try:
            self._socket.sendto(text.encode(), self._address)
        except OSError:
            return  # the listener is gone or busy, which is no reason to stop serving

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._socket is not None:
            self._notify("STOPPING=1")
            self._socket.close()
            self._socket = None

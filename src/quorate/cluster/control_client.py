"""The client of ``cluster.control``: it injects faults into a running ``quorate up``, and queries its members."""

import json
import os
import socket
import threading
import time
from collections.abc import Iterable, Mapping
from typing import Any

from quorate.cluster import messages
from quorate.cluster.data_dir import CONTROL, refuse_foreign
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import QuorateError, UsageError
from quorate.faults import request_log
from quorate.faults.request_log import LoggedRequest
from quorate.faults.rule_text import never_fired
from quorate.runtime import real_clock

_TIMEOUT = 30 * SECOND
"""The socket timeout.

It is longer than the supervisor's timeout for a request, so a live supervisor always responds.
"""
_POLL_INTERVAL = 10 * MILLISECOND


class ClusterError(QuorateError):
    """The cluster rejected a request, or did not complete it in time."""


class SupervisorTimeoutError(ClusterError):
    """The supervisor exists, but did not respond."""


class ControlClient:
    """A thread-safe control connection. Raises UsageError if no ``quorate up`` is running in ``data_dir``."""

    def __init__(self, data_dir: str) -> None:
        refuse_foreign(data_dir)
        self._data_dir = data_dir
        self._turn = threading.Lock()
        self._is_awaiting_response = False
        """Stays true if a request times out or is interrupted. Its response may then still arrive."""
        self.faults: list[tuple[float, str]] = []
        """The injected faults: the time in seconds since the Unix epoch, and a description."""
        self.own_rules: set[int] = set()
        """The ids of the fault rules that are removed when the current test ends."""
        self.unreported: list[str] = []
        """Messages about rules that never fired, kept for later because their ``with`` blocks raised an exception."""
        try:
            with open(os.path.join(data_dir, CONTROL), encoding="utf-8") as file:
                self.path = file.read()
                """The path of the control socket."""
            self._socket = self._connect()
        except OSError, ValueError:
            raise UsageError(
                f"no `quorate up` runs with the data folder {data_dir}; name one with --data-dir"
            ) from None

    def _connect(self) -> socket.socket:
        # After a crash the file with the path remains, and another user could create a socket at that path.
        if os.stat(self.path).st_uid != os.geteuid():
            raise PermissionError(self.path)
        connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        connection.settimeout(_TIMEOUT / SECOND)
        try:
            connection.connect(self.path)
        except OSError:
            connection.close()
            raise
        return connection

    def send(self, command: messages.Command) -> None:
        """Send a command, and wait until it has taken effect.

        Like all requests, this raises ClusterError on failure.
        """
        self._exchange(command)

    def members(self, service: str | None = None) -> list[messages.MemberStatus]:
        """Return the members of ``service``, or of all services if it is None."""
        everyone = map(messages.MemberStatus._make, self._exchange(messages.Members()))
        return [member for member in everyone if service in (None, member.service)]

    def events(self) -> list[messages.Event]:
        return [messages.Event(*event) for event in self._exchange(messages.Events())]

    def describe(self) -> messages.Access:
        return messages.Access(*self._exchange(messages.Describe()))

    def rules(self) -> list[dict[str, Any]]:
        return list(self._exchange(messages.Rules()))

    def add_rule(self, /, **fields: object) -> dict[str, Any]:
        return dict(self._exchange(messages.AddRule(fields)))

    def remove_rules(self, id: int | str | None = None) -> list[dict[str, Any]]:
        return list(self._exchange(messages.RemoveRules(id)))

    def _exchange(self, request: messages.Request) -> Any:
        began = real_clock.wall()
        response = {"error": "", "accepted": True}
        try:
            response = self._response(request)
        finally:
            # A refused fault has no effect. One that is accepted may have an effect, even if it fails.
            if isinstance(request, messages.Fault) and ("ok" in response or "accepted" in response):
                self.faults.append((began, messages.summary(request) + ("" if "ok" in response else " (unconfirmed)")))
        if "error" in response:
            raise ClusterError(response["error"])
        return response["ok"]

    def _response(self, request: messages.Request) -> dict[str, Any]:
        with self._turn:
            try:
                if self._is_awaiting_response:
                    # Use a new connection, so that the late response is not taken for the response to this request.
                    self._socket.close()
                    self._socket = self._connect()
                self._is_awaiting_response = True
                self._socket.sendall(messages.encode(request))
                line = b""
                while not line.endswith(b"\n"):
                    data = self._socket.recv(1 << 16)
                    if not data:
                        raise ClusterError("`quorate up` has ended")
                    line += data
            except TimeoutError:
                raise SupervisorTimeoutError(
                    f"`quorate up` in {os.path.realpath(self._data_dir)} did not respond "
                    f"within {_TIMEOUT / SECOND:g} s; it may be suspended"
                ) from None
            except OSError as error:
                raise ClusterError(f"`quorate up` does not respond: {error}") from None
            self._is_awaiting_response = False
        return dict(json.loads(line))

    def requests(self, service: str | None = None, since: float | None = None) -> list[LoggedRequest]:
        """Return the application's requests, oldest first. Raises ClusterError.

        Args:
            service: The service whose requests are returned. The default is all.
            since: The earliest time, in seconds since the Unix epoch. The default is that of the service's last reset.
        """
        log = messages.RequestLogs(*self._exchange(messages.Requests()))
        logged = request_log.read(log.folder, log.members, log.cleared if since is None else {})
        return [each for each in logged if service in (None, each.service) and each.time >= (since or 0)]

    def never_fired(self, rules: Iterable[Mapping[str, Any]]) -> str | None:
        """Return a message about those of ``rules`` that never fired, or None if all fired. Raises ClusterError."""
        failures = [never_fired(row, self.requests(row["service"])) for row in rules if not row["fired"]]
        return "\n".join(failures) or None

    def wait_for_rule(self, id_: object, timeout: float) -> str | None:
        """Wait until a rule has fired, and return None.

        If the rule has not fired after ``timeout`` seconds, return the message from ``never_fired``.

        Raises:
            ClusterError: There is no such rule.
        """
        until = real_clock.monotonic() + timeout
        while True:
            rule = next((row for row in self.rules() if str(row["id"]) == str(id_)), None)
            if rule is None:
                raise ClusterError(f"there is no rule {str(id_)[:40]}")
            if rule["fired"] or not real_clock.monotonic() < until:
                return self.never_fired([rule])
            time.sleep(_POLL_INTERVAL / SECOND)

    def remove_own_rules(self, only: int | None = None) -> list[dict[str, Any]]:
        """Remove the rules in ``own_rules``, and return their descriptions. Raises ClusterError.

        If ``only`` is given, only the rule with that id is removed.
        """
        ids = {id_ for id_ in self.own_rules if only in (None, id_)}
        self.own_rules -= ids
        listed = [row["id"] for row in self.rules() if row["id"] in ids] if ids else []
        return [row for id_ in listed for row in self.remove_rules(id=id_)]

    def close(self) -> None:
        self._socket.close()

"""A blocking client for the admin API of key-value store members on this machine, over their unix sockets."""

import glob
import http.client
import json
import os
import socket
import time
from collections.abc import Callable
from typing import Any

from quorate.common import toml
from quorate.errors import QuorateError, UsageError
from quorate.runtime.net import unix_socket

_SOCKET = "admin.sock"
_PREFIX = "/quorate/v1/"
_STATUS_SECONDS = 5.0
_GRACE_SECONDS = 5.0
"""After what a change may take; then its leader is taken for dead."""
_LEADER_SECONDS = 40.0
"""For somebody to lead, or to answer."""
_PAUSE_SECONDS = 0.2
_NO_LEADER = 503
_WRONG = 400
_AGAIN = "then the same command may be given again: it goes on where this one ended"


def sockets(layout: str) -> list[str]:
    """Where members that run here may be asked. ``layout``: a data folder, or a member's configuration file. Raises UsageError."""
    folder = layout
    if not os.path.isdir(layout):
        folder = os.path.join(
            os.path.dirname(os.path.abspath(layout)), toml.read(layout).table("node").text("data_dir")
        )
    own = os.path.join(folder, _SOCKET)
    found = (
        [own]
        if os.path.exists(own)
        else sorted(glob.glob(os.path.join(glob.escape(folder), "kv", "*", "data", _SOCKET)))
    )
    if not found:
        raise UsageError(
            f"no member of a store has run in {folder}: name the data folder of one that runs here with --data-dir, or its configuration with --file"
        )
    return found


class AdminClient:
    """Known by the sockets of some members. ``seconds``: what a change may take in a group."""

    def __init__(self, sockets: list[str], seconds: float) -> None:
        self._sockets = sockets
        self._seconds = seconds

    def status(self) -> dict[str, Any]:
        """Of the first member that answers. Raises QuorateError."""
        status, body = self._request("GET", "status", _STATUS_SECONDS)
        if status != http.client.OK or not isinstance(body, dict):
            raise QuorateError(f"the member answers with status {status}")
        return body

    def groups(self) -> list[int]:
        return [group["group"] for group in self.status()["groups"]]

    def leader(self, group: int) -> int:
        """Waits until there is one. Raises QuorateError."""

        def poll() -> int | None:
            known = next(found for found in self.status()["groups"] if found["group"] == group)
            return known["leader"] or None

        found = self._until(poll, _LEADER_SECONDS)
        if found is None:
            raise QuorateError(f"group {group} has no leader")
        return int(found)

    def _until(self, poll: Callable[[], Any], seconds: float) -> Any:
        deadline = time.monotonic() + seconds
        while True:
            found = poll()
            if found is not None or time.monotonic() > deadline:
                return found
            # who answered may be cut off from the others, or removed: another one is asked first
            self._sockets = [*self._sockets[1:], *self._sockets[:1]]
            time.sleep(_PAUSE_SECONDS)

    def change(self, group: int, method: str, path: str, body: dict[str, str] | None = None) -> None:
        """Have it made by the group's leader, whoever it is by then. Raises QuorateError with what it says."""
        reason = ""

        def attempt() -> bool | None:
            nonlocal reason
            try:
                status, response = self._request(method, path, self._seconds + _GRACE_SECONDS, body)
            except QuorateError as error:
                reason = str(error)
                return None
            if status == http.client.OK:
                return True
            reason = response.get("error", "") if isinstance(response, dict) else str(response)
            if status == _NO_LEADER:
                return None
            raise QuorateError(f"group {group}: {reason}" if status == _WRONG else f"group {group}: {reason}; {_AGAIN}")

        if self._until(attempt, self._seconds + _LEADER_SECONDS) is None:
            raise QuorateError(f"group {group}: {reason}; {_AGAIN}")

    def _request(self, method: str, path: str, seconds: float, body: dict[str, str] | None = None) -> tuple[int, Any]:
        """The first member that can be reached. Raises QuorateError."""
        reasons = []
        for address in self._sockets:
            connection = UnixHttpConnection(address, seconds)
            try:
                connection.request(method, _PREFIX + path, None if body is None else json.dumps(body))
                response = connection.getresponse()
                data = response.read(1 << 20)
            except (OSError, http.client.HTTPException) as error:
                reasons.append(f"{address}: {(getattr(error, 'strerror', None) or str(error)).lower()}")
                continue
            finally:
                connection.close()
            # another one may be stopped, and keep whoever asks it waiting
            self._sockets = [address, *[other for other in self._sockets if other != address]]
            try:
                return response.status, json.loads(data)
            except ValueError:
                return response.status, data.decode("utf-8", "replace").strip()
        raise QuorateError(f"no member answers: {'; '.join(reasons)}")


class UnixHttpConnection(http.client.HTTPConnection):
    """HTTP over a member's socket."""

    sock: socket.socket

    def __init__(self, path: str, seconds: float) -> None:
        super().__init__("localhost", timeout=seconds)
        self._path = path
        self._seconds = seconds

    def connect(self) -> None:
        self.sock = unix_socket.connect(self._path, self._seconds)

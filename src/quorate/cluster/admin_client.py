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
from quorate.common.time_units import SECOND
from quorate.errors import QuorateError, UsageError
from quorate.runtime.net import unix_socket

_SOCKET = "admin.sock"
_PREFIX = "/quorate/v1/"
_STATUS_TIMEOUT = 5 * SECOND
_GRACE = 5 * SECOND
"""The extra time to wait after a membership change's timeout. The client then considers the leader dead."""
_LEADER_TIMEOUT = 40 * SECOND
"""The time to wait for a leader to be elected, or to respond."""
_NO_LEADER = 503
_BAD_REQUEST = 400
_RETRY_HINT = "then run the same command again to resume"


def sockets(path: str) -> list[str]:
    """Return the admin sockets of the members on this machine.

    Args:
        path: A data directory, or a member's configuration file.

    Raises:
        UsageError: No socket was found.
    """
    folder = path
    if not os.path.isdir(path):
        folder = os.path.join(os.path.dirname(os.path.abspath(path)), toml.read(path).table("node").text("data_dir"))
    own = os.path.join(folder, _SOCKET)
    found = (
        [own]
        if os.path.exists(own)
        else sorted(glob.glob(os.path.join(glob.escape(folder), "kv", "*", "data", _SOCKET)))
    )
    if not found:
        raise UsageError(
            f"no member of a store has run in {folder}: name the data folder of one that runs here with --data-dir, "
            "or its configuration with --file"
        )
    return found


class AdminClient:
    """A client that tries several members' ``sockets``. ``seconds`` is the timeout for a change."""

    def __init__(self, sockets: list[str], seconds: float) -> None:
        self._sockets = sockets
        self._seconds = seconds

    def status(self) -> dict[str, Any]:
        """Return the status from the first member that responds. Raises QuorateError."""
        status, body = self._request("GET", "status", _STATUS_TIMEOUT / SECOND)
        if status != http.client.OK or not isinstance(body, dict):
            raise QuorateError(f"the member responded with status {status}")
        return body

    def leader(self) -> int:
        """Return the ID of the leader, waiting until there is one. Raises QuorateError."""
        found = self._until(lambda: self.status()["leader"] or None, _LEADER_TIMEOUT / SECOND)
        if found is None:
            raise QuorateError("the store has no leader")
        return int(found)

    def _until(self, poll: Callable[[], Any], seconds: float) -> Any:
        deadline = time.monotonic() + seconds
        while True:
            found = poll()
            if found is not None or time.monotonic() > deadline:
                return found
            # The member that responded may be partitioned or removed, so try another one first.
            self._sockets = [*self._sockets[1:], *self._sockets[:1]]
            time.sleep(0.2)

    def change(self, method: str, path: str, body: dict[str, str] | None = None) -> None:
        """Send a membership change, retrying until the current leader accepts it. Raises QuorateError."""
        reason = ""

        def attempt() -> bool | None:
            nonlocal reason
            try:
                status, response = self._request(method, path, self._seconds + _GRACE / SECOND, body)
            except QuorateError as error:
                reason = str(error)
                return None
            if status == http.client.OK:
                return True
            reason = response.get("error", "") if isinstance(response, dict) else str(response)
            if status == _NO_LEADER:
                return None
            raise QuorateError(reason if status == _BAD_REQUEST else f"{reason}; {_RETRY_HINT}")

        if self._until(attempt, self._seconds + _LEADER_TIMEOUT / SECOND) is None:
            raise QuorateError(f"{reason}; {_RETRY_HINT}")

    def _request(self, method: str, path: str, seconds: float, body: dict[str, str] | None = None) -> tuple[int, Any]:
        """Send a request to the first reachable member, and return the status and body. Raises QuorateError."""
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
            # Prefer this member from now on. Another one may be paused, and would make each request wait.
            self._sockets = [address, *[other for other in self._sockets if other != address]]
            try:
                return response.status, json.loads(data)
            except ValueError:
                return response.status, data.decode("utf-8", "replace").strip()
        raise QuorateError(f"no member responds: {'; '.join(reasons)}")


class UnixHttpConnection(http.client.HTTPConnection):
    """An HTTP connection over a member's unix socket."""

    sock: socket.socket

    def __init__(self, path: str, seconds: float) -> None:
        super().__init__("localhost", timeout=seconds)
        self._path = path
        self._seconds = seconds

    def connect(self) -> None:
        self.sock = unix_socket.connect(self._path, self._seconds)

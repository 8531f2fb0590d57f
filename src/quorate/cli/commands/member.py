"""``quorate member``: who the members of a cluster are, and how they become others.

It asks a member that runs on this machine, over the unix socket in its data folder. A cluster's groups (one for each shard)
have their own leaders; a change is made in one group after the other, by each one's leader. Whatever fails may be asked for
again by the same command: what is done stays as it is, and the rest is gone on with.
"""

import argparse
import glob
import http.client
import json
import os
import socket
import sys
import time
from collections.abc import Callable
from typing import Any

from quorate.common import toml
from quorate.common.address import is_host_port
from quorate.common.text_table import table
from quorate.errors import QuorateError, UsageError
from quorate.kv.protocol.coordinator_auth import coordinators_key
from quorate.runtime.disk.secret_files import make_key, read_keys
from quorate.runtime.net import unix_socket

_SOCKET = "admin.sock"
_PREFIX = "/quorate/v1/"
_STATUS_SECONDS = 5.0
_GRACE_SECONDS = 5.0
"""After what a change may take; then its leader is taken for dead."""
_LEADER_SECONDS = 40.0
"""For somebody to lead, or to answer."""
_PAUSE_SECONDS = 0.2
_DAY_SECONDS = 86_400
_NO_LEADER = 503
_WRONG = 400
_AGAIN = "then the same command may be given again: it goes on where this one ended"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    where = argparse.ArgumentParser(add_help=False)
    place = where.add_mutually_exclusive_group()
    place.add_argument(
        "--data-dir",
        metavar="DIR",
        default="./data",
        help="the data folder of `quorate up`, or of a member that runs here (default: ./data)",
    )
    place.add_argument("--file", metavar="FILE.toml", help="the configuration of a member that runs here")
    where.add_argument(
        "--timeout",
        type=float,
        default=30.0,
        metavar="SECONDS",
        help="how long a new member may take to catch up, in each group (default: %(default)g)",
    )
    actions = parser.add_subparsers(dest="action", metavar="ACTION", required=True)
    actions.add_parser("list", parents=[where], help="show the members of every group and who leads")
    add = actions.add_parser("add", parents=[where], help="add a member, which has to run already")
    replace = actions.add_parser(
        "replace", parents=[where], help="add a member, then remove the one whose place it takes"
    )
    replace.add_argument("old", type=int, metavar="OLD", help="the number of the member to remove; it may be dead")
    for sub in (add, replace):
        sub.add_argument("id", type=int, metavar="ID", help="the new member's number, which no member had before")
        for name in ("peer", "client", "http"):
            sub.add_argument(f"--{name}", metavar="HOST:PORT", required=True, help=f"its {name} address")
    remove = actions.add_parser("remove", parents=[where], help="remove a member; it may be dead")
    remove.add_argument("id", type=int, metavar="ID")
    lead = actions.add_parser(
        "lead", parents=[where], help="let a member lead every group, before another is restarted, say"
    )
    lead.add_argument("id", type=int, metavar="ID")
    key = actions.add_parser("key", help="make the key by which the members of a cluster know each other")
    key.add_argument("key", metavar="FILE", help="the new file; copy it to every member's host (docs/kv.md)")
    key.add_argument(
        "--for-coordinators",
        metavar="KEY",
        help="make the key by which coordinators of transactions prove themselves to the members that have the cluster's key KEY",
    )


def run(arguments: argparse.Namespace) -> int:
    """Raises UsageError, QuorateError."""
    if arguments.action == "key":
        cluster = arguments.for_coordinators
        make_key(arguments.key, [coordinators_key(key) for key in read_keys(cluster)] if cluster else ())
        return 0
    if not 0 < arguments.timeout <= _DAY_SECONDS:
        raise UsageError(
            f"--timeout: expected more than 0 and at most {_DAY_SECONDS} seconds, found {arguments.timeout:g}"
        )
    cluster = Cluster(sockets(arguments.file or arguments.data_dir), arguments.timeout)
    query = f"?timeout_ms={int(arguments.timeout * 1000)}"
    if arguments.action == "list":
        _list(cluster)
        return 0
    for group in cluster.groups():
        if arguments.action in ("add", "replace"):
            given = {name: getattr(arguments, name) for name in ("peer", "client", "http")}
            for text in given.values():
                if not is_host_port(text):
                    raise UsageError(f"{text!r} is no address, expected host:port")
            cluster.change(group, "PUT", f"groups/{group}/members/{arguments.id}{query}", given)
        if arguments.action in ("remove", "replace"):
            gone = arguments.old if arguments.action == "replace" else arguments.id
            cluster.change(group, "DELETE", f"groups/{group}/members/{gone}{query}")
        if arguments.action == "lead" and cluster.leader(group) != arguments.id:
            cluster.change(group, "PUT", f"groups/{group}/leader/{arguments.id}")
    _list(cluster)
    return 0


def sockets(place: str) -> list[str]:
    """Where members that run here may be asked. ``place``: a data folder, or a member's configuration file. Raises UsageError."""
    folder = place
    if not os.path.isdir(place):
        folder = os.path.join(os.path.dirname(os.path.abspath(place)), toml.read(place).table("node").text("data_dir"))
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


def _list(cluster: "Cluster") -> None:
    rows = [("group", "member", "role", "peer", "client", "http")]
    status = cluster.status()
    for group in status["groups"]:
        leader = cluster.leader(group["group"])
        for member in group["members"]:
            role = "leader" if member["id"] == leader else "follower"
            rows.append(
                (
                    str(group["group"]),
                    str(member["id"]),
                    role,
                    *[member.get(name, "-") for name in ("peer", "client", "http")],
                )
            )
    sys.stdout.write(table(rows))


class Cluster:
    """Known by the sockets of some members. ``seconds``: what a change may take in a group."""

    def __init__(self, sockets: list[str], seconds: float) -> None:
        self._sockets = sockets
        self._seconds = seconds

    def status(self) -> dict[str, Any]:
        """Of the first member that answers. Raises QuorateError."""
        status, body = self._ask("GET", "status", _STATUS_SECONDS)
        if status != http.client.OK or not isinstance(body, dict):
            raise QuorateError(f"the member answers with status {status}")
        return body

    def groups(self) -> list[int]:
        return [group["group"] for group in self.status()["groups"]]

    def leader(self, group: int) -> int:
        """Waits until there is one. Raises QuorateError."""

        def look() -> int | None:
            known = next(found for found in self.status()["groups"] if found["group"] == group)
            return known["leader"] or None

        found = self._until(look, _LEADER_SECONDS)
        if found is None:
            raise QuorateError(f"group {group} has no leader")
        return int(found)

    def _until(self, look: Callable[[], Any], seconds: float) -> Any:
        deadline = time.monotonic() + seconds
        while True:
            found = look()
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
                status, answer = self._ask(method, path, self._seconds + _GRACE_SECONDS, body)
            except QuorateError as error:
                reason = str(error)
                return None
            if status == http.client.OK:
                return True
            reason = answer.get("error", "") if isinstance(answer, dict) else str(answer)
            if status == _NO_LEADER:
                return None
            raise QuorateError(f"group {group}: {reason}" if status == _WRONG else f"group {group}: {reason}; {_AGAIN}")

        if self._until(attempt, self._seconds + _LEADER_SECONDS) is None:
            raise QuorateError(f"group {group}: {reason}; {_AGAIN}")

    def _ask(self, method: str, path: str, seconds: float, body: dict[str, str] | None = None) -> tuple[int, Any]:
        """The first member that can be reached. Raises QuorateError."""
        reasons = []
        for address in self._sockets:
            connection = Connection(address, seconds)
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


class Connection(http.client.HTTPConnection):
    """HTTP over a member's socket."""

    sock: socket.socket

    def __init__(self, path: str, seconds: float) -> None:
        super().__init__("localhost", timeout=seconds)
        self._path = path
        self._seconds = seconds

    def connect(self) -> None:
        self.sock = unix_socket.connect(self._path, self._seconds)

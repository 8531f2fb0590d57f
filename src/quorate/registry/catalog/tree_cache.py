"""A part of the ensemble's tree, followed: every node below a path is read once, and again whenever a watch tells that it changed.

Reads are made in rounds. A round reads all that changed before it began, and its findings are given out together, so that whoever looks at them sees no
state that never was. The first round on each connection reads everything: what happened without a connection, no watch tells.

A server tells of a change before it answers a request that comes after it. So ``after`` can promise that what was written or synced before is in the findings.
"""

import logging
from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from quorate.zookeeper.client import Reply, UnsentError, requests
from quorate.zookeeper.client.requests import Request, Stat, WatchedEvent
from quorate.zookeeper.client.session import Done
from quorate.zookeeper.protocol.constants import Code

log = logging.getLogger(__name__)

_IN_FLIGHT_MAX = 500
"""Reads that wait for their replies."""


class ChildData(NamedTuple):
    """A node as it is now. Without a ``stat`` it is gone; ``zxid`` is then that of the last change among the children of the nearest parent that is left."""

    path: str
    """Relative to the root, without a slash at its start."""
    data: bytes
    stat: Stat | None
    zxid: int


class _Round:
    """The reads of one round and what came of them."""

    def __init__(self, whole: bool) -> None:
        self.whole = whole
        self.reads: deque[tuple[Request, Done]] = deque()
        self.open = 0
        self.nodes: dict[str, tuple[bytes, Stat] | None] = {}
        """By whole path; None for one that is gone."""
        self.requested: set[str] = set()
        self.denied = False
        """Something could not be seen that has to be."""


class TreeCache:
    """``submit`` sends a request as the client does. ``listener`` gets the findings; with True they are all that there is.

    ``own``: it is useless to see only some of the nodes, as others' access lists may want it.
    """

    def __init__(
        self,
        root: str,
        submit: Callable[[Request, Done], None],
        soon: Callable[[Callable[[], None]], None],
        listener: Callable[[list[ChildData], bool], None],
        own: bool = True,
    ) -> None:
        self.root = root
        self._own = own
        self.connected = False
        self._submit = submit
        self._soon = soon
        self._listener = listener
        self._changed: dict[str, None] = {}
        self._waiting: list[Callable[[bool], None]] = []
        """For the end of the next round."""
        self._ending: list[Callable[[bool], None]] = []
        """For the end of this one."""
        self._round: _Round | None = None
        self._whole = False
        self._scheduled = False

    # ---- the connection

    def open(self) -> None:
        """There is a new connection to a server."""
        self.connected = True
        self._whole = True
        self._changed.clear()
        self._round = None
        try:
            self._submit(requests.add_watch(self.root, recursive=True), self._watched)
        except UnsentError as error:
            log.warning("%s cannot be watched: %s", self.root, error)
            return
        self._schedule()

    def _watched(self, reply: Reply) -> None:
        if reply.code not in (0, Code.CONNECTION_LOSS):
            log.error(
                "%s cannot be watched: error %d, expected a server that is ZooKeeper 3.6 or later",
                self.root,
                reply.code,
            )

    def close(self) -> None:
        """The connection is lost."""
        self.connected = False
        self._round = None
        self._fail_waiters()

    def _fail_waiters(self) -> None:
        callback = self._ending + self._waiting
        self._ending, self._waiting = [], []
        for done in callback:
            done(False)

    def event(self, event: WatchedEvent) -> None:
        """A watch fired."""
        if event.path == self.root or event.path.startswith(f"{self.root}/"):
            self._changed[event.path] = None
            self._schedule()

    def behind(self, path: str) -> bool:
        """Whether the node at this whole path waits for a round to end, so that its latest finding may be old."""
        return path in self._changed or (self._round is not None and path in self._round.requested)

    def after(self, done: Callable[[bool], None]) -> None:
        """Call ``done(True)`` once the findings include all that the server told of until now; ``done(False)`` if the connection is lost before."""
        if not self.connected:
            done(False)
        elif self._changed or self._whole:
            self._waiting.append(done)
            self._schedule()
        elif self._round is not None:
            self._ending.append(done)
        else:
            done(True)

    # ---- rounds

    def _schedule(self) -> None:
        """Begin a round once all events that came together are handled."""
        if not self._scheduled and self._round is None:
            self._scheduled = True
            self._soon(self._begin)

    def _begin(self) -> None:
        self._scheduled = False
        if self._round is not None or not self.connected:
            return
        round = self._round = _Round(self._whole)
        self._ending, self._waiting = self._waiting, []
        changed, self._changed, self._whole = self._changed, {}, False
        for path in [self.root] if round.whole else changed:
            self._read(round, path)
        self._send_reads(round)

    def _read(self, round: _Round, path: str) -> None:
        if path in round.requested:
            return
        round.requested.add(path)

        def found(reply: Reply) -> None:
            if reply.code == 0:
                round.nodes[path] = reply.value
                if round.whole and reply.value[1].num_children:
                    round.reads.append(
                        (requests.get_children(path), lambda children: self._list(round, path, children))
                    )
            elif reply.code == Code.NO_NODE:
                round.nodes[path] = None
                if path != "/" and not round.whole:
                    # its parent knows when
                    self._read(round, path.rpartition("/")[0] or "/")
            elif reply.code == Code.NO_AUTH and self._own:
                if not round.denied:
                    log.error("%s is closed to this member: expected the credentials with which it was made", path)
                round.denied = True
            else:
                log.warning("%s cannot be read: error %d", path, reply.code)

        round.reads.append((requests.get_data(path), found))

    def _list(self, round: _Round, path: str, reply: Reply) -> None:
        if reply.code == 0:
            for name in reply.value[0]:
                self._read(round, f"{path}/{name}")

    def _send_reads(self, round: _Round) -> None:
        while round.reads and round.open < _IN_FLIGHT_MAX:
            request, found = round.reads.popleft()

            def on_reply(reply: Reply, found: Done = found) -> None:
                if round is self._round and reply.code != Code.CONNECTION_LOSS:
                    round.open -= 1
                    found(reply)
                    self._send_reads(round)

            round.open += 1
            try:
                self._submit(request, on_reply)
            except UnsentError as error:
                # the connection is about to end, and the next one begins anew
                log.info("reading %s was interrupted: %s", self.root, error)
                return
        if not round.open and not round.reads:
            self._end(round)

    def _end(self, round: _Round) -> None:
        self._round = None
        if round.denied:
            # all is read again, should it be opened
            self._whole = True
            self._fail_waiters()
            return
        skip = len(self.root) + 1
        found = []
        for path, node in round.nodes.items():
            if path.startswith(self.root):
                if node is None:
                    found.append(ChildData(path[skip:], b"", None, self._deletion_zxid(round, path)))
                else:
                    found.append(ChildData(path[skip:], *node, max(node[1].mzxid, node[1].pzxid)))
        found.sort(key=lambda node: node.zxid)
        ending, self._ending = self._ending, []
        self._listener(found, round.whole)
        for done in ending:
            done(True)
        if self._changed or self._waiting:
            self._schedule()

    def _deletion_zxid(self, round: _Round, path: str) -> int:
        while path != "/":
            path = path.rpartition("/")[0] or "/"
            parent = round.nodes.get(path)
            if parent is not None:
                return parent[1].pzxid
        return 0

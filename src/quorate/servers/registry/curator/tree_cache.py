"""Follows a subtree of the ensemble, like Curator's ``TreeCache``.

Every znode below the root is read once, and again whenever a watch reports a change. Reads run in rounds. A round reads
everything that changed before it began and delivers the results as one batch. If the results may show only a part of a
multi (a ZooKeeper transaction), the round first makes another pass over what has changed meanwhile. The first round on
each connection reads the whole subtree, because watches do not report changes that happened while disconnected.

A server sends a watch event before its reply to any later request. ``after`` can therefore guarantee that earlier
writes and syncs have been delivered. For the same reason, the result of this client's write can replace a read.
"""

import logging
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from typing import NamedTuple

from quorate.clients.zookeeper import Reply, UnsentError, requests
from quorate.clients.zookeeper.requests import Request, Stat, WatchedEvent
from quorate.clients.zookeeper.session import Done
from quorate.servers.zookeeper.protocol.constants import Code, Op

log = logging.getLogger(__name__)

_IN_FLIGHT_MAX = 500
"""The maximum number of outstanding reads."""
_PASSES_MAX = 8
"""The maximum number of passes in a round, so that a znode that changes all the time cannot hold back the others."""


class ChildData(NamedTuple):
    """The current state of a znode. If ``stat`` is None, the znode was deleted."""

    path: str
    """The path relative to the root, without a leading slash."""
    data: bytes
    stat: Stat | None


BatchListener = Callable[[list[ChildData], bool], Iterator[None] | None]
"""Receives a batch, and True if it is the whole subtree.

A generator continues in the next event loop iteration after each ``yield``, and the round lasts until it ends. If the
connection is lost meanwhile, the generator is abandoned, and the next batch is the whole subtree.
"""


class _Round:
    """The reads of one round and their results."""

    def __init__(self, whole: bool) -> None:
        self.whole = whole
        self.reads: deque[tuple[Request, Done]] = deque()
        self.open = 0
        self.nodes: dict[str, tuple[bytes, Stat] | None] = {}
        """The results by absolute path; None for a deleted znode."""
        self.passes = 0
        self.read_paths: set[str] = set()
        """The paths of the current pass."""


class _Write:
    """A write in flight, and the number of events that have arrived for its path since it was sent."""

    events = 0


class TreeCache:
    """Reads and watches the znodes below ``root``.

    Args:
        root: The path of the subtree.
        submit: Sends a request to the ensemble.
        soon: Schedules a call on the event loop.
        listener: Receives each batch.
    """

    def __init__(
        self,
        root: str,
        submit: Callable[[Request, Done], None],
        soon: Callable[[Callable[[], None]], None],
        listener: BatchListener,
    ) -> None:
        self.root = root
        self._prefix = f"{root}/"
        self.connected = False
        self._submit = submit
        self._soon = soon
        self._listener = listener
        self._changed: dict[str, tuple[bytes, Stat] | None] = {}
        """The paths for the next round, each with its state if that is known from a write."""
        self._writes: dict[str, _Write] = {}
        self._waiting: list[Callable[[bool], None]] = []
        """The callbacks that wait for the end of the next round."""
        self._ending: list[Callable[[bool], None]] = []
        """The callbacks that wait for the end of the current round."""
        self._round: _Round | None = None
        self._needs_full_read = False
        self._scheduled = False

    # ---- the connection

    def open(self) -> None:
        """Set the watch on a new connection, and schedule a full read."""
        self.connected = True
        self._needs_full_read = True
        self._changed.clear()
        self._writes.clear()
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
                "%s cannot be watched: error %d, expected ZooKeeper 3.6 or later",
                self.root,
                reply.code,
            )

    def close(self) -> None:
        """Handle the loss of the connection."""
        self.connected = False
        self._round = None
        self._fail_waiters()

    def _fail_waiters(self) -> None:
        callback = self._ending + self._waiting
        self._ending, self._waiting = [], []
        for done in callback:
            done(False)

    def event(self, event: WatchedEvent) -> None:
        """Handle a watch event."""
        if self.covers(event.path):
            self._changed[event.path] = None
            if event.path in self._writes:
                self._writes[event.path].events += 1
            self._schedule()

    def covers(self, path: str) -> bool:
        """Return whether the absolute path is in the subtree."""
        return path.startswith(self._prefix) or path == self.root

    def track(self, request: Request, written: Mapping[str, bytes], events: int, done: Done) -> Done:
        """Wrap the callback of a write, so that the cache can use the write's result instead of reading the znode.

        The znode is still read if another change may have followed the write.

        ``written`` maps each path to the data that it has after ``request``. ``events`` is the number of watch events
        that the request causes for each path. The request must return the Stat of each path. In a multi, the Stats
        must be the last values, in the order of ``written``.
        """
        writes = {path: _Write() for path in written}
        self._writes.update(writes)

        def on_reply(reply: Reply) -> None:
            for index, (path, write) in enumerate(writes.items(), -len(writes)):
                if self._writes.get(path) is write:
                    del self._writes[path]
                    if reply.code == 0 and write.events == events and path in self._changed:
                        stat = reply.value[index] if request.op == Op.MULTI else reply.value
                        self._changed[path] = written[path], stat
            done(reply)

        return on_reply

    def after(self, done: Callable[[bool], None]) -> None:
        """Call ``done(True)`` once all events so far are delivered, or ``done(False)`` on a connection loss."""
        if not self.connected:
            done(False)
        elif self._changed or self._needs_full_read:
            self._waiting.append(done)
            self._schedule()
        elif self._round is not None:
            self._ending.append(done)
        else:
            done(True)

    # ---- rounds

    def _schedule(self) -> None:
        """Start a round after all events that arrived together are handled."""
        if not self._scheduled and self._round is None:
            self._scheduled = True
            self._soon(self._begin)

    def _begin(self) -> None:
        self._scheduled = False
        if self._round is not None or not self.connected:
            return
        round = self._round = _Round(self._needs_full_read)
        if round.whole:
            self._changed, self._needs_full_read = {self.root: None}, False
        self._begin_pass(round)

    def _begin_pass(self, round: _Round) -> None:
        round.passes += 1
        round.read_paths.clear()
        self._ending += self._waiting
        changed, self._changed, self._waiting = self._changed, {}, []
        for path, known in changed.items():
            if known is None:
                self._read(round, path)
            else:
                round.read_paths.add(path)
                round.nodes[path] = known
        self._send_reads(round)

    def _read(self, round: _Round, path: str) -> None:
        if path in round.read_paths:
            return
        round.read_paths.add(path)
        recursive = round.whole and round.passes == 1

        def found(reply: Reply) -> None:
            if reply.code == 0:
                round.nodes[path] = reply.value
                if recursive and reply.value[1].num_children:
                    round.reads.append(
                        (requests.get_children(path), lambda children: self._list(round, path, children))
                    )
            elif reply.code == Code.NO_NODE:
                round.nodes[path] = None
            elif reply.code == Code.NO_AUTH:
                log.warning("access to %s is denied: expected zookeeper.credentials that may read it", path)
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
                # The connection is about to close, and the next one starts over.
                log.info("reading %s was interrupted: %s", self.root, error)
                return
        if round.open:
            return
        if round.passes < _PASSES_MAX and self._may_be_torn(round):
            self._begin_pass(round)
        else:
            self._end(round)

    def _may_be_torn(self, round: _Round) -> bool:
        """Return whether the results may show only a part of a multi.

        The first pass may have begun between two events of a multi. Later passes cannot, because they begin at a reply,
        which follows all of those events. A read in any pass may also have seen a newer multi. In that case, the
        multi's event for that path has already arrived.
        """
        if round.passes == 1:
            return bool(self._changed)
        return any(path in round.read_paths for path in self._changed)

    def _fail_round(self) -> None:
        """End the round without a complete batch. The next round reads everything."""
        self._round = None
        self._needs_full_read = True
        self._fail_waiters()

    def _end(self, round: _Round) -> None:
        skip = len(self.root) + 1
        found = [ChildData(path[skip:], *(node or (b"", None))) for path, node in round.nodes.items()]
        self._deliver(round, self._listener(found, round.whole))

    def _deliver(self, round: _Round, steps: Iterator[None] | None) -> None:
        """Run the listener's next step, and end the round after the last one."""
        if round is not self._round:
            return
        try:
            for _ in steps or ():
                self._soon(lambda: self._deliver(round, steps))
                return
        except Exception:
            self._fail_round()  # End the round, or the listener would never receive any later change.
            raise
        self._round = None
        ending, self._ending = self._ending, []
        for done in ending:
            done(True)
        if self._changed or self._waiting:
            self._schedule()

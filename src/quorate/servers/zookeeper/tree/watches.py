"""The server's one-time and persistent watches (WatchManager, DataTree).

Data watches (getData, exists) fire when a node is created, changed or deleted. Child watches (getChildren) fire when a
node is deleted or its list of children changes. Both fire once. Persistent watches fire on all these events, and stay.
Recursive watches also fire for all descendants, but never for changes of a child list.

A watcher gets an event once, even if several of its watches match. A watcher without read permission on the node does
not get the event (CVE-2024-23944), but its one-time watch is still consumed.

Each event is encoded once, and the frame is shared by all its watchers. As in ZooKeeper 3.9, its header carries the
zxid of the change. The node's own watchers are notified in the order in which they set their watches, followed by those
of its ancestors.
"""

from collections.abc import Mapping
from struct import Struct
from typing import Final, Protocol

from quorate.common.histogram import Histogram
from quorate.servers.zookeeper.protocol.acl import OPEN_ACL, Acl, Id
from quorate.servers.zookeeper.protocol.constants import NOTIFICATION_XID, READ, Event, KeeperState, WatcherType
from quorate.servers.zookeeper.tree.permissions import permitted

_FRAME: Final = Struct(">iiqiiii")
"""The frame length, the ReplyHeader (xid, zxid, error), the event type, the state, and the length of the path."""
_SYNC_CONNECTED: Final = int(KeeperState.SYNC_CONNECTED)
_DELETED: Final = int(Event.DELETED)
_CHILDREN_CHANGED: Final = int(Event.CHILDREN_CHANGED)

NO_ZXID: Final = -1
"""The zxid in the header of the events that setWatches triggers for past changes."""

# The modes in which a watcher watches a path, as a bit mask.
_ONCE: Final = 1
_PERSISTENT: Final = 2
_RECURSIVE: Final = 4
_ANY: Final = 7
_MODES: Final = {
    int(WatcherType.CHILDREN): _ONCE,
    int(WatcherType.DATA): _ONCE,
    int(WatcherType.ANY): _ANY,
    int(WatcherType.PERSISTENT): _PERSISTENT,
    int(WatcherType.PERSISTENT_RECURSIVE): _RECURSIVE,
}


class Watcher(Protocol):
    """A client connection. Watchers are compared by identity."""

    session: int
    identities: tuple[Id, ...]
    skip_acl: bool
    """Whether ACLs do not apply (skipACL)."""

    def notify(self, frame: bytes) -> None:
        """Queue a shared frame for the client. The call may remove watches, but must not change the tree."""

    def __hash__(self) -> int: ...


def may_watch(acl: Acl, watcher: Watcher) -> bool:
    """Return whether the watcher may get the events of a node with this ACL."""
    return permitted(acl, READ, watcher.identities) or watcher.skip_acl


def event_frame(path: str, event: int, zxid: int) -> bytes:
    """Encode a notification: the frame length, the ReplyHeader and the WatcherEvent."""
    raw = path.encode()
    size = len(raw)
    return _FRAME.pack(28 + size, NOTIFICATION_XID, zxid, 0, event, _SYNC_CONNECTED, size) + raw


class WatchTable:
    """The watches of one kind, indexed by path (watcher to mode, in insertion order) and by watcher."""

    __slots__ = ("paths", "watchers")

    def __init__(self) -> None:
        self.watchers: dict[str, dict[Watcher, int]] = {}
        self.paths: dict[Watcher, dict[str, None]] = {}

    def add(self, path: str, watcher: Watcher, mode: int) -> int:
        """Add a watch. Return the previous mode, which is 0 if the watcher did not watch the path."""
        watchers = self.watchers.get(path)
        if watchers is None:
            self.watchers[path] = {watcher: mode}
            before = 0
        else:
            before = watchers.get(watcher, 0)
            watchers[watcher] = before | mode
        if not before:
            paths = self.paths.get(watcher)
            if paths is None:
                self.paths[watcher] = {path: None}
            else:
                paths[path] = None
        return before

    def mode(self, path: str, watcher: Watcher) -> int:
        watchers = self.watchers.get(path)
        return 0 if watchers is None else watchers.get(watcher, 0)

    def drop(self, path: str, watcher: Watcher, mode: int) -> int:
        """Clear the bits of ``mode`` in a watch. Return those of them that were set."""
        before = self.mode(path, watcher)
        if before & mode:
            after = before & ~mode
            watchers = self.watchers[path]
            if after:
                watchers[watcher] = after
            else:
                del watchers[watcher]
                if not watchers:
                    del self.watchers[path]
                self._forget(path, watcher)
        return before & mode

    def fire(self, path: str) -> dict[Watcher, int]:
        """Return the watchers of a path, and remove its one-time watches. The caller may modify the dict."""
        watchers = self.watchers.pop(path, None)
        if watchers is None:
            return {}
        stay: dict[Watcher, int] = {}
        for watcher, mode in watchers.items():
            if mode == _ONCE:
                self._forget(path, watcher)
            else:
                stay[watcher] = mode & ~_ONCE
        if stay:
            self.watchers[path] = stay
        return watchers

    def remove_watcher(self, watcher: Watcher) -> int:
        """Remove all watches of a watcher. Return the number of recursive ones."""
        recursive = 0
        for path in self.paths.pop(watcher, ()):
            watchers = self.watchers[path]
            if watchers.pop(watcher) & _RECURSIVE:
                recursive += 1
            if not watchers:
                del self.watchers[path]
        return recursive

    def count(self) -> int:
        return sum(map(len, self.paths.values()))

    def _forget(self, path: str, watcher: Watcher) -> None:
        paths = self.paths[watcher]
        del paths[path]
        if not paths:
            del self.paths[watcher]


class WatchManager:
    """All watches on one member's tree.

    ``data_watchers`` and ``child_watchers`` (the watchers by path) and ``recursive`` (the number of recursive watches)
    let the tree skip an unwatched change without a call.
    """

    __slots__ = ("_child", "_data", "child_watchers", "data_watchers", "fired", "recursive")

    def __init__(self) -> None:
        self._data = WatchTable()
        self._child = WatchTable()
        self.data_watchers = self._data.watchers
        self.child_watchers = self._child.watchers
        self.recursive = 0
        self.fired: Mapping[int, Histogram] = {}
        """The histograms that record the number of watchers per event, by event type."""

    # ---- setting and removing

    def add_data(self, path: str, watcher: Watcher) -> None:
        """Add a data watch, for getData and exists. The node need not exist."""
        self._data.add(path, watcher, _ONCE)

    def add_child(self, path: str, watcher: Watcher) -> None:
        """Add a child watch, for getChildren."""
        self._child.add(path, watcher, _ONCE)

    def add_persistent(self, path: str, watcher: Watcher) -> None:
        self._data.add(path, watcher, _PERSISTENT)
        self._child.add(path, watcher, _PERSISTENT)

    def add_recursive(self, path: str, watcher: Watcher) -> None:
        if not self._data.add(path, watcher, _RECURSIVE) & _RECURSIVE:
            self.recursive += 1

    def contains(self, path: str, type_: int, watcher: Watcher) -> bool:
        """Return whether the watcher has a watch of ``type_`` (a WatcherType) on the path."""
        mode = _MODES.get(type_, 0)
        return (type_ != WatcherType.CHILDREN and self._data.mode(path, watcher) & mode != 0) or (
            type_ in (WatcherType.CHILDREN, WatcherType.ANY) and self._child.mode(path, watcher) & mode != 0
        )

    def remove(self, path: str, type_: int, watcher: Watcher) -> bool:
        """Remove the watcher's watches of ``type_`` (a WatcherType) on the path. Return False if it has none."""
        mode = _MODES.get(type_, 0)
        removed = 0
        if type_ != WatcherType.CHILDREN:
            removed = self._data.drop(path, watcher, mode)
            if removed & _RECURSIVE:
                self.recursive -= 1
        if type_ != WatcherType.DATA:
            removed |= self._child.drop(path, watcher, mode)
        return removed != 0

    def remove_watcher(self, watcher: Watcher) -> None:
        """Remove all watches of a watcher, in time proportional to their number."""
        self.recursive -= self._data.remove_watcher(watcher)
        self._child.remove_watcher(watcher)

    # ---- firing

    def trigger(self, path: str, event: int, zxid: int, acl: Acl) -> None:
        """Send ``event`` at ``path`` to its watchers. ``acl`` is the node's ACL, or its last ACL if it was deleted."""
        if event == _CHILDREN_CHANGED:
            recipients = self._child.fire(path)
        else:
            recipients = self._data.fire(path)
            if event == _DELETED and path in self.child_watchers:
                recipients.update(self._child.fire(path))
            if self.recursive:
                self._add_recursive_above(path, recipients)
        if not recipients:
            return
        if event in self.fired:
            self.fired[event].record(len(recipients))
        frame = event_frame(path, event, zxid)
        if acl is OPEN_ACL:
            for watcher in recipients:
                watcher.notify(frame)
        else:
            for watcher in recipients:
                if may_watch(acl, watcher):
                    watcher.notify(frame)

    def _add_recursive_above(self, path: str, recipients: dict[Watcher, int]) -> None:
        data = self.data_watchers
        while path != "/":
            path = path[: path.rfind("/")] or "/"
            watchers = data.get(path)
            if watchers is not None:
                for watcher, mode in watchers.items():
                    if mode & _RECURSIVE:
                        recipients[watcher] = mode

    # ---- reports

    def count(self) -> int:
        """Return the number of watches. As in Apache, a persistent watch counts as both a data and a child watch."""
        return self._data.count() + self._child.count()

    def summary(self) -> tuple[int, int, int]:
        """Return the numbers of watchers, paths and watches, counting only data watches."""
        return len(self._data.paths), len(self.data_watchers), self._data.count()

    def by_session(self) -> dict[int, list[str]]:
        """Return the paths with data watches by session. Sessions and paths are sorted."""
        sessions: dict[int, list[str]] = {}
        for watcher, paths in self._data.paths.items():
            sessions.setdefault(watcher.session, []).extend(paths)
        return {session: sorted(sessions[session]) for session in sorted(sessions)}

    def by_path(self) -> dict[str, list[int]]:
        """Return the sessions with data watches by path. Paths and sessions are sorted."""
        data = self.data_watchers
        return {path: sorted([watcher.session for watcher in data[path]]) for path in sorted(data)}

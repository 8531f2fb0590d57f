"""The checks of watches: a client gets each due event once, before it sees any later state, and gets no other events.

A watching client sees the event before the new data, and events arrive in the order of the changes ("ZooKeeper
Programmer's Guide", "What ZooKeeper Guarantees about Watches"). After a reconnection, the client restores its watches
and gets the events that it missed. The exception is an absent node that was created and deleted in the meantime.

Watches from addWatch are persistent (ZOOKEEPER-1416). Between two replies, the client gets one event for every change
that they cover, in log order. Changes during a disconnection are not reported later.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import Final

from lab.checkers.history import NEVER, History, Operation
from lab.checkers.zookeeper.order import REQUESTS, by_end, describe_op, zxid_of
from lab.checkers.zookeeper.tree import parent_of

_KINDS: Final = {"get": "data", "exists": "data", "children": "children"}
_TRIGGERS: Final = {
    "data": ("changed", "deleted"),
    "absent": ("created",),
    "children": ("child", "deleted"),
}
"""The changes that trigger each kind of watch."""
_CONSUMES: Final = {
    "created": ("data", "absent"),
    "changed": ("data", "absent"),
    "deleted": ("data", "absent", "children"),
    "child": ("children",),
}
_RECREATION_EVENTS: Final = ("changed", "child")
"""The events for a node that was deleted and recreated during a disconnection (DataTree.setWatches)."""


class Changes:
    """The known changes by path, in zxid order. ``complete`` is True if there are no others."""

    def __init__(self, complete: bool) -> None:
        self.complete = complete
        self._all: dict[tuple[str, str], list[int]] = {}
        self._log: list[tuple[int, str, str]] = []

    def add(self, kind: str, path: str, zxid: int) -> None:
        self._all.setdefault((kind, path), []).append(zxid)
        self._log.append((zxid, kind, path))

    def sort(self) -> None:
        """Sort the changes, if they were not added in order."""
        self._log.sort()
        for zxids in self._all.values():
            zxids.sort()

    def between(self, after: int, until: int) -> Sequence[tuple[int, str, str]]:
        """Return ``(zxid, kind, path)`` of the changes after ``after``, up to and including ``until``."""
        return self._log[bisect_right(self._log, after, key=_zxid) : bisect_right(self._log, until, key=_zxid)]

    def first_after(self, kinds: tuple[str, ...], path: str, zxid: int) -> int:
        """Return the zxid of the first change of one of ``kinds`` after ``zxid``, or NEVER."""
        first = NEVER
        for kind in kinds:
            zxids = self._all.get((kind, path), ())
            index = bisect_right(zxids, zxid)
            if index < len(zxids):
                first = min(first, zxids[index])
        return first

    def exists(self, path: str, zxid: int) -> bool:
        """Return whether a node that was created at some point exists at ``zxid``."""
        return self._last("created", path, zxid) > self._last("deleted", path, zxid)

    def _last(self, kind: str, path: str, zxid: int) -> int:
        zxids = self._all.get((kind, path), ())
        index = bisect_right(zxids, zxid)
        return zxids[index - 1] if index else -1


def _zxid(change: tuple[int, str, str]) -> int:
    return change[0]


class _Watch:
    def __init__(self, operation: Operation) -> None:
        self.operation = operation
        self.since = zxid_of(operation)
        self.disconnected = False
        """True if the client has been disconnected since it set the watch."""


def check(history: History, changes: Changes) -> list[str]:
    """Return one sentence per finding."""
    sessions: dict[str, list[Operation]] = {}
    for op in history.operations:
        sessions.setdefault(op.process, []).append(op)
    found: list[str] = []
    for operations in sessions.values():
        found += _Session(changes).findings(by_end(operations))
    return found


class _Session:
    def __init__(self, changes: Changes) -> None:
        self._changes = changes
        self._watches: dict[tuple[str, str], _Watch] = {}
        self._twice: set[str] = set()
        """The nodes whose deletion may be reported again: after a reconnection, for both the data and child watch."""
        self._last_event_zxid = -1
        """The zxid of the latest change whose event has arrived."""
        self._persistent = _PersistentWatches(changes)

    def findings(self, operations: list[Operation]) -> Iterator[str]:
        for op in operations:
            if op.name == "event":
                yield from self._event(op)
            elif op.name == "disconnected":
                self._persistent.disconnected = True
                for watch in self._watches.values():
                    watch.disconnected = True
            elif op.name in REQUESTS and zxid_of(op) >= 0:
                yield from self._reply(op)

    def _reply(self, op: Operation) -> Iterator[str]:
        zxid = zxid_of(op)
        if zxid < self._last_event_zxid:
            yield (
                f"watches: {describe_op(op)} shows a state before {self._last_event_zxid:#x}, whose event the client "
                "has received"
            )
        yield from self._persistent.reply(op)
        for (kind, path), watch in list(self._watches.items()):
            change = self._changes.first_after(_TRIGGERS[kind], path, watch.since)
            if change <= zxid and not self._may_be_missed(kind, path, watch, zxid):
                yield (
                    f"watches: {op.process} sees {zxid:#x} ({op.name}) without an event for {change:#x}, "
                    f"which changed {path} after {describe_op(watch.operation)} watched it"
                )
                del self._watches[kind, path]
        if op.outcome == "ok" and op.name in _KINDS and op.value.get("watch"):
            kind = _KINDS[op.name]
            if op.name == "exists" and op.result["stat"] is None:
                kind = "absent"
            # The server keeps one watch per kind and path, so the first one stays.
            self._watches.setdefault((kind, op.key), _Watch(op))

    def _may_be_missed(self, kind: str, path: str, watch: _Watch, zxid: int) -> bool:
        if kind != "absent" or not watch.disconnected:
            return False
        return not self._changes.complete or not self._changes.exists(path, zxid)

    def _event(self, op: Operation) -> Iterator[str]:
        event, path = op.value["type"], op.key
        persistent = self._persistent.event(event, path)
        fired = [(kind, watch) for kind in _CONSUMES[event] if (watch := self._watches.pop((kind, path), None))]
        if not fired:
            if event == "deleted" and path in self._twice:
                self._twice.remove(path)
            elif not persistent:
                yield f"watches: {op.process} gets the event that {path} is {event}, but does not watch it"
            return
        disconnected = any(watch.disconnected for _, watch in fired)
        if event == "deleted" and len(fired) > 1 and disconnected:
            self._twice.add(path)
        if not self._changes.complete:
            return
        since = min(watch.since for _, watch in fired)
        causes = (event, "created") if disconnected and event in _RECREATION_EVENTS else (event,)
        change = self._changes.first_after(causes, path, since)
        if change == NEVER:
            yield f"watches: {op.process} gets the event that {path} is {event}, which it never was after {since:#x}"
        elif not disconnected:
            if change < self._last_event_zxid:
                yield (
                    f"watches: {op.process} gets the event for {change:#x} ({path} {event}) after that for "
                    f"{self._last_event_zxid:#x}"
                )
            self._last_event_zxid = max(self._last_event_zxid, change)


class _PersistentWatches:
    """A session's persistent watches, and the events that they explain."""

    def __init__(self, changes: Changes) -> None:
        self.disconnected = False
        """True if the client was disconnected since the last reply, so that the start of its events is unknown."""
        self._changes = changes
        self._watches: dict[tuple[str, bool], None] = {}
        """The watches, as ``(path, recursive)``."""
        self._seen = -1
        """The zxid of the last reply."""
        self._events: list[tuple[str, str]] = []
        """The events since that reply."""

    def event(self, kind: str, path: str) -> bool:
        """Record an event. Return whether a persistent watch explains it."""
        covered = self._covers(kind, path)
        if covered:
            self._events.append((kind, path))
        return covered

    def reply(self, op: Operation) -> Iterator[str]:
        """Check that every watched change up to this reply has been reported."""
        zxid = zxid_of(op)
        if self._watches and not self.disconnected:
            yield from self._compare(op, zxid)
        self._events.clear()
        self._seen = max(self._seen, zxid)
        self.disconnected = False
        if op.name == "add_watch" and op.outcome == "ok":
            self._watches[op.key or "/", op.value["recursive"]] = None

    def _covers(self, kind: str, path: str) -> bool:
        if (path, False) in self._watches or (kind != "child" and (path, True) in self._watches):
            return True
        while kind != "child" and path != "/":
            path = parent_of(path)
            if (path, True) in self._watches:
                return True
        return False

    def _compare(self, op: Operation, zxid: int) -> Iterator[str]:
        due = [change for change in self._changes.between(self._seen, zxid) if self._covers(*change[1:])]
        received = iter(self._events)
        if not self._changes.complete:
            missing = Counter(change[1:] for change in due) - Counter(received)
            for kind, path in missing:
                yield (
                    f"watches: {describe_op(op)} comes before the event that {path} is {kind}, which {op.process} "
                    "watches persistently"
                )
            return
        for changed, group in groupby(due, _zxid):
            # One transaction can change several nodes, in any order.
            expected = Counter(change[1:] for change in group)
            found = Counter(event for _, event in zip(range(expected.total()), received, strict=False))
            if found != expected:
                yield (
                    f"watches: before {describe_op(op)} {op.process}, which watches persistently, should have got "
                    f"the events of {changed:#x} "
                    f"{_listed(expected)}, but got {_listed(found)}"
                )
                return
        for kind, path in received:
            yield f"watches: {op.process} gets a duplicate event, before {describe_op(op)}, that {path} is {kind}"


def _listed(events: Counter[tuple[str, str]]) -> str:
    return ", ".join(f"{path} {kind}" for kind, path in sorted(events.elements())) or "nothing"

"""The watch checker accepts the extra events that ZooKeeper sends when it restores watches, and only then."""

from itertools import count

import pytest

from lab.checkers.history import History
from lab.checkers.zookeeper.watches import Changes, check


def findings(events: list[str], disconnected: bool) -> list[str]:
    """Check a client that watches the data and the children of a node, which is then deleted and created again."""
    changes = Changes(complete=True)
    for zxid, kind in enumerate(("created", "deleted", "created"), 1):
        changes.add(kind, "/a", zxid)
    history = History(clock=count().__next__)
    for name in ("get", "children"):
        history.end(history.invoke("c1", name, "/a", {"watch": True}), "ok", {"zxid": 1})
    if disconnected:
        history.end(history.invoke("c1", "disconnected", None, {}), "ok", None)
    for event in events:
        history.end(history.invoke("c1", "event", "/a", {"type": event, "zxid": 1}), "ok", None)
    return check(history, changes)


@pytest.mark.parametrize("events", [["deleted", "deleted"], ["changed"], ["child"]], ids=" ".join)
def test_events_that_only_a_reconnection_explains(events: list[str]) -> None:
    assert findings(events, disconnected=True) == []
    assert len(findings(events, disconnected=False)) == 1

"""A tree cache uses the result of its own write only if no other change can have followed."""

from collections.abc import Callable

import pytest

from quorate.registry.catalog.tree_cache import ChildData, TreeCache
from quorate.zookeeper.client import Reply, requests
from quorate.zookeeper.client.requests import Request, Stat, WatchedEvent
from quorate.zookeeper.client.session import Done
from quorate.zookeeper.protocol.constants import Code, Event, KeeperState, Op

PATH = "/root/a"
STAT = Stat(*[0] * len(Stat._fields))


@pytest.mark.parametrize(
    ("messages", "expected"),
    [
        ("event reply", b"written"),
        ("event reply event", b"read"),
        ("event event reply", b"read"),
        ("event refusal", b"read"),
        ("event round reply", b"read"),
        ("event round event reply", b"read"),
    ],
)
def test_a_write_replaces_the_read_unless_another_event_arrives(messages: str, expected: bytes) -> None:
    reads: list[Done] = []
    scheduled: list[Callable[[], None]] = []
    delivered: list[ChildData] = []

    def submit(request: Request, done: Done) -> None:
        if request.op == Op.GET_DATA:
            reads.append(done)

    def settle() -> None:
        while scheduled or reads:
            if reads:
                reads.pop()(Reply(0, 1, (b"read", STAT)))
            else:
                scheduled.pop()()

    cache = TreeCache("/root", submit, scheduled.append, lambda found, whole: delivered.extend(found))
    cache.open()
    settle()
    on_reply = cache.track(requests.create2(PATH, b"written"), PATH, b"written", 1, lambda reply: None)
    for message in messages.split():
        if message == "event":
            cache.event(WatchedEvent(Event.CREATED, KeeperState.SYNC_CONNECTED, PATH))
        elif message == "round":
            scheduled.pop()()
        else:
            on_reply(Reply(0, 1, STAT) if message == "reply" else Reply(Code.NODE_EXISTS))
    settle()
    assert {node.data for node in delivered if node.path == "a"} == {expected}

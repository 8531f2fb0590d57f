"""A tree cache uses the result of its own write only if no other change can have followed."""

from collections.abc import Callable, Iterator

import pytest

from quorate.clients.zookeeper import Reply, requests
from quorate.clients.zookeeper.requests import Request, Stat, WatchedEvent
from quorate.clients.zookeeper.session import Done
from quorate.servers.registry.curator.tree_cache import ChildData, TreeCache
from quorate.servers.zookeeper.protocol.constants import Code, Event, KeeperState, Op

PATH = "/tree/a"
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

    cache = TreeCache("/tree", submit, scheduled.append, lambda found, whole: delivered.extend(found))
    cache.open()
    settle()
    on_reply = cache.track(requests.create2(PATH, b"written"), {PATH: b"written"}, 1, lambda reply: None)
    for message in messages.split():
        if message == "event":
            cache.event(WatchedEvent(Event.CREATED, KeeperState.SYNC_CONNECTED, PATH))
        elif message == "round":
            scheduled.pop()()
        else:
            on_reply(Reply(0, 1, STAT) if message == "reply" else Reply(Code.NODE_EXISTS))
    settle()
    assert {node.data for node in delivered if node.path == "a"} == {expected}


def test_each_znode_of_a_multi_gets_its_own_stat() -> None:
    reads: list[tuple[str, Done]] = []
    scheduled: list[Callable[[], None]] = []
    delivered: list[ChildData] = []
    cache = TreeCache(
        "/tree",
        lambda request, done: reads.append((request.path, done)),
        scheduled.append,
        lambda found, whole: delivered.extend(found),
    )
    cache.open()
    scheduled.pop()()
    reads.pop()[1](Reply(Code.NO_NODE))
    reads.clear()
    delivered.clear()
    written = {f"/tree/{name}": name.encode() for name in "abc"}
    on_reply = cache.track(requests.multi([]), written, 1, lambda reply: None)
    for path in (*written, "/tree/b"):
        cache.event(WatchedEvent(Event.DATA_CHANGED, KeeperState.SYNC_CONNECTED, path))
    on_reply(Reply(0, 1, [None, *(STAT._replace(version=version) for version in (1, 2, 3))]))
    scheduled.pop()()
    ((path, done),) = reads
    assert path == "/tree/b"
    done(Reply(0, 1, (b"read", STAT)))
    assert {node.data: node.stat and node.stat.version for node in delivered} == {b"a": 1, b"read": 0, b"c": 3}


def test_a_listener_that_raises_does_not_stop_the_cache() -> None:
    reads: list[Done] = []
    scheduled: list[Callable[[], None]] = []
    batches: list[bool] = []
    results: list[bool] = []

    def listener(found: list[ChildData], whole: bool) -> Iterator[None]:
        batches.append(whole)
        yield
        if len(batches) == 1:
            raise ZeroDivisionError

    def settle() -> None:
        while scheduled or reads:
            if reads:
                reads.pop()(Reply(0, 1, (b"", STAT)))
            else:
                scheduled.pop()()

    cache = TreeCache("/tree", lambda request, done: reads.append(done), scheduled.append, listener)
    cache.open()
    cache.after(results.append)
    with pytest.raises(ZeroDivisionError):
        settle()
    cache.after(results.append)
    settle()
    assert (batches, results) == ([True, True], [False, True])

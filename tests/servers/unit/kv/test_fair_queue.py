"""The fair queue, which gives turns on keys to clients whose transactions keep conflicting."""

from functools import partial

import pytest

from quorate.servers.kv.server.fair_queue import TURN_TIME, WAITING_MAX, FairQueue

pytestmark = pytest.mark.slow


def test_turns_on_a_key_are_granted_in_request_order() -> None:
    turns = FairQueue()
    begun: list[int] = []
    one, two, three = object(), object(), object()
    assert turns.enqueue(0, one, [b"a", b"b"], partial(begun.append, 1))
    assert turns.enqueue(0, two, [b"b", b"c"], partial(begun.append, 2))
    assert turns.enqueue(0, three, [b"c"], partial(begun.append, 3))
    assert begun == [1], "the third waits behind the second, which waits for the first"
    first = turns.of(one)
    assert first is not None
    assert turns.of(two) is None
    assert turns.blocking(two, [b"a"]) is first
    assert turns.blocking(one, [b"a"]) is None
    assert turns.blocking(None, [b"c"]) is None, "no client holds that key yet"
    held: list[str] = []
    first.held.append(partial(held.append, "decided"))
    turns.end(1, first)
    assert (begun, held) == ([1, 2], ["decided"])
    turns.end(1, first)
    turns.expire(1 + TURN_TIME)
    assert begun == [1, 2, 3]
    turns.forget(2 + TURN_TIME, three)
    assert not turns
    assert turns.deadline() == -1


def test_queue_is_bounded_and_clear_returns_held_commits() -> None:
    turns = FairQueue()
    held: list[str] = []
    for number in range(WAITING_MAX):
        assert turns.enqueue(0, number, [b"k"], lambda: None)
    assert not turns.enqueue(0, "one too many", [b"k"], lambda: None)
    first = turns.of(0)
    assert first is not None
    first.held.append(partial(held.append, "released"))
    for commit in turns.clear():
        commit()
    assert held == ["released"]
    turns.end(0, first)
    assert turns.enqueue(0, "now", [b"k"], lambda: None)

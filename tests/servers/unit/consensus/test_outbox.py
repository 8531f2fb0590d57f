"""The durability rule: a message that promises a write is sent only after that write is durable."""

import pytest

from quorate.servers.consensus.contract import Outbox
from quorate.servers.consensus.zab.messages import Ping

PROMISE = Ping(1)
OTHER = Ping(2)


def test_message_without_promise_is_sent_immediately() -> None:
    outbox: Outbox[Ping] = Outbox()
    outbox.token()
    outbox.send(7, OTHER)
    assert outbox.take() == {7: [OTHER]}
    assert outbox.take() == {}


def test_a_promise_waits_for_its_write_and_every_write_before_it() -> None:
    outbox: Outbox[Ping] = Outbox()
    first, second = outbox.token(), outbox.token()
    outbox.send_after(second, 7, PROMISE)
    assert outbox.take() == {}
    outbox.persisted(first)
    assert outbox.take() == {}
    outbox.persisted(second)
    assert outbox.take() == {7: [PROMISE]}


def test_one_sync_releases_all_that_it_covers_in_order() -> None:
    outbox: Outbox[Ping] = Outbox()
    for number in range(3):
        outbox.send_after(outbox.token(), 7, Ping(number))
    outbox.persisted(outbox.issued)
    assert outbox.take() == {7: [Ping(0), Ping(1), Ping(2)]}


def test_promise_on_durable_write_is_sent_immediately() -> None:
    outbox: Outbox[Ping] = Outbox()
    token = outbox.token()
    outbox.persisted(token)
    outbox.send_after(token, 7, PROMISE)
    assert outbox.take() == {7: [PROMISE]}


def test_messages_for_closed_channel_are_dropped() -> None:
    outbox: Outbox[Ping] = Outbox()
    token = outbox.token()
    outbox.send(7, OTHER)
    outbox.send_after(token, 7, PROMISE)
    outbox.send_after(token, 8, PROMISE)
    outbox.forget(7)
    outbox.persisted(token)
    assert outbox.take() == {8: [PROMISE]}


def test_promises_are_made_in_the_order_of_their_writes() -> None:
    outbox: Outbox[Ping] = Outbox()
    first, second = outbox.token(), outbox.token()
    outbox.send_after(second, 7, PROMISE)
    with pytest.raises(AssertionError):
        outbox.send_after(first, 7, OTHER)


@pytest.mark.parametrize("token", [0, 3])
def test_only_pending_writes_can_become_durable(token: int) -> None:
    outbox: Outbox[Ping] = Outbox()
    outbox.persisted(outbox.token())
    outbox.token()
    with pytest.raises(AssertionError):
        outbox.persisted(token)


def test_send_does_not_modify_previously_taken_result() -> None:
    """A driver may send messages while it handles the events of a drain. They must be sent only once."""
    box: Outbox[str] = Outbox()
    taken = box.take()
    box.send(1, "later")
    assert taken == {}
    assert box.take() == {1: ["later"]}
    assert box.take() == {}

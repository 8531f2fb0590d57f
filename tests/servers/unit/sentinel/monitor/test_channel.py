"""Sessions between two sentinels, on a network that loses, repeats and delays packets."""

from random import Random
from types import SimpleNamespace
from typing import cast

import pytest
from tests.support.clock import Clock

from quorate.common.environment import Environment
from quorate.errors import RemoteProtocolError
from quorate.servers.sentinel.monitor.agreement.channel import LEADS, NOTE_MAX, Channel, Status


def test_a_session_delivers_a_prefix_of_one_session_of_the_peer() -> None:
    random = Random(1)
    env = cast(Environment, SimpleNamespace(secret=random.randbytes))
    ends = [Channel(env, "b"), Channel(env, "a")]
    in_flight: list[list[bytes]] = [[], []]
    sent: list[list[bytes]] = [[], []]
    received: list[list[bytes]] = [[], []]
    sessions: dict[bytes, list[bytes]] = {}
    delivered = set()
    for step in range(20_000):
        side, chance = random.randrange(2), random.random()
        end, inbox = ends[side], in_flight[side]
        if chance < 0.01:
            end.reset()
        elif chance < 0.3:
            body = b"%d" % step if end.open else b""
            if body:
                sent[side].append(body)
                sessions[body] = sent[side]
            in_flight[1 - side].append(end.pack(Status(), body))
        elif inbox:
            at = random.randrange(len(inbox)) if chance < 0.33 else 0
            packet = inbox[at] if chance < 0.31 else inbox.pop(at)
            if chance < 0.99 and (found := end.receive(packet)):
                received[side].append(found)
                assert sessions[found][: len(received[side])] == received[side]
                assert found not in delivered
                delivered.add(found)
        if not end.open:
            sent[side], received[side] = [], []
    assert len(delivered) > 1000


def session() -> tuple[Channel, Channel]:
    """Return the ends of an open session in which both have the status of group 1 and token 2."""
    env = Clock()
    first, second = Channel(env, "b"), Channel(env, "a")
    for _ in range(2):
        second.receive(first.pack(Status(1, 2)))
        first.receive(second.pack(Status(1, 2)))
    return first, second


@pytest.mark.parametrize("status", [Status(1, 2, LEADS), Status(1, 2, 0, b"note")])
def test_flags_and_note_may_change_within_a_session(status: Status) -> None:
    sender, receiver = session()
    assert (receiver.receive(sender.pack(status, b"body")), receiver.status) == (b"body", status)


@pytest.mark.parametrize("status", [Status(3, 2), Status(1, 3)])
def test_other_group_or_token_ends_the_session(status: Status) -> None:
    sender, receiver = session()
    assert (receiver.receive(sender.pack(status, b"body")), receiver.open, receiver.status) == (None, False, Status())


@pytest.mark.parametrize(
    ("note", "end"), [(b"", -1), (b"note", -1), (bytes(NOTE_MAX + 1), None)], ids=["header", "note", "long"]
)
def test_malformed_packet_is_refused_and_ends_no_session(note: bytes, end: int | None) -> None:
    sender, receiver = session()
    with pytest.raises(RemoteProtocolError):
        receiver.receive(sender.pack(Status(1, 2, 0, note))[:end])
    assert receiver.open

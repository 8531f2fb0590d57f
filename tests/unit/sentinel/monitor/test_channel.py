"""Sessions between two sentinels, on a network that loses, repeats and delays packets."""

from random import Random
from types import SimpleNamespace
from typing import cast

from quorate.common.environment import Environment
from quorate.sentinel.monitor.agreement.channel import Channel, Status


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

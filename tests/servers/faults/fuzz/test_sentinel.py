"""Fuzzes Sentinel's commands and hello messages. Every request gets a reply, and the sentinel keeps running."""

from random import Random

import pytest
from tests.servers.faults.fuzz.sentinel_requests import request
from tests.servers.unit.sentinel.client_bench import Bench, FakeConnection

from quorate.servers.sentinel.protocol.resp import Value, command

SEEDS = [pytest.param(seed, marks=() if seed < 5 else pytest.mark.soak) for seed in range(30)]
REQUESTS = 400


def wait_for_replies(bench: Bench, client: FakeConnection) -> list[Value]:
    """Advance time until replies arrive or the connection closes, and return the replies."""
    for _ in range(100):
        bench.saved()
        bench.env.go(random_pause(bench))
        found = client.read_replies()
        if found or not client.open:
            return found
    raise AssertionError("no reply")


def random_pause(bench: Bench) -> int:
    return bench.env.random.choice((0, 1, 100, 5000))


@pytest.mark.parametrize("seed", SEEDS)
def test_every_request_gets_a_reply(seed: int) -> None:
    random = Random(seed)
    bench = Bench()
    client = bench.client()
    for _ in range(REQUESTS):
        words = request(random)
        if words[:2] in ([b"client", b"reply"], [b"client", b"pause"]):
            continue  # These commands suppress replies. Other tests cover them.
        client.send(command(*words))
        assert wait_for_replies(bench, client) or not client.open, words
        if not client.open or random.random() < 0.02:
            client.abort()
            bench.env.go()
            bench.clients.users.change("default", ["reset", "on", "nopass", "+@all", "~*", "&*"])
            client = bench.client()
    assert bench.client().execute("ping") == ["PONG"]


@pytest.mark.parametrize("seed", SEEDS)
def test_damaged_requests_close_at_most_their_connection(seed: int) -> None:
    random = Random(seed)
    bench = Bench()
    for _ in range(200):
        data = bytearray(b"".join(command(*request(random)) for _ in range(3)))
        for _ in range(random.randrange(1, 4)):
            data[random.randrange(len(data))] = random.choice(b"*$\r\n0129-\"' \xff")
        client = bench.client()
        at = 0
        while at < len(data) and client.open and client.reading:
            size = random.choice((1, 7, 100, len(data)))
            client.send(bytes(data[at : at + size]))
            bench.saved()
            bench.env.go(1)
            at += size
        client.abort()
        bench.env.go()
        bench.clients.unpause()
        bench.clients.users.change("default", ["reset", "on", "nopass", "+@all", "~*", "&*"])
    assert bench.client().execute("ping") == ["PONG"]

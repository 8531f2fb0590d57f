"""Sends expensive requests and random commands to the key-value store. Members keep serving in bounded memory."""

import asyncio
import contextlib
import random
import re
import socket
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from tests.servers.faults.fuzz.commands import command, restore
from tests.servers.faults.fuzz.health import MEBIBYTE
from tests.support import soaking
from tests.support.kv_cluster import KEY, KvCluster, prove
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from lab.simulation.paxos.digest import digest_of
from quorate.errors import RemoteProtocolError
from quorate.servers.consul.kv.json import SessionCache, items_body
from quorate.servers.kv.protocol import commands, validation, wire
from quorate.servers.kv.protocol.results import unpack_result
from quorate.servers.kv.store.snapshot import Restorer, snapshot
from quorate.servers.kv.store.state_machine import KvStateMachine

SEED = soaking.seed("QUORATE_FUZZ_SEED")
BIG = random.Random(1).randbytes(500_000)
READS = 2000
GROWTH = 64 * MEBIBYTE


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvCluster]:
    # With this timeout, a leader loses its role only if its clients keep it busy, and not because the machine is
    # loaded.
    with KvCluster(tmp_path_factory.mktemp("kv"), settings="election_timeout_ms = 3000") as members:
        with members.client() as client:
            client.put("big", BIG)
        yield members


def resident(cluster: KvCluster) -> dict[int, int]:
    """Return the resident memory of each member in bytes."""
    found = {}
    for sid, process in cluster.processes.items():
        match = re.search(r"VmRSS:\s+(\d+) kB", Path(f"/proc/{process.pid}/status").read_text())
        assert match is not None
        found[sid] = int(match[1]) * 1024
    return found


@contextlib.contextmanager
def growth(cluster: KvCluster) -> Iterator[Callable[[], int]]:
    """Sample memory continuously, and yield a function that returns the largest growth of any member."""
    before = resident(cluster)
    peak = dict.fromkeys(before, 0)
    done = threading.Event()

    def sample() -> None:
        for sid, size in resident(cluster).items():
            peak[sid] = max(peak[sid], size - before[sid])

    def watch() -> None:
        while not done.wait(0.01):
            sample()

    watcher = threading.Thread(target=watch)
    watcher.start()
    try:
        yield lambda: max(peak.values())
    finally:
        done.set()
        watcher.join()


def assert_healthy(cluster: KvCluster) -> None:
    """Check that all members run, have applied the same entries and have logged no traceback."""
    cluster.steady()
    with cluster.client() as client:
        client.put("z/after", b"")  # No transaction in this file locks this key.
        wait_until(
            lambda: len({(cluster.status(sid) or {}).get("applied") for sid in cluster.processes}) == 1,
            TIMEOUT_S,
            "all members have applied the same entries",
        )
    for sid, process in cluster.processes.items():
        assert process.poll() is None
        assert "Traceback" not in cluster.log(sid), cluster.log(sid)[-3000:]


def connect(address: str) -> socket.socket:
    host, port = address.split(":")
    return socket.create_connection((host, int(port)), TIMEOUT_S)


# ---- Large responses


def test_many_reads_of_a_large_value_all_complete(cluster: KvCluster) -> None:
    async def read() -> list[bytes]:
        async with cluster.async_client() as client:
            items = await asyncio.gather(*[client.get("big") for _ in range(READS)])
            return [item.value for item in items if item is not None]

    with growth(cluster) as peak:
        values = asyncio.run(read())
        assert len(values) == READS
        assert all(value == BIG for value in values)
        assert peak() < GROWTH
    assert_healthy(cluster)


REQUESTS = {
    "gets": (wire.GET, wire.GET_HEAD.pack(0, 0) + b"big", 200),
    "lists": (wire.LIST, wire.LIST_HEAD.pack(0, 0, 0, 0) + wire.pack_range(b"", b""), 200),
    "watches": (wire.WATCH, wire.U64.pack(1) + wire.pack_range(b"", b""), 10),
}
"""The operation, the body and the number of responses to read at the end. Each watch replays the whole history."""


@pytest.mark.parametrize("what", REQUESTS)
def test_clients_that_do_not_read(cluster: KvCluster, what: str) -> None:
    op, body, wanted = REQUESTS[what]
    requests = b"".join([wire.request(id_, op, body) for id_ in range(1, READS + 1)])
    address = cluster.client_address(cluster.leader())
    with growth(cluster) as peak, contextlib.ExitStack() as opened:
        greedy = [opened.enter_context(connect(address)) for _ in range(20)]
        for sock in greedy:
            sock.sendall(requests)
        with cluster.client() as client:
            for _ in range(20):
                client.put("big", BIG)
                assert client.get("big") is not None
        assert peak() < 2 * GROWTH
        # When one client finally reads, it gets its responses.
        frames = wire.Frames(64 << 20)
        completed: set[int] = set()
        sock = greedy[0]
        while len(completed) < wanted:
            data = sock.recv(1 << 20)
            assert data
            completed |= {id_ for id_, _, _ in frames.feed(data)}
    assert_healthy(cluster)


# ---- Random commands


def with_restores(generator: random.Random, count: int, first: int = 0) -> Iterator[bytes]:
    """Yield ``count`` random commands, and whole restores among them. ``first`` counts the earlier commands."""
    for number in range(first, first + count):
        yield command(generator)
        if number % 30 == 10:
            yield from restore(generator, number << 33)


def test_valid_commands_apply_deterministically_and_render() -> None:
    sys.stdout.write(f"QUORATE_FUZZ_SEED={SEED} repeats this\n")
    accepted = set()
    for seed in range(SEED, SEED + 20):
        generator = random.Random(seed)
        one, other = KvStateMachine(), KvStateMachine()
        for number, data in enumerate(with_restores(generator, 300)):
            try:
                kind, _, _ = validation.check(data)
            except RemoteProtocolError:
                continue
            results = one.apply(data)
            assert other.apply(data) == results, seed
            for result in results:
                if unpack_result(result).status == commands.OK:
                    accepted.add(kind)
            if number % 25 == 0:
                restorer = Restorer()
                for piece in snapshot(other):
                    restorer.feed(piece)
                restorer.finish()
                other = restorer.machine
                assert digest_of(other) == digest_of(one), seed
            items_body(one.store.range(b"", b"", one.store.revision, 0)[0], one.leases)
            SessionCache().sessions(one.leases.values(), one.leases)
    assert accepted >= {commands.CHANGE_ROWS, commands.STAGE, commands.RESTORE}


def test_members_survive_random_writes(cluster: KvCluster) -> None:
    sys.stdout.write(f"QUORATE_FUZZ_SEED={SEED} repeats this\n")
    generator = random.Random(SEED)
    for turn in range(20):
        with connect(cluster.client_address(cluster.leader())) as sock:
            prove(sock, KEY.encode())
            frames = wire.Frames(64 << 20)
            for id_, data in enumerate(with_restores(generator, 100, 100 * turn), 1):
                sock.sendall(wire.request(id_, wire.WRITE, wire.U32.pack(0) + data))
                responses: list[tuple[int, int, bytes]] = []
                while not responses and (received := sock.recv(1 << 20)):
                    responses = frames.feed(received)
                if not responses:
                    break  # The command was malformed, which closes only this connection.
    assert_healthy(cluster)

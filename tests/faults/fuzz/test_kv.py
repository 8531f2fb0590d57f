"""Sends expensive requests and random commands to the key-value store. Members keep serving in bounded memory."""

import asyncio
import contextlib
import http.client
import json
import random
import re
import socket
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from tests.faults.fuzz.commands import command, restore
from tests.faults.fuzz.health import MEBIBYTE
from tests.support import soaking
from tests.support.kv_cluster import KEY, TIMEOUT_S, KvCluster, prove
from tests.support.processes import wait_until

from lab.simulation.paxos.digest import digest_of
from quorate.consul.kv.json import SessionCache, items_body
from quorate.errors import RemoteProtocolError
from quorate.kv.protocol import commands, validation, wire
from quorate.kv.protocol.results import Result, unpack_result
from quorate.kv.store.snapshot import Restorer, snapshot
from quorate.kv.store.state_machine import KvStateMachine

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


def get(cluster: KvCluster, sid: int, target: str) -> tuple[int, bytes]:
    """Send an HTTP GET and return the status and body."""
    connection = http.client.HTTPConnection(cluster.http(sid), timeout=TIMEOUT_S)
    try:
        connection.request("GET", target)
        response = connection.getresponse()
        return response.status, response.read()
    finally:
        connection.close()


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


def test_http_clients_that_do_not_read(cluster: KvCluster) -> None:
    """Each client requests a whole tree, and the leader keeps its role."""
    leader = cluster.leader()
    with cluster.client() as client:
        for number in range(10):
            client.put(f"tree/{number}", BIG)
    status, tree = get(cluster, leader, "/v1/kv/tree/?recurse")
    assert status == 200
    ballot = cluster.status(leader)
    assert ballot is not None
    with growth(cluster) as peak, contextlib.ExitStack() as opened:
        greedy = [opened.enter_context(connect(cluster.http(leader))) for _ in range(100)]
        for sock in greedy:
            sock.sendall(b"GET /v1/kv/tree/?recurse HTTP/1.1\r\nHost: a\r\n\r\n")
        with cluster.client() as client:
            for _ in range(50):
                client.put("small", b"")
        assert get(cluster, leader, "/v1/kv/small?raw") == (200, b"")
        assert peak() < 128 * MEBIBYTE + 8 * len(tree)
    after = cluster.status(leader)
    assert after is not None
    assert after["ballot"] == ballot["ballot"]
    assert_healthy(cluster)


def test_transaction_with_an_oversized_result_is_rejected(cluster: KvCluster) -> None:
    """A small Consul transaction requests a gigabyte."""
    operations = [{"KV": {"Verb": "get-tree", "Key": "tree"}}] * 128
    with cluster.client() as client:
        for number in range(10):
            client.put(f"tree/{number}", BIG)
    with growth(cluster) as peak:
        connection = http.client.HTTPConnection(cluster.http(cluster.leader()), timeout=TIMEOUT_S)
        connection.request("PUT", "/v1/txn", json.dumps(operations))
        response = connection.getresponse()
        assert (response.status, b"too large" in response.read()) == (413, True)
        connection.close()
        assert peak() < GROWTH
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


def _write(sock: socket.socket, data: bytes) -> Result:
    sock.sendall(wire.request(1, wire.WRITE, wire.U32.pack(0) + data))
    frames = wire.Frames()
    while True:
        for _, status, body in frames.feed(sock.recv(1 << 16)):
            assert status == wire.DONE
            return unpack_result(body)


@pytest.mark.parametrize("meta", [b"\xff", b"[]", b"{}", b"[" * 4000])
def test_lease_whose_metadata_is_not_a_session(cluster: KvCluster, meta: bytes) -> None:
    """Consul's API does not list the lease, but shows its lock as held."""
    sessions = get(cluster, 1, "/v1/session/list")
    assert sessions[0] == 200
    with connect(cluster.client_address(cluster.leader())) as sock:
        grant = commands.pack_command(commands.GRANT_LEASE, commands.grant_lease_body(0, 600_000, meta=meta))
        lease = _write(sock, grant).numbers[0]
        lock = commands.Write(commands.ACQUIRE, b"lock", lease=lease)
        assert _write(sock, commands.pack_command(commands.COMMIT, commands.commit_body([], [lock]))).status == 0
        for sid in cluster.processes:
            assert get(cluster, sid, "/v1/session/list") == sessions
            status, body = get(cluster, sid, "/v1/kv/lock")
            assert status == 200
            assert b'"Session":"00000000-0000-0000-' in body
        _write(sock, commands.pack_command(commands.REVOKE_LEASES, commands.numbers_body([lease])))
    assert_healthy(cluster)


def test_members_survive_random_writes(cluster: KvCluster) -> None:
    """After random writes over the native protocol, Consul's API still responds on every member."""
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
        for sid in cluster.processes:
            for target in ("/v1/session/list", "/v1/session/node/m", "/v1/kv/?recurse", "/v1/kv/?keys&separator=/"):
                status, body = get(cluster, sid, target)
                assert status in (200, 404) or b"locked by transaction" in body, (target, body)
    assert_healthy(cluster)

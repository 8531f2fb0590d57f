"""Requests to the key-value store that are cheap to send and dear to answer, and commands of every shape: its members live, serve, and stay small."""

import asyncio
import contextlib
import http.client
import json
import random
import re
import socket
import struct
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from tests.faults.fuzz.commands import command
from tests.faults.fuzz.health import MEBIBYTE
from tests.support import soaking
from tests.support.kvcluster import KEY, PATIENCE, KvCluster, prove
from tests.support.processes import wait_until

from quorate.consul.kv.json import items_response, session_json, sessions_of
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
    # so patient that only a member that is kept busy by its clients loses the lead, not one on a busy machine
    with KvCluster(tmp_path_factory.mktemp("kv"), settings="election_timeout_ms = 3000") as members:
        with members.client() as client:
            client.put("big", BIG)
        yield members


def resident(cluster: KvCluster) -> dict[int, int]:
    """Bytes that each member's process holds."""
    found = {}
    for sid, process in cluster.processes.items():
        match = re.search(r"VmRSS:\s+(\d+) kB", Path(f"/proc/{process.pid}/status").read_text())
        assert match is not None
        found[sid] = int(match[1]) * 1024
    return found


@contextlib.contextmanager
def growth(cluster: KvCluster) -> Iterator[Callable[[], int]]:
    """By how much a member grew at most; looked at all the time."""
    before = resident(cluster)
    most = dict.fromkeys(before, 0)
    done = threading.Event()

    def look() -> None:
        for sid, size in resident(cluster).items():
            most[sid] = max(most[sid], size - before[sid])

    def watch() -> None:
        while not done.wait(0.01):
            look()

    watcher = threading.Thread(target=watch)
    watcher.start()
    try:
        yield lambda: max(most.values())
    finally:
        done.set()
        watcher.join()


def unharmed(cluster: KvCluster) -> None:
    """All members live and apply the same, and nothing in their logs is a bug."""
    cluster.steady()
    with cluster.client() as client:
        client.put("z/after", b"")  # where no transaction of this file's locks anything
        wait_until(
            lambda: len({(cluster.status(sid) or {}).get("applied") for sid in cluster.processes}) == 1,
            PATIENCE,
            "all members have applied the same",
        )
    for sid, process in cluster.processes.items():
        assert process.poll() is None
        assert "Traceback" not in cluster.log(sid), cluster.log(sid)[-3000:]


def connect(address: str) -> socket.socket:
    host, port = address.split(":")
    return socket.create_connection((host, int(port)), PATIENCE)


def get(cluster: KvCluster, sid: int, target: str) -> tuple[int, bytes]:
    """Over HTTP."""
    connection = http.client.HTTPConnection(cluster.http(sid), timeout=PATIENCE)
    try:
        connection.request("GET", target)
        response = connection.getresponse()
        return response.status, response.read()
    finally:
        connection.close()


# ---- much to answer


def test_all_of_many_reads_of_a_large_value_are_answered(cluster: KvCluster) -> None:
    async def read() -> list[bytes]:
        async with cluster.async_client() as client:
            items = await asyncio.gather(*[client.get("big") for _ in range(READS)])
            return [item.value for item in items if item is not None]

    with growth(cluster) as most:
        values = asyncio.run(read())
        assert len(values) == READS
        assert all(value == BIG for value in values)
        assert most() < GROWTH
    unharmed(cluster)


REQUESTS = {
    "gets": (wire.GET, wire.GET_HEAD.pack(0, 0) + b"big", 200),
    "lists": (wire.LIST, wire.LIST_HEAD.pack(0, 0, 0, 0) + wire.pack_range(b"", b""), 200),
    "watches": (wire.WATCH, wire.WATCH_HEAD.pack(1, 1) + wire.pack_range(b"", b""), 10),
}
"""Kind, body, and how many answers are read in the end: each watch is told of all that the store remembers."""


@pytest.mark.parametrize("what", REQUESTS)
def test_clients_that_do_not_read(cluster: KvCluster, what: str) -> None:
    op, body, wanted = REQUESTS[what]
    requests = b"".join([wire.request(id_, op, body) for id_ in range(1, READS + 1)])
    address = cluster.client_address(cluster.leader())
    with growth(cluster) as most, contextlib.ExitStack() as opened:
        greedy = [opened.enter_context(connect(address)) for _ in range(20)]
        for sock in greedy:
            sock.sendall(requests)
        with cluster.client() as client:
            for _ in range(20):
                client.put("big", BIG)
                assert client.get("big") is not None
        assert most() < 2 * GROWTH
        # one of them reads at last: its requests are answered
        frames = wire.Frames(64 << 20)
        answered: set[int] = set()
        sock = greedy[0]
        while len(answered) < wanted:
            data = sock.recv(1 << 20)
            assert data
            answered |= {id_ for id_, _, _ in frames.feed(data)}
    unharmed(cluster)


def test_http_clients_that_do_not_read(cluster: KvCluster) -> None:
    """Each asks for a whole tree; the leader goes on to lead."""
    leader = cluster.leader()
    with cluster.client() as client:
        for number in range(10):
            client.put(f"tree/{number}", BIG)
    status, tree = get(cluster, leader, "/v1/kv/tree/?recurse")
    assert status == 200
    ballot = cluster.status(leader)
    assert ballot is not None
    with growth(cluster) as most, contextlib.ExitStack() as opened:
        greedy = [opened.enter_context(connect(cluster.http(leader))) for _ in range(100)]
        for sock in greedy:
            sock.sendall(b"GET /v1/kv/tree/?recurse HTTP/1.1\r\nHost: a\r\n\r\n")
        with cluster.client() as client:
            for _ in range(50):
                client.put("small", b"")
        assert get(cluster, leader, "/v1/kv/small?raw") == (200, b"")
        assert most() < 128 * MEBIBYTE + 8 * len(tree)
    after = cluster.status(leader)
    assert after is not None
    assert after["ballot"] == ballot["ballot"]
    unharmed(cluster)


def test_a_transaction_that_reads_the_store_again_and_again(cluster: KvCluster) -> None:
    """Over Consul's API; a few bytes ask for a gigabyte."""
    operations = [{"KV": {"Verb": "get-tree", "Key": "tree"}}] * 128
    with cluster.client() as client:
        for number in range(10):
            client.put(f"tree/{number}", BIG)
    with growth(cluster) as most:
        connection = http.client.HTTPConnection(cluster.http(cluster.leader()), timeout=PATIENCE)
        connection.request("PUT", "/v1/txn", json.dumps(operations))
        response = connection.getresponse()
        assert (response.status, b"too large" in response.read()) == (413, True)
        connection.close()
        assert most() < GROWTH
    unharmed(cluster)


# ---- commands of every shape


def test_whatever_the_store_takes_it_applies_alike_and_can_show() -> None:
    sys.stdout.write(f"QUORATE_FUZZ_SEED={SEED} repeats this\n")
    for seed in range(SEED, SEED + 20):
        generator = random.Random(seed)
        one, other = KvStateMachine(), KvStateMachine()
        for number in range(300):
            data = command(generator)
            try:
                validation.check(data)
            except RemoteProtocolError:
                continue
            results = one.apply(data)
            assert other.apply(data) == results, seed
            for result in results:
                unpack_result(result)
            if number % 50 == 0:
                restorer = Restorer()
                for piece in snapshot(other):
                    restorer.feed(piece)
                restorer.finish()
                other = restorer.machine
                assert other.digest() == one.digest(), seed
            shown = [(item, one.leases) for item in one.store.range(b"", b"", one.store.revision, 0)[0]]
            items_response(shown, 1, leaderless_ms=0)
            for lease in sessions_of(one.leases.values()):
                session_json(lease)


def _written(sock: socket.socket, data: bytes) -> Result:
    sock.sendall(wire.request(1, wire.WRITE, struct.pack(">II", 1, 0) + data))
    frames = wire.Frames()
    while True:
        for _, status, body in frames.feed(sock.recv(1 << 16)):
            assert status == wire.DONE
            return unpack_result(body)


@pytest.mark.parametrize("meta", [b"\xff", b"[]", b"{}", b"[" * 4000])
def test_a_lease_whose_meta_is_no_session(cluster: KvCluster, meta: bytes) -> None:
    """Consul's API does not list it, but shows that the lock it holds is held."""
    sessions = get(cluster, 1, "/v1/session/list")
    assert sessions[0] == 200
    with connect(cluster.client_address(cluster.leader())) as sock:
        grant = commands.pack_command(commands.GRANT_LEASE, commands.grant_lease_body(0, 600_000, meta=meta))
        lease = _written(sock, grant).numbers[0]
        lock = commands.Write(commands.ACQUIRE, b"lock", lease=lease)
        assert _written(sock, commands.pack_command(commands.COMMIT, commands.commit_body([], [lock]))).status == 0
        for sid in cluster.processes:
            assert get(cluster, sid, "/v1/session/list") == sessions
            status, body = get(cluster, sid, "/v1/kv/lock")
            assert status == 200
            assert b'"Session":"00000000-0000-0000-' in body
        _written(sock, commands.pack_command(commands.REVOKE_LEASES, commands.numbers_body([lease])))
    unharmed(cluster)


def test_members_bear_whatever_clients_write(cluster: KvCluster) -> None:
    """Over the store's own protocol; what Consul's API then shows is an answer, on every member."""
    sys.stdout.write(f"QUORATE_FUZZ_SEED={SEED} repeats this\n")
    generator = random.Random(SEED)
    for _ in range(20):
        with connect(cluster.client_address(cluster.leader())) as sock:
            prove(sock, KEY.encode())
            frames = wire.Frames(64 << 20)
            for id_ in range(1, 101):
                sock.sendall(wire.request(id_, wire.WRITE, struct.pack(">II", 1, 0) + command(generator)))
                answers: list[tuple[int, int, bytes]] = []
                while not answers and (data := sock.recv(1 << 20)):
                    answers = frames.feed(data)
                if not answers:
                    break  # it was malformed: this connection ends, and nothing else
        for sid in cluster.processes:
            for target in ("/v1/session/list", "/v1/session/node/m", "/v1/kv/?recurse", "/v1/kv/?keys&separator=/"):
                status, body = get(cluster, sid, target)
                assert status in (200, 404) or b"locked by transaction" in body, (target, body)
    unharmed(cluster)

"""ZooKeeper clients that read too slowly or write too fast. Memory stays bounded, and other clients are served."""

import contextlib
import random
import socket
import struct
import threading
from collections.abc import Callable, Iterator

from tests.servers.faults.fuzz.health import MEBIBYTE, assert_healthy, assert_serves, resident
from tests.support.ensembles import Ensemble, Member
from tests.support.matrices import sliced
from tests.support.processes import wait_until
from tests.support.zookeeper_wire import (
    RawClient,
    ServerClosedError,
    create_body,
    multi_body,
    path_watch_body,
    set_body,
)

from quorate.common.jute import pack_buffer, pack_string
from quorate.servers.zookeeper.protocol.constants import Code, Op

LARGE = 100_000
READS = 20_000
"""The responses total two gigabytes."""
WRITES = 4000
"""The requests total 400 megabytes."""
GREEDY = 3
GROWTH = (GREEDY * 64 + 64) * MEBIBYTE
"""The allowed memory growth: 64 MiB of unread responses per client, plus room for their writes."""
WRITES_GROWTH = 700 * MEBIBYTE
"""The memory for 1,000 outstanding requests (each as request, transaction and packet) and 500 in the history."""


def request(xid: int, op: int, body: bytes) -> bytes:
    return pack_buffer(struct.pack(">ii", xid, op) + body)


@contextlib.contextmanager
def peak_memory(member: Member) -> Iterator[Callable[[], int]]:
    """Sample the member's memory continuously, and yield a function that returns the peak."""
    peak = [resident(member)]
    done = threading.Event()

    def sample() -> None:
        while not done.wait(0.01):
            peak[0] = max(peak[0], resident(member))

    watcher = threading.Thread(target=sample)
    watcher.start()
    try:
        yield lambda: max(peak[0], resident(member))
    finally:
        done.set()
        watcher.join()


def push(client: RawClient, data: bytes) -> int:
    """Send until done or until the socket blocks for a second. Return the number of bytes sent."""
    sock = client._socket
    sock.settimeout(1)
    sent = 0
    view = memoryview(data)
    with contextlib.suppress(TimeoutError):
        while sent < len(data):
            sent += sock.send(view[sent : sent + (1 << 20)])
    sock.settimeout(60)
    return sent


def large_node(member: Member, path: str) -> None:
    with RawClient(member.host, member.client_port) as client:
        data = random.Random(1).randbytes(LARGE)
        assert client.call(Op.CREATE, create_body(path, data))[-1].err in (Code.OK, Code.NODE_EXISTS)
        assert client.call(Op.CLOSE_SESSION)[-1].err == Code.OK


def memory(ensemble: Ensemble) -> dict[int, int]:
    return {member.sid: resident(member) for member in ensemble.members}


def test_read_flood_from_a_client_that_does_not_read(ensemble: Ensemble) -> None:
    member = ensemble.members[0]
    large_node(member, "/flood-reads")
    before = memory(ensemble)
    requests = [request(xid, Op.GET_DATA, path_watch_body("/flood-reads")) for xid in range(1, READS + 1)]
    with peak_memory(member) as peak, RawClient(member.host, member.client_port) as greedy:
        sent = push(greedy, b"".join(requests))
        assert sent > 0
        for _ in range(20):
            assert_serves(member)
        assert peak() - before[member.sid] < 32 * MEBIBYTE, "responses are generated only as fast as the client reads"
        # When the client finally reads, the responses arrive in order.
        for xid in range(1, 501):
            frame = greedy.read()
            assert (frame.xid, frame.err) == (xid, 0)
            assert len(frame.body) > LARGE
    assert_healthy(ensemble, before, 32 * MEBIBYTE)


def test_read_flood_behind_a_write(ensemble: Ensemble) -> None:
    """Reads that wait behind a write of their session all become ready when the write commits."""
    member = ensemble.members[1]
    large_node(member, "/flood-behind")
    before = memory(ensemble)
    reads = [request(xid, Op.GET_DATA, path_watch_body("/flood-behind")) for xid in range(2, 2000)]
    write = request(1, Op.SET_DATA, set_body("/flood-behind", bytes(LARGE)))
    with peak_memory(member) as peak:
        greedy = [RawClient(member.host, member.client_port) for _ in range(GREEDY)]
        try:
            for client in greedy:
                push(client, b"".join([write, *reads]))
            for _ in range(10):
                assert_serves(member)
            assert peak() - before[member.sid] < GROWTH
            assert member.process.output().count("is not reading its responses") == len(greedy)
        finally:
            for client in greedy:
                client.close()
    assert_healthy(ensemble, before, GROWTH)


def test_write_flood_from_a_client_that_does_not_read(ensemble: Ensemble) -> None:
    member = ensemble.leader()
    large_node(member, "/flood-writes")
    before = memory(ensemble)
    # A follower that the quorum does not need can lag, and its send queue (up to 256 MiB) would count as the client's.
    spare, follower = (other for other in ensemble.members if other is not member)
    spare.stop()
    data = random.Random(2).randbytes(LARGE)
    requests = b"".join([request(xid, Op.SET_DATA, set_body("/flood-writes", data)) for xid in range(1, WRITES + 1)])
    with (
        peak_memory(member) as peak,
        RawClient(member.host, member.client_port, timeout_ms=40_000, timeout=60.0) as greedy,
    ):
        done = threading.Event()

        def flood() -> None:
            with contextlib.suppress(OSError, ServerClosedError):
                greedy._socket.settimeout(60)
                greedy._socket.sendall(requests)
            done.set()

        thread = threading.Thread(target=flood)
        thread.start()
        assert_serves(member)
        assert_serves(follower)
        wait_until(done.is_set, 60, "the server has read all writes")
        thread.join()
        for xid in range(1, WRITES + 1):
            frame = greedy.read()
            assert (frame.xid, frame.err) == (xid, 0)
        assert peak() - before[member.sid] < WRITES_GROWTH
    spare.start()
    assert_healthy(ensemble, before, WRITES_GROWTH)


COUNTS = 3000
"""The number of slow reads. Each takes a few milliseconds."""


@sliced(op=[Op.GET_ALL_CHILDREN_NUMBER, Op.GET_CHILDREN], behind_a_write=[False, True])
def test_slow_reads_of_one_client_do_not_starve_others(ensemble: Ensemble, op: Op, behind_a_write: bool) -> None:
    member = ensemble.leader()
    before = memory(ensemble)
    with RawClient(member.host, member.client_port) as greedy:
        if greedy.call(Op.CREATE, create_body("/wide"))[-1].err == Code.OK:
            for start in range(0, 20_000, 5000):
                names: list[tuple[int, bytes]] = [
                    (Op.CREATE, create_body(f"/wide/{start + number}")) for number in range(5000)
                ]
                assert greedy.call(Op.MULTI, multi_body(names))[-1].err == Code.OK
        write = [request(1, Op.SET_DATA, set_body("/wide", b""))] if behind_a_write else []
        read = pack_string("/wide") if op == Op.GET_ALL_CHILDREN_NUMBER else path_watch_body("/wide")
        xids: list[int] = []

        def receive() -> None:
            with contextlib.suppress(OSError, ServerClosedError):
                while len(xids) < COUNTS:
                    xids.append(greedy.read().xid)

        thread = threading.Thread(target=receive)
        thread.start()
        greedy._socket.sendall(b"".join([*write, *[request(xid, op, read) for xid in range(2, COUNTS + 2)]]))
        for _ in range(3):
            assert_serves(member)
        assert len(xids) < COUNTS, "other clients are served between its requests"
        wait_until(lambda: len(xids) > 20, 60, "the greedy client is also served")
        assert xids == [*range(1 if behind_a_write else 2, xids[-1] + 1)]
        greedy._socket.shutdown(socket.SHUT_RDWR)
        thread.join()
    assert_healthy(ensemble, before, GROWTH)


def test_oversized_multi_read_is_rejected(ensemble: Ensemble) -> None:
    """A multiRead of half a megabyte that repeats one znode requests two gigabytes in one response."""
    member = ensemble.members[0]
    large_node(member, "/flood-multi")
    before = memory(ensemble)
    part = (Op.GET_DATA, path_watch_body("/flood-multi"))
    with peak_memory(member) as peak, RawClient(member.host, member.client_port) as greedy:
        frame = greedy.call(Op.MULTI_READ, multi_body([part] * 20_000))[-1]
        assert (frame.err, frame.body) == (Code.BAD_ARGUMENTS, b"")
        frame = greedy.call(Op.MULTI_READ, multi_body([part] * 100))[-1]
        assert frame.err == Code.OK
        assert len(frame.body) > 100 * LARGE
        assert peak() - before[member.sid] < 128 * MEBIBYTE
    assert_healthy(ensemble, before, 128 * MEBIBYTE)

"""Clients that ask for more than they read, or write more than the ensemble can: memory stays bounded, others are answered."""

import contextlib
import random
import socket
import struct
import threading
from collections.abc import Callable, Iterator

import pytest
from tests.faults.fuzz.health import MEBIBYTE, resident, unharmed, works
from tests.support.ensembles import Ensemble, Member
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
from quorate.zookeeper.protocol.constants import Code, Op

LARGE = 100_000
READS = 20_000
"""Two gigabytes of replies."""
WRITES = 4000
"""Four hundred megabytes of requests."""
GREEDY = 3
GROWTH = (GREEDY * 64 + 64) * MEBIBYTE
"""What a member may hold for them: 64 MiB of replies each that they do not take, and what it makes of their writes."""
WRITES_GROWTH = 700 * MEBIBYTE
"""What a thousand outstanding requests, as request, transaction and packet, and five hundred in the history come to."""


def request(xid: int, op: int, body: bytes) -> bytes:
    return pack_buffer(struct.pack(">ii", xid, op) + body)


@contextlib.contextmanager
def highest(member: Member) -> Iterator[Callable[[], int]]:
    """The most memory that the member was seen to hold; looked at all the time."""
    most = [resident(member)]
    done = threading.Event()

    def look() -> None:
        while not done.wait(0.01):
            most[0] = max(most[0], resident(member))

    watcher = threading.Thread(target=look)
    watcher.start()
    try:
        yield lambda: max(most[0], resident(member))
    finally:
        done.set()
        watcher.join()


def push(client: RawClient, data: bytes) -> int:
    """Send until all is sent or nothing was taken for a second; bytes sent."""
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


def test_reads_of_a_client_that_does_not_read(ensemble: Ensemble) -> None:
    member = ensemble.members[0]
    large_node(member, "/flood-reads")
    before = memory(ensemble)
    requests = [request(xid, Op.GET_DATA, path_watch_body("/flood-reads")) for xid in range(1, READS + 1)]
    with highest(member) as most, RawClient(member.host, member.client_port) as greedy:
        sent = push(greedy, b"".join(requests))
        assert sent > 0
        for _ in range(20):
            works(member)
        assert most() - before[member.sid] < 32 * MEBIBYTE, "replies are made as they are taken"
        # it reads at last: everything comes, in order
        for xid in range(1, 501):
            frame = greedy.read()
            assert (frame.xid, frame.err) == (xid, 0)
            assert len(frame.body) > LARGE
    unharmed(ensemble, before, 32 * MEBIBYTE)


def test_reads_behind_a_write_of_a_client_that_does_not_read(ensemble: Ensemble) -> None:
    """Reads that wait for a write of their session are all due at once when it is committed."""
    member = ensemble.members[1]
    large_node(member, "/flood-behind")
    before = memory(ensemble)
    reads = [request(xid, Op.GET_DATA, path_watch_body("/flood-behind")) for xid in range(2, 2000)]
    write = request(1, Op.SET_DATA, set_body("/flood-behind", bytes(LARGE)))
    with highest(member) as most:
        greedy = [RawClient(member.host, member.client_port) for _ in range(GREEDY)]
        try:
            for client in greedy:
                push(client, b"".join([write, *reads]))
            for _ in range(10):
                works(member)
            assert most() - before[member.sid] < GROWTH
            assert member.process.output().count("does not read; dropping it") == len(greedy)
        finally:
            for client in greedy:
                client.close()
    unharmed(ensemble, before, GROWTH)


def test_writes_of_a_client_that_does_not_read(ensemble: Ensemble) -> None:
    member = ensemble.leader()
    large_node(member, "/flood-writes")
    before = memory(ensemble)
    data = random.Random(2).randbytes(LARGE)
    requests = b"".join([request(xid, Op.SET_DATA, set_body("/flood-writes", data)) for xid in range(1, WRITES + 1)])
    with (
        highest(member) as most,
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
        works(member)
        for other in ensemble.members:
            works(other)
        wait_until(done.is_set, 60, "all writes are taken")
        thread.join()
        for xid in range(1, WRITES + 1):
            frame = greedy.read()
            assert (frame.xid, frame.err) == (xid, 0)
        assert most() - before[member.sid] < WRITES_GROWTH
    unharmed(ensemble, before, WRITES_GROWTH)


COUNTS = 3000
"""Each takes some milliseconds."""


@pytest.mark.parametrize("behind_a_write", [False, True])
@pytest.mark.parametrize("op", [Op.GET_ALL_CHILDREN_NUMBER, Op.GET_CHILDREN])
def test_long_reads_of_one_client_leave_room_for_others(ensemble: Ensemble, op: Op, behind_a_write: bool) -> None:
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
        answered: list[int] = []

        def take() -> None:
            with contextlib.suppress(OSError, ServerClosedError):
                while len(answered) < COUNTS:
                    answered.append(greedy.read().xid)

        thread = threading.Thread(target=take)
        thread.start()
        greedy._socket.sendall(b"".join([*write, *[request(xid, op, read) for xid in range(2, COUNTS + 2)]]))
        for _ in range(3):
            works(member)
        assert len(answered) < COUNTS, "others are answered between its requests"
        wait_until(lambda: len(answered) > 20, 60, "its own are answered, too")
        assert answered == [*range(1 if behind_a_write else 2, answered[-1] + 1)]
        greedy._socket.shutdown(socket.SHUT_RDWR)
        thread.join()
    unharmed(ensemble, before, GROWTH)


def test_one_request_for_more_than_fits(ensemble: Ensemble) -> None:
    """A multiRead of half a megabyte that names one node over and over asks for two gigabytes in one reply."""
    member = ensemble.members[0]
    large_node(member, "/flood-multi")
    before = memory(ensemble)
    part = (Op.GET_DATA, path_watch_body("/flood-multi"))
    with highest(member) as most, RawClient(member.host, member.client_port) as greedy:
        frame = greedy.call(Op.MULTI_READ, multi_body([part] * 20_000))[-1]
        assert (frame.err, frame.body) == (Code.BAD_ARGUMENTS, b"")
        frame = greedy.call(Op.MULTI_READ, multi_body([part] * 100))[-1]
        assert frame.err == Code.OK
        assert len(frame.body) > 100 * LARGE
        assert most() - before[member.sid] < 128 * MEBIBYTE
    unharmed(ensemble, before, 128 * MEBIBYTE)

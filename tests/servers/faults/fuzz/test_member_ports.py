"""The ensemble keeps serving under hostile traffic on its election and quorum ports."""

import contextlib
import socket
import struct
from collections.abc import Iterator

import pytest
from tests.support.ensembles import OURS, Ensemble, Member
from tests.support.processes import wait_until
from tests.support.zookeeper_wire import RawClient, ServerClosedError, create_body

from quorate.common.jute import pack_buffer, pack_string
from quorate.servers.consensus.zab.wire import encode_initial_message
from quorate.servers.zookeeper.protocol.constants import AUTH_XID, Op

TIMEOUT = 30.0
FLOOD = 300
INFO = struct.pack(">iqi", 11, 0, 20) + struct.pack(">qiq", 77, 0x10000, 0) + b"\xff" * 4
"""FOLLOWERINFO of a learner that no configuration lists."""


@pytest.fixture(scope="module")
def ensemble(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Ensemble]:
    # A learner may be silent for initLimit ticks.
    with Ensemble([OURS] * 3, tmp_path_factory.mktemp("ports"), {"tickTime": "500"}) as found:
        yield found


def create(member: Member, path: str) -> None:
    with RawClient(member.host, member.client_port, timeout=TIMEOUT) as client:
        assert client.call(Op.CREATE, create_body(path))[-1].err == 0


def is_closed_by_peer(sock: socket.socket) -> bool:
    """Discard input until the peer closes the connection, and then return True. A timeout raises."""
    with contextlib.suppress(ConnectionError):
        while sock.recv(65536):
            pass
    return True


@pytest.mark.parametrize("port", ["election", "quorum"])
def test_connection_flood_does_not_lock_out_a_member(ensemble: Ensemble, port: str) -> None:
    """The flood comes from the members' own address."""
    leader = ensemble.leader()
    follower = next(member for member in ensemble.members if member is not leader)
    address = ("127.0.0.1", leader.election_port if port == "election" else leader.quorum_port)
    with contextlib.ExitStack() as stack:
        socks = [stack.enter_context(socket.create_connection(address, TIMEOUT)) for _ in range(FLOOD)]
        assert all(map(is_closed_by_peer, socks[: FLOOD // 2]))
        follower.kill()
        follower.start()
        follower.wait_serving()
        create(follower, f"/{port}")


@pytest.mark.parametrize(
    ("port", "data"),
    [
        ("election", b"\0"),
        ("election", encode_initial_message(9, "x:1") + struct.pack(">i", 1 << 30)),
        ("election", encode_initial_message(9, "x:1") + struct.pack(">i", -1)),
        ("election", encode_initial_message(9, "x:1") + struct.pack(">i", 4) + b"abcd"),
        ("election", encode_initial_message(-5, "x:1")),
        ("election", struct.pack(">qqi", -65536, 9, 1 << 30)),
        ("quorum", struct.pack(">iqii", 1, 0, 1 << 30, 0)),
        ("quorum", struct.pack(">iqi", 15, 0, -1) + b"\xff" * 4),
        ("quorum", INFO + INFO),
        ("quorum", INFO + struct.pack(">iqi", 3, 1 << 62, -1) + b"\xff" * 4),
        ("quorum", INFO + struct.pack(">iqi", 1, 0, 4) + b"abcd" + b"\xff" * 4),
        ("quorum", INFO + struct.pack(">iqii", 1, 0, -1, 1 << 30)),
    ],
)
def test_protocol_violation_closes_the_connection(ensemble: Ensemble, port: str, data: bytes) -> None:
    leader = ensemble.leader()
    address = ("127.0.0.1", leader.election_port if port == "election" else leader.quorum_port)
    with socket.create_connection(address, TIMEOUT) as sock:
        sock.sendall(data)
        assert is_closed_by_peer(sock)
    assert ensemble.leader() is leader
    for member in ensemble.members:
        assert "Traceback" not in member.process.output()


@pytest.mark.parametrize(("count", "length"), [(1100, 8), (1, 70_000)], ids=["many", "long"])
def test_client_identities_do_not_disconnect_a_follower(ensemble: Ensemble, count: int, length: int) -> None:
    """A follower attaches the client's identities to each request that it forwards."""
    leader = ensemble.leader()
    follower = next(member for member in ensemble.members if member is not leader)
    with RawClient(follower.host, follower.client_port, timeout=TIMEOUT) as other:
        with (
            contextlib.suppress(ServerClosedError),
            RawClient(follower.host, follower.client_port, timeout=TIMEOUT) as client,
        ):
            for number in range(count):
                name = f"{number:0{length}}:x".encode()
                client.call(Op.AUTH, struct.pack(">i", 0) + pack_string("digest") + pack_buffer(name), AUTH_XID)
            client.call(Op.CREATE, create_body("/named"))
        # A follower that lost its leader would disconnect all its clients.
        assert other.call(Op.CREATE, create_body(f"/other{count}"))[-1].err == 0


def test_idle_and_incomplete_connections_time_out(ensemble: Ensemble) -> None:
    leader = ensemble.leader()
    with (
        socket.create_connection(("127.0.0.1", leader.quorum_port), TIMEOUT) as silent,
        socket.create_connection(("127.0.0.1", leader.quorum_port), TIMEOUT) as half,
        socket.create_connection(("127.0.0.1", leader.election_port), TIMEOUT) as vote,
    ):
        half.sendall(INFO[:20])
        vote.sendall(encode_initial_message(9, "x:1") + struct.pack(">i", 100) + b"x")
        for sock in (silent, half, vote):
            assert is_closed_by_peer(sock)
    wait_until(lambda: leader.mode == "leader", TIMEOUT, "the leader keeps its role")

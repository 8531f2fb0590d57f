"""The ports for members, election and quorum, under what others may send there. The ensemble serves on."""

import contextlib
import socket
import struct
from collections.abc import Iterator

import pytest
from tests.support.ensembles import OURS, Ensemble, Member
from tests.support.processes import wait_until
from tests.support.zookeeper_wire import RawClient, ServerClosedError, create_body

from quorate.common.jute import pack_buffer, pack_string
from quorate.consensus.zab.wire import encode_initial_message
from quorate.zookeeper.protocol.constants import AUTH_XID, Op

PATIENCE = 30.0
FLOOD = 300
INFO = struct.pack(">iqi", 11, 0, 20) + struct.pack(">qiq", 77, 0x10000, 0) + b"\xff" * 4
"""FOLLOWERINFO of a learner that no configuration lists."""


@pytest.fixture(scope="module")
def ensemble(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Ensemble]:
    # a learner may be silent for initLimit ticks
    with Ensemble([OURS] * 3, tmp_path_factory.mktemp("ports"), {"tickTime": "500"}) as found:
        yield found


def create(member: Member, path: str) -> None:
    with RawClient(member.host, member.client_port, timeout=PATIENCE) as client:
        assert client.call(Op.CREATE, create_body(path))[-1].err == 0


def is_hung_up(line: socket.socket) -> bool:
    """Whether the other end hangs up; what it says before that is of no interest."""
    with contextlib.suppress(ConnectionError):
        while line.recv(65536):
            pass
    return True


@pytest.mark.parametrize("port", ["election", "quorum"])
def test_a_flood_keeps_no_member_out(ensemble: Ensemble, port: str) -> None:
    """From the members' own address even."""
    leader = ensemble.leader()
    follower = next(member for member in ensemble.members if member is not leader)
    address = ("127.0.0.1", leader.election_port if port == "election" else leader.quorum_port)
    with contextlib.ExitStack() as open_lines:
        lines = [open_lines.enter_context(socket.create_connection(address, PATIENCE)) for _ in range(FLOOD)]
        assert all(map(is_hung_up, lines[: FLOOD // 2]))
        follower.kill()
        follower.start()
        follower.wait_serving()
        create(follower, f"/{port}")


@pytest.mark.parametrize(
    ("port", "said"),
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
def test_who_breaks_the_protocol_is_hung_up_on(ensemble: Ensemble, port: str, said: bytes) -> None:
    leader = ensemble.leader()
    address = ("127.0.0.1", leader.election_port if port == "election" else leader.quorum_port)
    with socket.create_connection(address, PATIENCE) as line:
        line.sendall(said)
        assert is_hung_up(line)
    assert ensemble.leader() is leader
    for member in ensemble.members:
        assert "Traceback" not in member.process.output()


@pytest.mark.parametrize(("count", "length"), [(1100, 8), (1, 70_000)], ids=["many", "long"])
def test_a_client_s_names_do_not_part_its_member_from_the_leader(ensemble: Ensemble, count: int, length: int) -> None:
    """They go along with each request that a follower forwards."""
    leader = ensemble.leader()
    follower = next(member for member in ensemble.members if member is not leader)
    with RawClient(follower.host, follower.client_port, timeout=PATIENCE) as other:
        with (
            contextlib.suppress(ServerClosedError),
            RawClient(follower.host, follower.client_port, timeout=PATIENCE) as client,
        ):
            for number in range(count):
                name = f"{number:0{length}}:x".encode()
                client.call(Op.AUTH, struct.pack(">i", 0) + pack_string("digest") + pack_buffer(name), AUTH_XID)
            client.call(Op.CREATE, create_body("/named"))
        # the follower would hang up on all its clients
        assert other.call(Op.CREATE, create_body(f"/other{count}"))[-1].err == 0


def test_silence_and_half_a_message_have_an_end(ensemble: Ensemble) -> None:
    leader = ensemble.leader()
    with (
        socket.create_connection(("127.0.0.1", leader.quorum_port), PATIENCE) as silent,
        socket.create_connection(("127.0.0.1", leader.quorum_port), PATIENCE) as half,
        socket.create_connection(("127.0.0.1", leader.election_port), PATIENCE) as vote,
    ):
        half.sendall(INFO[:20])
        vote.sendall(encode_initial_message(9, "x:1") + struct.pack(">i", 100) + b"x")
        for line in (silent, half, vote):
            assert is_hung_up(line)
    wait_until(lambda: leader.mode == "leader", PATIENCE, "the leader leads on")

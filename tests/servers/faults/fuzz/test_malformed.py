"""Malformed input to ZooKeeper's client, election and quorum ports produces one clear log line.

``test_ports`` sends thousands of mutated inputs.
"""

import contextlib
import re
import socket
import struct

import pytest
from tests.support.ensembles import Ensemble, Member
from tests.support.processes import wait_until

from quorate.servers.consensus.zab.messages import Acks, FollowerInfo, Service, Snap
from quorate.servers.consensus.zab.wire import encode, encode_initial_message

CONNECT = struct.pack(">iiqiqi", 44, 0, 0, 4000, 0, 16) + bytes(16)


def port_of(member: Member, kind: str) -> int:
    return {"client": member.client_port, "election": member.election_port, "quorum": member.quorum_port}[kind]


def send(sock: socket.socket, data: bytes) -> None:
    """Send the data and ignore errors, because the member may close the connection at any byte."""
    with contextlib.suppress(OSError):
        sock.sendall(data)


def finish(sock: socket.socket) -> None:
    """Half-close the connection, and read until the member closes it or stays silent for two seconds."""
    with contextlib.suppress(OSError):
        sock.shutdown(socket.SHUT_WR)
        sock.settimeout(2)
        while sock.recv(65536):
            continue
    sock.close()


OVERSIZED = struct.pack(">i", 2**31 - 1)
FOLLOWER = encode(FollowerInfo(9, 0, True))
CASES = {
    "a first frame of two gigabytes": ("client", OVERSIZED, r"first frame of 2147483647 bytes"),
    "a first frame of negative length": ("client", struct.pack(">i", -5), r"first frame of -5 bytes"),
    "a web browser": ("client", b"GET / HTTP/1.1\r\n\r\n", r"first frame of \d+ bytes is neither"),
    "a handshake too short": ("client", struct.pack(">ii", 4, 0), r"connect request of 4 bytes, expected at least"),
    "a request of two gigabytes": ("client", CONNECT + OVERSIZED + bytes(8), r"request of 2147483647 bytes, expected"),
    "a request of negative length": ("client", CONNECT + struct.pack(">i", -1), r"request of -1 bytes, expected"),
    "a request without a type": ("client", CONNECT + struct.pack(">ii", 4, 1), r"request of 4 bytes, expected"),
    "an unknown request": ("client", CONNECT + struct.pack(">iii", 8, 1, 77), r"unknown request type 77"),
    "an unknown election protocol": ("election", struct.pack(">q", -7), r"unknown protocol -7"),
    "an address too long": ("election", struct.pack(">qqi", -65536, 9, 99999), r"address of 99999 bytes"),
    "a negative sid": ("election", encode_initial_message(-9, "a:1"), r"initial election message with sid -9"),
    "a notification too long": (
        "election",
        encode_initial_message(9, "a:1") + OVERSIZED,
        r"notification of 2147483647 bytes",
    ),
    "a notification too short": (
        "election",
        encode_initial_message(9, "a:1") + struct.pack(">ii", 4, 0),
        r"notification of 4 bytes",
    ),
    "a packet of two gigabytes": ("quorum", struct.pack(">iqii", 11, 0, 2**31 - 1, 0), r"2147483647 bytes of data"),
    "an unknown packet": ("quorum", struct.pack(">iqii", 99, 0, -1, -1), r"99"),
    "too many identities": ("quorum", struct.pack(">iqii", 1, 0, -1, 10**6), r"packet with 1000000 identities"),
    "a second FOLLOWERINFO": ("quorum", FOLLOWER + FOLLOWER, r"second FOLLOWERINFO of learner 9"),
    "an oversized first packet": (
        "quorum",
        struct.pack(">iqi", 11, 0, 60 << 20) + bytes(10_000),
        r"first packet of more than 4096 bytes",
    ),
    "a snapshot from a learner": ("quorum", FOLLOWER + encode(Snap(5)), r"SNAP.* learner"),
    "an acknowledgement first": ("quorum", encode(Acks(5, 5)), r"ACK of learner .*out of order"),
    "a request before the synchronisation": ("quorum", encode(Service(1, b"", None)), r"before it is in sync"),
}


@pytest.mark.parametrize("what", CASES)
def test_malformed_input_logs_one_clear_line(ensemble: Ensemble, what: str) -> None:
    kind, data, expected = CASES[what]
    member = ensemble.leader()
    start = len(member.process.output())

    def lines() -> list[str]:
        fresh = member.process.output()[start:].splitlines()
        return [line for line in fresh if re.search(expected, line)]

    sock = socket.create_connection((member.host, port_of(member, kind)), 60)
    local_address = sock.getsockname()
    send(sock, data)
    wait_until(lambda: bool(lines()), 60, f"the member logs {expected!r} for {what}")
    finish(sock)
    assert len(lines()) == 1
    assert f"127.0.0.1:{local_address[1]}" in lines()[0], "the line names the peer"
    assert "Traceback" not in member.process.output()

"""SASL authentication between members, and the limits on input at their ports."""

from random import Random

import pytest

from quorate.common.disk import File
from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.zab.limits import ConnectionLimiter
from quorate.servers.consensus.zab.quorum_auth import IncomingLogin, OutgoingLogin, QuorumSasl

ACCEPTING = QuorumSasl({"member": "secret"}, required=False, login=None)
REQUIRED = ACCEPTING._replace(required=True)
FIRST = bytes.fromhex("5f2435013501edcc 00000000 00000000")
"""The first packet that Apache's learners send."""


class FakeConnection:
    """A fake connection that records writes."""

    peer = local = ("10.0.0.1", 1)
    certificate = b""

    def __init__(self) -> None:
        self.written = b""
        self.closed = False

    def write(self, data: bytes) -> None:
        self.written += data

    def take(self) -> bytes:
        taken, self.written = self.written, b""
        return taken

    def close(self) -> None:
        self.closed = True

    abort = close

    def send_file(self, file: File, offset: int, length: int) -> None:
        raise AssertionError

    def pause_reading(self) -> None:
        raise AssertionError

    def resume_reading(self) -> None:
        raise AssertionError

    def queued(self) -> int:
        return len(self.written)


def exchange(sasl: QuorumSasl, password: str, step: int) -> tuple[bytes | None, bytes | None]:
    """Run a login that delivers ``step`` bytes at a time. Return the data that each side passes on afterwards."""
    calling, called = FakeConnection(), FakeConnection()
    outgoing = OutgoingLogin(("member", password), Random(1).randbytes, calling)
    incoming = IncomingLogin(sasl, Random(2).randbytes)
    caller = callee = None
    while calling.written or called.written:
        data = calling.take()
        if caller is not None:
            data += b"hello"
        for at in range(0, len(data), step):
            callee = incoming.feed(data[at : at + step], called)
        data = called.take()
        for at in range(0, len(data), step):
            caller = outgoing.feed(data[at : at + step], calling)
    return caller, callee


@pytest.mark.parametrize("step", [1, 7, 1000])
def test_login_succeeds_under_fragmentation(step: int) -> None:
    assert exchange(REQUIRED, "secret", step) == (b"", b"")


def test_wrong_password_is_rejected() -> None:
    with pytest.raises(RemoteProtocolError, match="refused our login"):
        exchange(ACCEPTING, "guess", 1000)


def test_unauthenticated_peer_is_rejected_only_if_sasl_is_required() -> None:
    packet = b"\0\0\0\x0bFOLLOWERINFO"
    assert IncomingLogin(ACCEPTING, Random(1).randbytes).feed(packet, FakeConnection()) == packet
    with pytest.raises(RemoteProtocolError, match="without a login"):
        IncomingLogin(REQUIRED, Random(1).randbytes).feed(packet, FakeConnection())


@pytest.mark.parametrize(
    ("data", "why"),
    [
        (FIRST[:-4] + b"\x7f\xff\xff\xff", "token of 2147483647 bytes"),
        (FIRST[:-4] + b"\xff\xff\xff\xfe", "token of -2 bytes"),
        (FIRST + b"\0" * 16, "expected the next SASL message"),
    ],
)
def test_malformed_logins(data: bytes, why: str) -> None:
    with pytest.raises(RemoteProtocolError, match=why):
        IncomingLogin(ACCEPTING, Random(1).randbytes).feed(data, FakeConnection())


def test_server_with_wrong_rspauth_is_rejected() -> None:
    connection = FakeConnection()
    incoming = IncomingLogin(ACCEPTING, Random(1).randbytes)
    incoming.feed(FIRST, connection)
    outgoing = OutgoingLogin(("member", "secret"), Random(2).randbytes, FakeConnection())
    outgoing.feed(connection.take(), FakeConnection())
    token = b"rspauth=" + b"0" * 32
    with pytest.raises(RemoteProtocolError, match="the server does not know the user's password"):
        outgoing.feed(FIRST[:8] + b"\0\0\0\x01" + len(token).to_bytes(4, "big") + token, FakeConnection())


def test_connection_flood_evicts_oldest_from_same_address() -> None:
    limiter = ConnectionLimiter(3)
    member = FakeConnection()
    limiter.enter(member, "10.0.0.2")
    flood = [FakeConnection() for _ in range(10)]
    for connection in flood:
        limiter.enter(connection, "10.0.0.1")
    assert [connection.closed for connection in flood] == [True] * 7 + [False] * 3
    assert not member.closed
    for connection in flood:
        limiter.leave(connection, "10.0.0.1")
    limiter.leave(member, "10.0.0.2")
    assert not limiter._connections

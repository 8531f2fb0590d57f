"""Logins among members, and the bounds on what comes in at their ports."""

from random import Random

import pytest

from quorate.common.disk import File
from quorate.consensus.zab.limits import ConnectionLimiter
from quorate.consensus.zab.quorum_auth import IncomingLogin, OutgoingLogin, QuorumSasl
from quorate.errors import RemoteProtocolError

ACCEPTING = QuorumSasl({"member": "secret"}, required=False, login=None)
REQUIRED = ACCEPTING._replace(required=True)
FIRST = bytes.fromhex("5f2435013501edcc 00000000 00000000")
"""What Apache's learners begin with."""


class Line:
    """A connection that keeps what is written."""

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
    """What each side hands on after a login of which ``step`` bytes arrive at a time."""
    calling, called = Line(), Line()
    outgoing = OutgoingLogin(("member", password), Random(1), calling)
    incoming = IncomingLogin(sasl, Random(2))
    caller = callee = None
    while calling.written or called.written:
        said = calling.take()
        if caller is not None:
            said += b"hello"
        for at in range(0, len(said), step):
            callee = incoming.feed(said[at : at + step], called)
        said = called.take()
        for at in range(0, len(said), step):
            caller = outgoing.feed(said[at : at + step], calling)
    return caller, callee


@pytest.mark.parametrize("step", [1, 7, 1000])
def test_a_login(step: int) -> None:
    assert exchange(REQUIRED, "secret", step) == (b"", b"")


def test_another_password_is_refused() -> None:
    with pytest.raises(RemoteProtocolError, match="refused our login"):
        exchange(ACCEPTING, "guess", 1000)


def test_a_caller_without_a_login() -> None:
    packet = b"\0\0\0\x0bFOLLOWERINFO"
    assert IncomingLogin(ACCEPTING, Random(1)).feed(packet, Line()) == packet
    with pytest.raises(RemoteProtocolError, match="without a login"):
        IncomingLogin(REQUIRED, Random(1)).feed(packet, Line())


@pytest.mark.parametrize(
    ("said", "why"),
    [
        (FIRST[:-4] + b"\x7f\xff\xff\xff", "token of 2147483647 bytes"),
        (FIRST[:-4] + b"\xff\xff\xff\xfe", "token of -2 bytes"),
        (FIRST + b"\0" * 16, "expected the next SASL message"),
    ],
)
def test_malformed_logins(said: bytes, why: str) -> None:
    with pytest.raises(RemoteProtocolError, match=why):
        IncomingLogin(ACCEPTING, Random(1)).feed(said, Line())


def test_a_server_that_does_not_know_the_password_is_left() -> None:
    line = Line()
    incoming = IncomingLogin(ACCEPTING, Random(1))
    incoming.feed(FIRST, line)
    outgoing = OutgoingLogin(("member", "secret"), Random(2), Line())
    outgoing.feed(line.take(), Line())
    word = b"rspauth=" + b"0" * 32
    with pytest.raises(RemoteProtocolError, match="the server does not know the user's password"):
        outgoing.feed(FIRST[:8] + b"\0\0\0\x01" + len(word).to_bytes(4, "big") + word, Line())


def test_a_flood_from_one_address_drops_its_own_oldest() -> None:
    lobby = ConnectionLimiter(3)
    member = Line()
    lobby.enter(member, "10.0.0.2")
    flood = [Line() for _ in range(10)]
    for line in flood:
        lobby.enter(line, "10.0.0.1")
    assert [line.closed for line in flood] == [True] * 7 + [False] * 3
    assert not member.closed
    for line in flood:
        lobby.leave(line, "10.0.0.1")
    lobby.leave(member, "10.0.0.2")
    assert not lobby._connections

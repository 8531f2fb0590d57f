"""The connections of member 5. The test plays the other ends."""

from collections.abc import Callable
from unittest.mock import Mock

import pytest
from tests.support.clock import Clock
from tests.support.fake_connection import FakeConnection

from quorate.common.environment import Handler, Listener
from quorate.common.time_units import MILLISECOND
from quorate.servers.consensus.paxos import wire
from quorate.servers.consensus.paxos.handshake import MAGIC, NONCE_SIZE, Handshake, HandshakeError, no_key
from quorate.servers.consensus.paxos.links import Links

CLUSTER, OWN, LESSER, GREATER = 7, 5, 2, 8
IDLE_MS = 400
KEEPALIVE = wire.frame([])


class End:
    """The other end of a connection."""

    def __init__(self, clock: Clock, handler: Handler) -> None:
        self.handler = handler
        self.connection = FakeConnection(clock, handler)

    def shake(self, sid: int, dials: bool, process: bytes = b"p") -> End:
        handshake = Handshake(CLUSTER, sid, OWN if dials else 0, process.ljust(NONCE_SIZE), no_key())
        data = handshake.begin() if dials else handshake.feed(self.connection.take())
        while data:
            self.handler.received(data)
            data = handshake.feed(self.connection.take())
        return self

    def send(self, *texts: bytes) -> None:
        self.handler.received(b"".join(wire.frame([text]) for text in texts))


class Member(Clock):
    """The environment and the receiver of the links. ``events`` has what the links have reported."""

    def __init__(self, *known: int, eager: bool = False, begin: bool = True) -> None:
        super().__init__()
        self.events: list[tuple[int, str | bytes]] = []
        self.dials: list[Handler] = []
        self.listener = Mock(address=("", 7000))
        self.links = Links(self, OWN, CLUSTER, self, IDLE_MS * MILLISECOND, eager)
        self.links.listen("", 7000)
        if begin:
            self.links.begin()
        self.know(*known)

    def listen(
        self, host: str, port: int, accept: Callable[[], Handler], backlog: int = 0, *, members: bool = False
    ) -> Listener:
        self._accept = accept
        return self.listener

    def connect(self, host: str, port: int, handler: Handler, timeout: int) -> None:
        self.dials.append(handler)

    def link_up(self, sid: int) -> None:
        self.events.append((sid, "up"))

    def link_down(self, sid: int) -> None:
        self.events.append((sid, "down"))

    def received(self, sid: int, frame: bytes) -> None:
        self.events.append((sid, frame))

    def know(self, *sids: int) -> None:
        self.links.set_addresses({sid: (f"10.0.0.{sid}", 7000) for sid in (OWN, *sids)})

    def accept(self) -> End:
        return End(self, self._accept())

    def called_by(self, sid: int, process: bytes = b"p") -> End:
        return self.accept().shake(sid, True, process)

    def answered_by(self, sid: int) -> End:
        return End(self, self.dials.pop()).shake(sid, False)

    def until(self, condition: Callable[[], object], step: int = 10) -> int:
        """Advance the clock until the condition holds, and return the milliseconds."""
        waited = 0
        self.go()
        while not condition():
            assert waited < 20_000
            self.go(step)
            waited += step
        return waited

    def keep_alive(self, end: End, milliseconds: int) -> None:
        for _ in range(milliseconds // 200):
            self.go(200)
            end.send(b"")


# ---- Dialling


@pytest.mark.parametrize(
    ("sid", "eager", "at_once"), [(LESSER, False, True), (GREATER, False, False), (GREATER, True, True)]
)
def test_member_is_dialled_once_and_the_lesser_sid_waits(sid: int, eager: bool, at_once: bool) -> None:
    member = Member(sid, eager=eager)
    member.know(sid)
    member.go(IDLE_MS - 1)
    assert len(member.dials) == at_once
    member.go(5 * IDLE_MS)
    end = member.answered_by(sid)
    member.know(sid)
    member.keep_alive(end, 5 * IDLE_MS)
    assert (member.dials, member.events) == ([], [(sid, "up")])


def test_eager_member_dials_a_greater_sid_at_once_only_when_it_is_new() -> None:
    member = Member(GREATER, eager=True)
    member.dials.pop().closed("refused")
    member.know(GREATER)
    assert member.until(lambda: member.dials) >= IDLE_MS


def test_nothing_connects_before_the_links_begin() -> None:
    member = Member(LESSER, begin=False)
    member.go(5 * IDLE_MS)
    assert (member.dials, member.accept().connection.is_open()) == ([], False)
    member.links.begin()
    assert len(member.dials) == 1


def test_backoff_grows_until_a_connection_lasts() -> None:
    member = Member(LESSER)
    for _ in range(6):
        member.dials.pop().closed("refused")
        member.until(lambda: member.dials)
    member.answered_by(LESSER).connection.abort()
    assert 250 <= member.until(lambda: member.dials) <= 750
    end = member.answered_by(LESSER)
    member.keep_alive(end, IDLE_MS)
    end.connection.abort()
    assert member.until(lambda: member.dials) <= 30


def test_member_that_had_dialled_is_dialled_when_its_connection_ends() -> None:
    member = Member(GREATER)
    end = member.called_by(GREATER)
    member.keep_alive(end, 200)
    end.connection.abort()
    assert IDLE_MS <= member.until(lambda: member.dials) <= 2 * IDLE_MS


def test_removed_member_is_disconnected_and_not_dialled_again() -> None:
    member = Member(LESSER, GREATER, 9)
    removed, kept, unlisted = member.answered_by(LESSER), member.called_by(GREATER), member.called_by(6)
    member.know(GREATER)
    assert [end.connection.is_open() for end in (removed, kept, unlisted)] == [False, True, True]
    member.keep_alive(kept, 5 * IDLE_MS)
    assert not member.dials


@pytest.mark.parametrize("begin", [False, True])
def test_closed_links_neither_listen_nor_dial(begin: bool) -> None:
    member = Member(LESSER, GREATER, begin=begin)
    ends = [member.accept(), *([member.answered_by(LESSER)] if begin else [])]
    member.links.close()
    assert not any(end.connection.is_open() for end in ends)
    member.know(LESSER, GREATER)
    member.go(5 * IDLE_MS)
    assert (member.dials, member.listener.close.called) == ([], True)


# ---- Two connections to one member


@pytest.mark.parametrize("sid", [LESSER, GREATER])
@pytest.mark.parametrize("ours_first", [False, True])
def test_connection_that_the_greater_sid_dialled_is_kept(sid: int, ours_first: bool) -> None:
    member = Member(sid, eager=True)
    if ours_first:
        ours, theirs = member.answered_by(sid), member.called_by(sid)
    else:
        theirs, ours = member.called_by(sid), member.answered_by(sid)
    assert (ours.connection.is_open(), theirs.connection.is_open()) == (sid == LESSER, sid == GREATER)
    member.go()
    assert member.events[-1] == (sid, "up")


@pytest.mark.parametrize("sid", [LESSER, GREATER])
def test_frames_of_a_replaced_connection_are_dropped(sid: int) -> None:
    member = Member()
    old, new = member.called_by(sid), member.called_by(sid)
    old.send(b"late")
    member.go()
    new.send(b"", b"first")
    assert member.events == [(sid, "up"), (sid, "down"), (sid, "up"), (sid, b"first")]
    assert not old.connection.is_open()


def test_restarted_process_connects_once_the_old_connection_has_timed_out(caplog: pytest.LogCaptureFixture) -> None:
    member = Member()
    member.called_by(GREATER, b"first")
    assert not member.called_by(GREATER, b"second").connection.is_open()
    member.go(2 * IDLE_MS)
    assert member.called_by(GREATER, b"second").connection.is_open()
    assert "another process" not in caplog.text


def test_copy_of_a_running_member_never_gets_its_link(caplog: pytest.LogCaptureFixture) -> None:
    member = Member()
    original = member.called_by(GREATER, b"first")
    for _ in range(2):
        assert not member.called_by(GREATER, b"second").connection.is_open()
        member.keep_alive(original, 2 * IDLE_MS)
    assert member.events == [(GREATER, "up")]
    assert "another process also claims to be member 8" in caplog.text
    original.connection.abort()
    member.go()
    assert not member.called_by(GREATER, b"second").connection.is_open()
    assert member.called_by(GREATER, b"first").connection.is_open()


# ---- Timeouts and limits


def test_idle_connection_gets_keepalives_and_a_busy_one_does_not() -> None:
    member = Member()
    end = member.called_by(GREATER)
    member.go(IDLE_MS // 2)
    assert end.connection.take() == KEEPALIVE * 2
    for _ in range(3):
        member.go(30)
        member.links.send(GREATER, b"x")
        member.links.send(LESSER, b"not connected")
        member.go(20)
    assert end.connection.take() == b"xxx"


def test_idle_timeout_doubles_after_a_false_alarm_and_halves_after_a_stable_period() -> None:
    member = Member()

    def timeout(pause: int, alive: int = 0) -> int:
        member.go(pause)
        end = member.called_by(GREATER)
        assert not member.links.timed_out(GREATER)
        member.keep_alive(end, alive)
        waited = member.until(lambda: not end.connection.is_open(), 100)
        assert member.links.timed_out(GREATER)
        return waited // IDLE_MS

    assert [timeout(pause) for pause in (0, 8 * IDLE_MS, 100, 100, 100, 100)] == [1, 1, 2, 4, 8, 8]
    assert timeout(100, alive=33 * 8 * IDLE_MS) == 4


def test_pause_of_this_process_is_not_taken_for_silence() -> None:
    member = Member()
    end = member.called_by(GREATER)
    member.spend(10 * IDLE_MS)
    member.go()
    assert end.connection.is_open()


@pytest.mark.parametrize(
    ("eager", "connect_ms", "left_ms"), [(True, 1000, 1600), (True, 100, 1500), (False, 1000, 600)]
)
def test_slow_connect_of_an_eager_member_is_not_taken_for_silence(eager: bool, connect_ms: int, left_ms: int) -> None:
    member = Member(LESSER, eager=eager)
    member.go(connect_ms)
    end = End(member, member.dials.pop())
    assert member.until(lambda: not end.connection.is_open(), 100) == left_ms


def test_handshake_that_trickles_is_closed_and_gets_no_keepalive() -> None:
    member = Member()
    end = member.accept()
    for byte in Handshake(CLUSTER, GREATER, OWN, bytes(NONCE_SIZE), no_key()).begin()[:10]:
        assert end.connection.is_open()
        end.handler.received(bytes([byte]))
        member.go(1000)
    assert (end.connection.is_open(), end.connection.sent, member.links.timed_out(0)) == (False, b"", False)


def test_unidentified_connections_evict_only_the_oldest_of_their_kind() -> None:
    member = Member(LESSER)
    ends = [End(member, member.dials.pop()), member.called_by(GREATER), *[member.accept() for _ in range(65)]]
    assert [number for number, end in enumerate(ends) if not end.connection.is_open()] == [2]


def test_member_that_does_not_read_is_disconnected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.servers.consensus.paxos.links.QUEUE_MAX", 3)
    member = Member()
    end = member.called_by(GREATER)
    for frame in (b"abc", b"d", b"e"):
        member.links.send(GREATER, frame)
    assert (end.connection.sent, end.connection.is_open()) == (b"abcd", False)


def test_peer_with_another_key_is_told_and_disconnected(caplog: pytest.LogCaptureFixture) -> None:
    member = Member()
    end, handshake = member.accept(), Handshake(CLUSTER, GREATER, OWN, bytes(NONCE_SIZE), (b"other", b""))
    end.handler.received(handshake.begin())
    end.handler.received(handshake.feed(end.connection.take()) + wire.frame([b"hello"]))
    with pytest.raises(HandshakeError, match="member 5 rejects this member"):
        handshake.feed(end.connection.take())
    assert (end.connection.is_open(), member.events) == (False, [])
    assert "no connection with 10.0.0.9: member 8 has a cluster key" in caplog.text


def test_dialled_address_must_belong_to_the_expected_member() -> None:
    member = Member(LESSER)
    end = End(member, member.dials.pop())
    end.handler.received(Handshake(CLUSTER, 3, OWN, bytes(NONCE_SIZE), no_key()).begin())
    assert not end.connection.is_open()


def test_warnings_are_limited_per_minute(caplog: pytest.LogCaptureFixture) -> None:
    member = Member(begin=False)
    for _ in range(2):
        caplog.clear()
        for number in range(140):
            member.links.warn(f"host{number // 2}", "no key")
        assert len(set(caplog.messages)) == len(caplog.messages) == 64
        member.go(60_000)


# ---- A port that is shared with another protocol


def test_first_bytes_select_the_protocol() -> None:
    member, other = Member(), Mock()
    member.links.fallback = lambda: other
    end, silent = member.accept(), member.accept()
    for piece in (MAGIC[:2], b"ck", b"!"):
        for handler in (end.handler, silent.handler):
            handler.writing_paused()
            handler.writing_resumed()
        end.handler.received(piece)
    member.go(10_000)
    assert (end.connection.is_open(), silent.connection.is_open()) == (True, False)
    end.handler.closed("reset")
    assert [(name, *arguments) for name, arguments, _ in other.method_calls] == [
        ("connected", end.connection),
        ("received", b"QPck"),
        ("writing_paused",),
        ("writing_resumed",),
        ("received", b"!"),
        ("closed", "reset"),
    ]
    member.called_by(GREATER)
    assert member.events == [(GREATER, "up")]

"""Session tracking: expiry, ownership, and the session activity that learners report."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorate.common.time_units import MILLISECOND
from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.contract import NEVER
from quorate.servers.zookeeper.protocol.constants import Code
from quorate.servers.zookeeper.server.session_tracker import LearnerSessions, SessionIds, SessionTracker, parse_touches

TICK = 2000
TICK_NS = TICK * MILLISECOND


def test_an_expiry_is_rounded_up_to_the_next_tick() -> None:
    tracker = SessionTracker(TICK)
    assert tracker.next_expiry() == NEVER
    tracker.add(1, 4000, 0)
    # A time exactly on a tick is also rounded up, as in ExpiryQueue.roundToNextInterval.
    assert tracker.next_expiry() == 6000 * MILLISECOND
    assert tracker.expired(6000 * MILLISECOND - 1) == []
    assert tracker.expired(6000 * MILLISECOND) == [1]
    assert tracker.expired(60000 * MILLISECOND) == []
    assert tracker.next_expiry() == NEVER


def test_sessions_expire_in_the_order_of_their_ids_and_once() -> None:
    tracker = SessionTracker(TICK)
    for session in (5, -3, 9, 1):
        tracker.add(session, 4000, 0)
    tracker.add(2, 8000, 0)
    tracker.add(0x7F, 40000, 0)
    assert tracker.expired(10000 * MILLISECOND) == [-3, 1, 2, 5, 9]
    assert tracker.expired(10000 * MILLISECOND) == []
    assert tracker.next_expiry() == 42000 * MILLISECOND
    assert len(tracker) == 6, "expired sessions are known until they are removed"


def test_touch_extends_session() -> None:
    tracker = SessionTracker(TICK)
    tracker.add(1, 4000, 0)
    assert tracker.touch(1, 4000, 3000 * MILLISECOND)
    assert tracker.expired(6000 * MILLISECOND) == []
    assert tracker.next_expiry() == 8000 * MILLISECOND
    assert tracker.expired(8000 * MILLISECOND) == [1]


def test_closing_and_unknown_sessions_cannot_be_touched() -> None:
    tracker = SessionTracker(TICK)
    assert not tracker.touch(1, 4000, 0)
    tracker.add(1, 4000, 0)
    tracker.set_closing(1)
    tracker.set_closing(2)
    assert not tracker.touch(1, 4000, 0)
    tracker.remove(1)
    tracker.remove(1)
    assert 1 not in tracker
    assert not tracker.touch(1, 4000, 0)
    assert tracker.expired(1 << 60) == []


def test_adding_a_known_session_touches_it() -> None:
    tracker = SessionTracker(TICK)
    assert tracker.add(1, 4000, 0)
    assert not tracker.add(1, 20000, 1000 * MILLISECOND)
    assert tracker.timeouts() == {1: 20000}
    assert tracker.expired(20000 * MILLISECOND) == []
    assert tracker.expired(22000 * MILLISECOND) == [1]


def test_the_first_origin_owns_a_session_until_another_attaches_it() -> None:
    tracker = SessionTracker(TICK)
    tracker.add(1, 4000, 0)
    assert tracker.check(1, 7) == Code.OK
    assert tracker.check(1, 7) == Code.OK
    assert tracker.check(1, 0) == Code.SESSION_MOVED
    assert tracker.set_owner(1, 0) == Code.OK
    assert tracker.check(1, 0) == Code.OK
    assert tracker.check(1, 7) == Code.SESSION_MOVED


def test_requests_of_unknown_or_expired_sessions_are_rejected() -> None:
    tracker = SessionTracker(TICK)
    assert tracker.check(1, 0) == Code.SESSION_EXPIRED
    assert tracker.set_owner(1, 0) == Code.SESSION_EXPIRED
    tracker.add(1, 4000, 0)
    assert tracker.expired(6000 * MILLISECOND) == [1]
    assert tracker.check(1, 0) == Code.SESSION_EXPIRED
    assert tracker.set_owner(1, 0) == Code.SESSION_EXPIRED


def test_expiries_are_sorted_for_reports() -> None:
    tracker = SessionTracker(TICK)
    for session, timeout in ((3, 9000), (2, 4000), (1, 4500)):
        tracker.add(session, timeout, 0)
    assert tracker.expiries() == {6000 * MILLISECOND: [1, 2], 10000 * MILLISECOND: [3]}


class Model:
    """A reference model without buckets, which maps each session to its expiry tick."""

    def __init__(self) -> None:
        self.sessions: dict[int, int] = {}
        self.closing: set[int] = set()
        self.reported: set[int] = set()


OPS = st.lists(
    st.tuples(
        st.sampled_from(["add", "touch", "close", "remove", "expire"]),
        st.integers(-4, 4),
        st.integers(0, 12000),
        st.integers(0, 5000),
    ),
    max_size=60,
)


@pytest.mark.slow
@given(OPS)
@settings(max_examples=300)
def test_tracker_matches_reference_model(ops: list[tuple[str, int, int, int]]) -> None:
    tracker = SessionTracker(TICK)
    model = Model()
    now = 0
    for name, session, timeout, pause in ops:
        now += pause * MILLISECOND
        expires = ((now + timeout * MILLISECOND) // TICK_NS + 1) * TICK_NS
        alive = session in model.sessions and session not in model.closing
        if name == "add":
            assert tracker.add(session, timeout, now) == (session not in model.sessions)
            if session not in model.sessions or alive:
                model.sessions[session] = expires
        elif name == "touch":
            assert tracker.touch(session, timeout, now) == alive
            if alive:
                model.sessions[session] = expires
        elif name == "close":
            tracker.set_closing(session)
            if session in model.sessions:
                model.closing.add(session)
        elif name == "remove":
            tracker.remove(session)
            model.sessions.pop(session, None)
            model.closing.discard(session)
            model.reported.discard(session)
        else:
            due = sorted(s for s, when in model.sessions.items() if when <= now and s not in model.reported)
            assert tracker.expired(now) == due
            model.reported.update(due)
            model.closing.update(due)
        waiting = [when for s, when in model.sessions.items() if s not in model.reported]
        if waiting:
            # The deadline may be early because a bucket has emptied, but never late.
            assert NEVER != tracker.next_expiry() <= min(waiting)


def test_learner_reports_each_session_once_and_resets() -> None:
    sessions = LearnerSessions()
    assert sessions.take() == b""
    sessions.touch(-2, 4000)
    sessions.touch(0x100001C91150002, 10000)
    sessions.touch(-2, 5000)
    sessions.touch(3, 1)
    sessions.forget(3)
    sessions.forget(4)
    data = sessions.take()
    assert data.hex() == "fffffffffffffffe" + "00001388" + "0100001c91150002" + "00002710"
    assert parse_touches(data) == [(-2, 5000), (0x100001C91150002, 10000)]
    assert sessions.take() == b""


def test_malformed_ping_data_is_rejected() -> None:
    assert parse_touches(b"") == []
    with pytest.raises(RemoteProtocolError, match="ping data of 13 bytes, expected a multiple of 12"):
        parse_touches(bytes(13))
    with pytest.raises(RemoteProtocolError, match="ping names 1000001 sessions, expected at most 1000000"):
        parse_touches(bytes(12_000_012))


def test_ids_start_from_the_server_and_the_time() -> None:
    ids = SessionIds(1, 0x1B3ABA)
    assert [ids.next(), ids.next()] == [0x100001B3ABA0000, 0x100001B3ABA0001]
    # Only 40 bits of the time fit.
    assert SessionIds(2, 1 << 40 | 0xABC).next() == 2 << 56 | 0xABC << 16


def test_ids_of_high_servers_are_negative_and_special_ones_are_skipped() -> None:
    assert SessionIds(0xFE, 1).next() == (0xFE << 56 | 1 << 16) - (1 << 64)
    # 0x8000000000000000 is the ephemeralOwner of containers, and 0 requests a new session.
    assert SessionIds(0x80, 0).next() == -(1 << 63) + 1
    assert SessionIds(0, 0).next() == 1


def test_restarted_server_generates_different_ids() -> None:
    before = SessionIds(3, 1795430512829)
    given_out = {before.next() for _ in range(1000)}
    after = SessionIds(3, 1795430512830)
    assert given_out.isdisjoint({after.next() for _ in range(1000)})


def test_every_link_can_own_a_session() -> None:
    """Links are numbered -1, -2, ..., so -1 must be a valid owner too."""
    for owner, other in ((-1, -2), (-2, -1), (0, -1), (-1, 0)):
        tracker = SessionTracker(2000)
        tracker.add(7, 4000, 0)
        assert tracker.set_owner(7, owner) == Code.OK
        assert tracker.check(7, other) == Code.SESSION_MOVED
        assert tracker.check(7, owner) == Code.OK


def test_many_sessions_expire_in_steps() -> None:
    tracker = SessionTracker(TICK)
    for session in range(1200):
        tracker.add(session, 4000, 0)
    steps = []
    while tracker.next_expiry() != NEVER:
        assert tracker.next_expiry() == 6000 * MILLISECOND
        steps.append(tracker.expired(6000 * MILLISECOND))
    assert [len(step) for step in steps] == [500, 500, 200]
    assert sorted(session for step in steps for session in step) == list(range(1200))

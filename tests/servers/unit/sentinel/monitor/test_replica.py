"""One voter's Paxos core: the messages and snapshots that it takes from other sentinels."""

import pytest
from tests.servers.unit.sentinel.monitor_bench import ME, OUTSIDER
from tests.servers.unit.sentinel.strict_bench import StrictBench, saved_state
from tests.support.clock import Clock

from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.paxos import wire
from quorate.servers.consensus.paxos.messages import Accept, Kind, PaxosEntry, Probe, ballot_of
from quorate.servers.sentinel.config.agreement_state import Snapshot
from quorate.servers.sentinel.monitor.agreement.replica import Replica, voter_of

SENDER = voter_of(OUTSIDER, 2)
BALLOT = ballot_of(1, SENDER.sid)


def follower() -> Replica:
    """Return one of two voters, which has the value ``old`` at index 1."""
    return Replica(Clock(), saved_state(ME, [ME, OUTSIDER], b"old"), 1000)


def snapshot(last: int) -> list[bytes]:
    return wire.pack_item(wire.SNAPSHOT_CHUNK, [Snapshot(last, (voter_of(ME, 1), SENDER), 1, b"new").pack()])


@pytest.mark.parametrize(
    ("pieces", "error"),
    [
        (wire.pack(Probe(BALLOT + 1)), "belongs to member"),
        (wire.pack(Accept(BALLOT, 2, (PaxosEntry(Kind.COMMAND, b"short"),), 1)), "an invalid entry"),
        (snapshot(1 << 62), "exceeds the limit"),
    ],
)
def test_invalid_message_is_refused(pieces: list[bytes], error: str) -> None:
    with pytest.raises(RemoteProtocolError, match=error):
        follower().receive(SENDER.sid, b"".join(pieces))


@pytest.mark.parametrize(("last", "value"), [(1, b"old"), (5, b"new")])
def test_only_a_newer_snapshot_replaces_the_state(last: int, value: bytes) -> None:
    replica = follower()
    replica.receive(SENDER.sid, b"".join(snapshot(last)))
    _, changed = replica.drain()
    assert (replica.state().snapshot.value, replica.log.base, changed) == (value, last, value == b"new")


def test_leader_takes_no_snapshot() -> None:
    replica = StrictBench(0).start().agreement.replica
    assert replica is not None
    state = replica.state()
    replica.receive(SENDER.sid, b"".join(snapshot(100)))
    replica.drain()
    assert replica.state() == state


def test_each_request_gets_one_snapshot() -> None:
    replica = follower()
    replica.receive(SENDER.sid, b"".join(wire.pack_item(wire.SNAPSHOT_REQUEST, []) * 2))
    assert [sum(b"old" in body for _, body in replica.drain()[0]) for _ in range(2)] == [1, 0]


def test_voter_number_belongs_to_one_sentinel() -> None:
    others = [SENDER, voter_of("d" * 40, 2), voter_of("d" * 40, 3)]
    assert [follower().conflicts(one) for one in others] == [False, True, False]


@pytest.mark.parametrize(("down_after_ms", "timeout_ms"), [(10, 100), (2000, 800), (60_000, 2000)])
def test_election_timeout_follows_down_after_within_limits(down_after_ms: int, timeout_ms: int) -> None:
    bench = StrictBench(0, down_after_ms=3000).start()
    bench.settings.down_after_ms = down_after_ms
    bench.skip(500)
    assert bench.agreement.replica is not None
    assert bench.agreement.replica.peer.settings.election_timeout == timeout_ms * 10**6

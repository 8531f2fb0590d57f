from random import Random

import pytest

from quorate.servers.consensus.paxos.members import PaxosMember, pack
from quorate.servers.consensus.paxos.messages import (
    Event,
    Heartbeat,
    Kind,
    Lead,
    PaxosEntry,
    Promise,
    ReadReady,
    ReadReply,
    ReadRequest,
    ballot_of,
)
from quorate.servers.consensus.paxos.peer import PaxosPeer
from quorate.servers.consensus.paxos.settings import PaxosSettings

THREE = tuple(PaxosMember(sid, {}) for sid in (1, 2, 3))
FOUR = (*THREE, PaxosMember(4, {}))


def command(number: int) -> PaxosEntry:
    return PaxosEntry(Kind.COMMAND, b"%d" % number)


@pytest.mark.parametrize("members", [THREE, FOUR])
def test_snapshot_during_phase_1_replaces_promised_prefix(
    members: tuple[PaxosMember, ...],
) -> None:
    """The candidate prepares with two entries decided and then installs a snapshot of five entries.

    The promises that arrive afterwards start at entry 3. Found by the simulation (seed 235).
    """
    settings = PaxosSettings(1, (1, 2, 3))
    before, ballot, newer = ballot_of(1, 2), ballot_of(2, 1), ballot_of(1, 3)
    peer = PaxosPeer(
        settings, 0, Random(1), entries=[command(1), command(2)], decided=2, promised=before, accepted=before
    )
    peer.connected(2)
    peer.connected(3)
    peer.following = before
    peer.receive(2, Lead(before))
    peer.persisted(peer.drain().writes[-1].token)
    assert peer.leader is not None
    assert peer.leader.ballot == ballot
    peer.installed(5, members)
    fourth = command(4) if members == THREE else PaxosEntry(Kind.MEMBERS, pack(members))
    entries = (command(3), fourth, command(5), command(6))
    peer.receive(2, Promise(ballot, newer, 6, 5, 3, entries))
    assert peer.leader.established is (members == THREE), "two of four are no quorum"
    peer.receive(3, Promise(ballot, newer, 6, 5, 3, entries))
    assert peer.leader.established
    log = peer.acceptor.log
    assert (log.base, log.last) == (5, 7)
    assert log.members == members
    assert [entry.kind for entry in log.after(5)] == [Kind.COMMAND, Kind.NOOP]


def test_read_reply_for_previous_process_is_ignored() -> None:
    """The reply reflects the state at the time of the earlier request. Found by the simulation (seed 309914)."""
    ballot = ballot_of(1, 2)
    events: list[list[Event]] = []
    request = 0
    for incarnation in range(2):
        peer = PaxosPeer(
            PaxosSettings(1, (1, 2, 3)), 0, Random(f"life {incarnation}"), promised=ballot, accepted=ballot
        )
        peer.connected(2)
        peer.receive(2, Heartbeat(ballot, 1, 0))
        peer.drain()
        peer.read("key")
        (sent,) = [message for message in peer.drain().messages[2] if isinstance(message, ReadRequest)]
        request = request or sent.number
        peer.receive(2, ReadReply(request, 0))
        events.append(peer.drain().events)
    assert [isinstance(event, ReadReady) for event in events[0]] == [True]
    assert events[1] == []

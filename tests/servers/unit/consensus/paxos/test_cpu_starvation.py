"""Members that are starved of CPU: they stay alive, but are often silent for longer than the election timeout."""

from random import Random

import pytest
from tests.servers.unit.consensus.paxos.group import Group

from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.consensus.paxos.messages import Heartbeat, ballot_of
from quorate.servers.consensus.paxos.peer import PaxosPeer
from quorate.servers.consensus.paxos.settings import PaxosSettings

pytestmark = pytest.mark.slow


class Starved(Group):
    """A group whose members run briefly and then wait 70 to 200 ms for the CPU. The election timeout is 60 ms."""

    def starve(self) -> None:
        for sid in self.sids:
            self._pause(sid)

    def _pause(self, sid: int) -> None:
        pause = self.stream.between(70, 200) * MILLISECOND
        self.members[sid].paused_until = self.scheduler.now + pause
        self.scheduler.after(pause + self.stream.between(5, 40) * MILLISECOND, self._pause, sid)


@pytest.mark.parametrize("seed", range(8))
def test_starved_members_agree_on_a_leader_and_keep_it(seed: int) -> None:
    group = Starved(seed, 3)
    group.run(SECOND)
    group.starve()
    group.run(10 * SECOND)
    before = len(group.leaders)
    group.run(10 * SECOND)
    assert len(group.leaders) <= before + 3, "a fixed timeout causes one election per second"


def test_dead_leader_is_detected_quickly_after_starvation_ends() -> None:
    group = Starved(1, 3)
    group.starve()
    group.run(10 * SECOND)
    for member in group.members.values():
        member.paused_until = 0
    group._pause = lambda sid: None  # type: ignore[method-assign]  # the starvation ends
    group.run(30 * SECOND)
    leader = group.leader()
    assert leader is not None
    leader.paused_until = group.scheduler.now + SECOND
    group.run(200 * MILLISECOND)
    now = group.leader()
    assert now is not leader


def test_paused_process_reads_input_before_suspecting_leader() -> None:
    ballot = ballot_of(1, 2)
    settings = PaxosSettings(1, (1, 2, 3))
    peer = PaxosPeer(settings, 0, Random(1), promised=ballot, accepted=ballot)
    for sid in (2, 3):
        peer.connected(sid)
    peer.receive(2, Heartbeat(ballot, 1, 0))
    held_up = peer.deadline() + 10 * settings.election_timeout
    peer.tick(held_up)
    assert peer.following == ballot
    peer.receive(2, Heartbeat(ballot, 2, 0))
    peer.tick(held_up + settings.heartbeat)
    assert peer.following == ballot
    peer.tick(peer.deadline())
    assert peer.following == 0, "no heartbeat arrived during the grace period"


def test_starved_only_member_stays_the_leader() -> None:
    """No other member could take over, and stepping down would fail the writes in flight."""
    group = Starved(1, 1)
    group.run(SECOND)
    before = len(group.leaders)
    for _ in range(10):
        # A member forgives one late tick, but not two in a row.
        group.members[1].paused_until = group.scheduler.now + 200 * MILLISECOND
        group.run(201 * MILLISECOND)
    group.run(SECOND)
    assert len(group.leaders) == before == 1

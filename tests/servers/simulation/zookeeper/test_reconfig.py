"""Directed runs of reconfigs that random faults rarely produce."""

from collections.abc import Callable
from random import Random

import pytest
from tests.servers.simulation.zookeeper.fault_free import quiet

from lab.simulation.engine.run import Run
from lab.simulation.zookeeper.member import CLIENT_PORT, address_of
from lab.simulation.zookeeper.roster import SUPER_USER, server_line
from quorate.clients.zookeeper import Client, Reply, requests
from quorate.common.disk import Remove, Write
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.consensus.zab.configuration import Address, PeerType, ServerSpec
from quorate.servers.consensus.zab.messages import State
from quorate.servers.zookeeper.protocol.constants import Code


class Ensemble:
    """Three serving voters, and an operator's client that is connected to the leader."""

    def __init__(self, observers: int = 0, **options: bool) -> None:
        self.world = world = quiet(1, 3, enabled=["reconfig"], spares=0, observers=observers, **options)
        for sid in world.members:
            world.start(sid)
        self.until(lambda: world.converged(world.members))
        self.leader = world.leader()
        self.followers = [sid for sid in world.voters if sid != self.leader]
        self.env = env = world.client_machine(1).start(Random(1))
        servers = [(address_of(self.leader), CLIENT_PORT)]
        self.client = Client(env, servers, credentials=[("digest", SUPER_USER.encode())])
        self.client.start()
        self.until(lambda: self.client.ready)

    def until(self, condition: Callable[[], bool], timeout: int = 2 * SECOND) -> None:
        Run(self.world, {}).wait_until(condition, timeout, MILLISECOND, lambda: "timeout")
        assert not self.world.failure, self.world.failure

    def run(self, duration: int) -> None:
        end = self.world.scheduler.now + duration
        self.until(lambda: self.world.scheduler.now >= end, 2 * duration)

    def send(self, joining: ServerSpec, leaving: str | None = None) -> list[Reply]:
        """Send a reconfig, and return the list that receives its reply."""
        replies: list[Reply] = []
        request = requests.reconfig(f"server.{joining.id}={joining}", leaving)
        self.env.machine.enter(self.env, self.client.send, request, replies.append)
        return replies

    def reconfig(self, sid: int, role: PeerType, leaving: str | None = None) -> int:
        """Give a member a role, and return the code of the reply."""
        replies = self.send(server_line(sid, role), leaving)
        self.until(lambda: bool(replies))
        return replies[0].code


def test_follower_that_is_becoming_an_observer_does_not_count_for_the_next_reconfig() -> None:
    ensemble = Ensemble()
    world, (slow, other) = ensemble.world, ensemble.followers
    world.machines[slow].pause(world.scheduler.now + SECOND)
    assert ensemble.reconfig(slow, PeerType.OBSERVER) == Code.OK
    # It will return as an observer, which acknowledges nothing, so no leader could ever commit this change.
    assert ensemble.reconfig(slow, PeerType.PARTICIPANT, leaving=str(other)) == Code.NEW_CONFIG_NO_QUORUM
    ensemble.until(lambda: world.converged(world.members))


def test_former_voter_with_a_newer_accepted_epoch_joins_again() -> None:
    ensemble = Ensemble()
    world, former = ensemble.world, ensemble.followers[0]
    member = world.member(former)
    assert member is not None
    assert member.peer is not None
    # A member has such an epoch after its own attempts to lead have failed.
    member.peer.replica.accept_epoch(member.peer.epoch + 1000)
    assert ensemble.reconfig(former, PeerType.OBSERVER) == Code.OK
    ensemble.until(lambda: member.configuration.observes(former) and not member.role.serving)
    ensemble.until(lambda: world.converged(world.members))


@pytest.mark.slow
def test_member_without_its_quorum_port_does_not_win_every_election() -> None:
    ensemble = Ensemble()
    world, moved = ensemble.world, server_line(3, PeerType.PARTICIPANT, quorum_moved=True)
    member = world.member(3)
    assert member is not None
    other_service = member.env.listen(*moved.quorum, member.server.accept)
    ensemble.send(moved)
    ensemble.until(lambda: member.myself == moved and world.converged(world.members))
    ensemble.run(21 * SECOND)  # It has led before, and is no candidate for initLimit.
    leader = world.leader()
    world.kill(leader, powered=True, reason="test")
    world.start(leader)
    ensemble.until(lambda: member.role.state == State.LEADING, 15 * SECOND)
    ensemble.until(lambda: world.converged((1, 2)), 15 * SECOND)
    ensemble.until(lambda: world.converged(world.members), 30 * SECOND)
    other_service.close()
    ensemble.until(lambda: member.quorum_links.listeners.listening)


def named(sid: int, host: str) -> ServerSpec:
    line = server_line(sid, PeerType.PARTICIPANT)
    return line._replace(quorum=Address(host, line.quorum.port), election=Address(host, line.election.port))


@pytest.mark.slow
@pytest.mark.parametrize("lookup", [0, SECOND], ids=["before the commit", "after the commit"])
def test_respelled_address_of_the_leader_causes_no_election(lookup: int) -> None:
    ensemble = Ensemble()
    world, leader = ensemble.world, ensemble.leader
    member = world.member(leader)
    assert member is not None
    role = member.role
    world.names["zk"] = world.names["zk.example"] = lookup, ["fd00::1", address_of(leader)]
    for host in ("zk", "zk.example", address_of(leader)):
        replies = ensemble.send(named(leader, host))
        ensemble.run(2 * SECOND)
        assert ([reply.code for reply in replies], member.role) == ([Code.OK], role), "an election"
        assert member.quorum_links.listeners.listening


@pytest.mark.parametrize("lookup", [0, SECOND], ids=["before the commit", "after the commit"])
def test_leader_whose_new_name_does_not_resolve_is_replaced(lookup: int) -> None:
    ensemble = Ensemble()
    world = ensemble.world
    world.names["zk"] = lookup, []
    ensemble.send(named(ensemble.leader, "zk"))
    ensemble.until(lambda: world.leader() in ensemble.followers, lookup + SECOND)


def test_member_does_not_start_with_only_its_own_line(monkeypatch: pytest.MonkeyPatch) -> None:
    ensemble = Ensemble(terms=True)
    world, name = ensemble.world, "zoo.cfg.dynamic.100000000"
    ensemble.run(SECOND)
    sid = next(sid for sid in ensemble.followers if world.disks[sid].files[-1].exists(name))
    world.kill(sid, powered=True, reason="test")
    member_files, line = world.disks[sid].files[-1], f"server.{sid}={server_line(sid, PeerType.PARTICIPANT)}"
    for operation in (Remove(name), Write(name, 0, [line.encode()])):
        member_files.execute(operation)
    errors: list[str] = []
    monkeypatch.setattr(world, "start_failed", lambda process, error: errors.append(str(error)))
    monkeypatch.setattr(world.configurations, "stored", lambda *arguments: None)  # it knows the whole file
    world.start(sid)
    assert world.member(sid) is None, "the member has started, and is a quorum alone"
    assert "quorate member force" in errors[0]


def test_promotion_of_an_observer_survives_the_loss_of_the_leader() -> None:
    ensemble = Ensemble(observers=1)
    world = ensemble.world
    follower = world.member(ensemble.followers[0])
    assert follower is not None
    assert follower.peer is not None
    replica = follower.peer.replica
    (observer,) = set(world.members) - set(world.voters)
    ensemble.send(server_line(observer, PeerType.PARTICIPANT))
    ensemble.until(lambda: replica.pending is not None)
    world.kill(ensemble.leader, powered=True, reason="test")
    assert observer not in world.voters
    ensemble.until(lambda: world.converged((*ensemble.followers, observer)), 15 * SECOND)
    assert observer in world.voters


def test_members_are_read_only_while_a_pending_reconfig_has_no_quorum() -> None:
    ensemble = Ensemble(observers=1, local_sessions=True, upgrading=True, read_only=True)
    world, (lost, follower) = ensemble.world, ensemble.followers
    (observer,) = set(world.members) - set(world.voters)
    servers = [member.server for sid in (ensemble.leader, follower) if (member := world.member(sid))]
    world.kill(observer, powered=True, reason="test")
    world.kill(lost, powered=False, reason="test")
    ensemble.send(server_line(observer, PeerType.PARTICIPANT))
    ensemble.until(lambda: all(server.read_only for server in servers), 30 * SECOND)
    end = world.scheduler.now + 30 * SECOND
    ensemble.until(lambda: world.scheduler.now > end or not all(server.read_only for server in servers), 60 * SECOND)
    assert world.scheduler.now > end
    world.start(lost)
    ensemble.until(lambda: world.converged((ensemble.leader, lost, follower)), 30 * SECOND)

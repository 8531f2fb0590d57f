"""Replica selection, SENTINEL SET and hello validation in a running monitor."""

import pytest
from tests.servers.simulation.sentinel.scenario import FIRST, Scenario

from quorate.servers.sentinel.commands.sentinel_set import set_options
from quorate.servers.sentinel.monitor.instances import Following
from quorate.servers.sentinel.monitor.replicas.selection import candidates
from quorate.servers.sentinel.protocol.resp import ReplyError

pytestmark = pytest.mark.slow


def test_replicas_are_ranked_by_priority_then_offset() -> None:
    scenario = Scenario(replicas=3)
    master = scenario.master(1)
    first, second, third = master.replicas.values()
    for replica, priority, offset in ((first, 100, 9), (second, 10, 5), (third, 10, 7)):
        replica.replica_report.priority, replica.report.offset = priority, offset
    monitor = scenario.monitor(1)
    assert candidates(master, monitor.parameters, monitor.env.now()) == [third, second, first]
    third.replica_report.priority = 0
    second.following = Following.UNCONFIRMED
    assert candidates(master, monitor.parameters, monitor.env.now()) == [first, second]


def test_options_before_an_invalid_one_are_applied() -> None:
    scenario = Scenario()
    replies: list[ReplyError | None] = []
    set_options(
        scenario.monitor(1), scenario.master(1), ["quorum", "3", "quorum", "x", "parallel-syncs", "7"], replies.append
    )
    scenario.until(lambda: replies)
    assert replies == ["ERR Invalid argument 'x' for SENTINEL SET 'quorum'"]
    config = scenario.master(1).config
    assert (config.quorum, config.parallel_syncs) == (3, 1)


def test_malformed_hello_is_ignored() -> None:
    scenario = Scenario()
    monitor = scenario.monitor(1)
    known = dict(scenario.master(1).sentinels)
    id_ = "ab" * 20
    for payload in (
        "",
        "a,b,c",
        f"10.0.0.9,26379,{id_},0,other,10.0.0.{FIRST},6379,0",
        f"10.0.0.9,26379,short,0,mymaster,10.0.0.{FIRST},6379,0",
        f"10.0.0.9,99999,{id_},0,mymaster,10.0.0.{FIRST},6379,0",
        f"10.0.0.9,26379,{id_},-1,mymaster,10.0.0.{FIRST},6379,0",
        f"10.0.0.9,26379,{id_},{'9' * 40},mymaster,10.0.0.{FIRST},6379,0",
        f"a\nb,26379,{id_},0,mymaster,10.0.0.{FIRST},6379,0",
        f"10.0.0.9,26379,{id_},0,mymaster,,0,7",
    ):
        monitor.hello(payload.encode())
    assert scenario.master(1).sentinels == known
    monitor.hello(f"10.0.0.9,26379,{id_},0,mymaster,10.0.0.{FIRST},6379,0".encode())
    assert set(scenario.master(1).sentinels) == {*known, id_}


def test_reset_ends_the_abstention_after_a_switch() -> None:
    scenario = Scenario()
    scenario.kill(FIRST)
    scenario.until_switched(FIRST)
    monitor, address = scenario.monitor(1), scenario.master(1).address

    def vote(epoch: int) -> str:
        leaders: list[str] = []
        monitor.is_master_down(address.ip, address.port, epoch, "a" * 40, lambda _, leader, __: leaders.append(leader))
        scenario.until(lambda: leaders)
        return leaders[0]

    scenario.until(lambda: all(not scenario.master(sid).failover_state for sid in scenario.world.sentinels))
    assert vote(50) == "*"
    monitor.reset("*", lambda _count: None)
    assert vote(51) == "a" * 40


def test_only_one_candidate_sees_an_abstention() -> None:
    scenario = Scenario()
    scenario.kill(FIRST)
    scenario.until_switched(FIRST)
    scenario.until(lambda: all(not scenario.master(sid).failover_state for sid in scenario.world.sentinels))
    address = scenario.master(1).address
    votes: list[tuple[str, int]] = []
    for candidate in "aba":
        scenario.monitor(1).is_master_down(
            address.ip, address.port, 50, candidate * 40, lambda _, leader, epoch: votes.append((leader, epoch))
        )
    scenario.until(lambda: len(votes) == 3)
    assert votes == [("*", 50), ("*", 0), ("*", 50)]


def test_vote_that_a_restart_has_forgotten_is_not_reported_as_an_abstention() -> None:
    """The file has the epoch of a vote, but not its candidate."""
    scenario = Scenario(writers=0)
    votes: list[tuple[str, int]] = []

    def request(candidate: str) -> tuple[str, int]:
        scenario.monitor(1).is_master_down(
            f"10.0.0.{FIRST}", 6379, 5, candidate, lambda _, leader, epoch: votes.append((leader, epoch))
        )
        scenario.until(lambda: votes)
        return votes.pop()

    assert request("a" * 40) == ("a" * 40, 5)
    scenario.kill(1)
    scenario.world.start(1)
    assert request("b" * 40) == ("*", 0)

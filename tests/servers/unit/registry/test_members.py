"""The leader records the live members, and all members agree on the owner of each record."""

from tests.servers.unit.registry.replica_bench import Bench

from quorate.servers.kv.protocol import wire
from quorate.servers.registry.state.members import Members

ADDRESSES = {"a": "10.0.0.1:8500", "b": "127.0.0.2:8500", "c": "[2001:db8:0::1]:8500"}


class Leader(Bench):
    """The member "a", which has just become the leader and has recorded all three members."""

    def __init__(self) -> None:
        super().__init__()
        self.reachable = dict(ADDRESSES)
        self.members = Members(self.replica, "a", lambda: self.reachable)
        self.lead(True)
        self.settle()

    def lead(self, leading: bool) -> None:
        self.leading = leading
        for listener in self.role_listeners:
            listener()

    def alive_after(self, milliseconds: int) -> str:
        self.env.go(milliseconds)
        self.settle()
        return "".join(sorted(self.members.alive))


def test_a_member_fails_after_two_seconds_without_a_connection_and_returns_at_once() -> None:
    leader = Leader()
    del leader.reachable["b"]
    assert [leader.alive_after(2000), leader.alive_after(500)] == ["abc", "ac"]
    leader.reachable["b"] = "10.0.0.2:8500"
    assert (leader.alive_after(500), leader.members.alive["b"]) == ("abc", "10.0.0.2:8500")
    leader.env.go(3000)
    assert not leader.submitted


def test_a_follower_records_nothing_and_a_new_leader_counts_from_its_election() -> None:
    leader = Leader()
    del leader.reachable["b"]
    leader.env.go(1000)
    leader.lead(False)
    leader.reachable["d"] = "10.0.0.4:8500"
    assert leader.alive_after(3000) == "abc"
    del leader.reachable["d"]
    leader.lead(True)
    assert [leader.alive_after(1500), leader.alive_after(500)] == ["abc", "ac"]


def test_a_stopped_member_records_nothing() -> None:
    leader = Leader()
    leader.lead(True)
    leader.members.stop()
    leader.reachable["d"] = "10.0.0.4:8500"
    assert leader.alive_after(1000) == "abc"


def test_one_write_is_in_flight_at_a_time_and_a_failed_one_is_repeated() -> None:
    leader = Leader()
    leader.reachable["d"] = "10.0.0.4:8500"
    leader.env.go(2000)
    leader.respond(wire.UNAVAILABLE)
    assert not leader.submitted
    assert leader.alive_after(500) == "abcd"

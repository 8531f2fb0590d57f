"""The agreement among the sentinels of a strict master, by itself: the tests take the place of strict mode."""

from collections.abc import Callable, Iterable
from functools import partial
from random import Random
from typing import Any

import pytest
from tests.servers.simulation.sentinel.scenario import FIRST, Scenario

from lab.simulation.sentinel.world import MASTER, SentinelIncarnation
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import StorageError, UsageError
from quorate.servers.sentinel.config.agreement_state import VALUE_MAX, AgreementState
from quorate.servers.sentinel.monitor.agreement.group import Agreement
from quorate.servers.sentinel.monitor.agreement.replica import KEPT_ENTRIES


class Voter:
    """The listener of one process. It checks that a version has one value, and that a leader knows all commits."""

    def __init__(self, group: Group, sid: int) -> None:
        self.group = group
        self.agreement = group.monitor(sid).agreements.join(group.master(sid), self)

    def value_changed(self) -> None:
        agreement = self.agreement
        assert self.group.values.setdefault((agreement.group, agreement.version), agreement.value) == agreement.value

    def leader_changed(self) -> None:
        self.group.terms += self.agreement.leading

    def note(self) -> bytes:
        return b""


class Group(Scenario):
    def __init__(self, seed: int = 1, members: Iterable[int] | None = None, **changes: object) -> None:
        super().__init__(seed, **{"writers": 0, "replicas": 1, "down_after": SECOND, **changes})
        self.values: dict[tuple[str, int], bytes] = {}
        self.terms = 0
        self.voters: dict[int, Agreement] = {}
        for sid in self.world.sentinels if members is None else members:
            self.join(sid)

    def within(self, sid: int, call: Callable[[], Any]) -> None:
        """Run ``call`` as an event of a sentinel's process."""
        env = self.world.incarnations[sid].env
        env.call_at(env.now(), call)
        self.run_for(1000)

    def join(self, sid: int) -> None:
        self.within(sid, lambda: self.voters.update({sid: Voter(self, sid).agreement}))
        self.until(lambda: sid in self.voters)

    def leave(self, sid: int) -> None:
        del self.voters[sid]
        self.within(sid, partial(self.monitor(sid).agreements.leave, self.master(sid)))

    def crash(self, sid: int, powered: bool = True) -> None:
        del self.voters[sid]
        self.world.kill(sid, powered)

    def saved(self, sid: int) -> AgreementState | None:
        disk = self.world.disks[sid].disks[0]
        lines = disk.read("sentinel.conf").decode().splitlines()
        return next((AgreementState.decode(one.split()[3]) for one in lines if "sentinel agreement" in one), None)

    def restart(self, sid: int, amnesia: bool = False) -> None:
        self.world.start(sid)
        assert isinstance(self.world.incarnations[sid], SentinelIncarnation)
        # The monitor is in default mode, so it has dropped the state from its configuration, but not yet from the file.
        self.master(sid).config.agreement = None if amnesia else self.saved(sid)
        self.join(sid)

    def leaders(self) -> list[int]:
        return [sid for sid, agreement in self.voters.items() if agreement.leading]

    def ids(self, sids: Iterable[int]) -> list[str]:
        return sorted(id_ for id_, sid in self.world.ids.items() if sid in sids)

    def settled(self, voters: Iterable[int] | None = None) -> int:
        """Run until all running members follow one leader, and the voters are the given or the running ones."""
        expected = self.ids(self.voters if voters is None else voters)

        def done() -> bool:
            views = {(one.group, one.leader, one.version) for one in self.voters.values()}
            return (
                len(views) == len(self.leaders()) == 1
                and all(one.replica and one.replica.voter in one.replica.log.members for one in self.voters.values())
                and all(self.voter_ids(sid) == expected for sid in self.voters)
            )

        self.until(done)
        return self.leaders()[0]

    def voter_ids(self, sid: int) -> list[str]:
        replica = self.voters[sid].replica
        return sorted(one.addresses["id"] for one in replica.log.members_of(replica.log.decided)) if replica else []

    def propose(self, sid: int, value: bytes, version: int | None = None) -> list[bool]:
        agreement, results = self.voters[sid], list[bool]()

        def call() -> None:
            group, expected = agreement.group, agreement.version if version is None else version

            def done(committed: bool) -> None:
                results.append(committed)
                assert not committed or self.values.setdefault((group, expected + 1), value) == value

            agreement.propose(expected, value, done)

        self.within(sid, call)
        return results

    def commit(self, sid: int, value: bytes, version: int | None = None) -> bool:
        results = self.propose(sid, value, version)
        self.until(lambda: results)
        return results[0]

    def cut(self, side: Iterable[int]) -> None:
        machines = self.world.machines
        for one in side:
            for other in set(self.world.sentinels) - set(side):
                self.world.network.block(machines[one], machines[other])
                self.world.network.block(machines[other], machines[one])

    def others(self, sid: int) -> list[int]:
        return [other for other in self.voters if other != sid]


@pytest.mark.slow
def test_compare_and_set() -> None:
    group = Group()
    leader = group.settled()
    assert group.commit(leader, b"one")
    assert not group.commit(leader, b"stale", version=0)
    assert not group.commit(group.others(leader)[0], b"follower")
    first, second = group.propose(leader, b"x" * VALUE_MAX, 1), group.propose(leader, b"rival", 1)
    group.until(lambda: second)
    assert first + second == [True, False]
    with pytest.raises(UsageError, match="expected at most 10240"):
        group.voters[leader].propose(2, bytes(VALUE_MAX + 1), print)
    group.settled()
    assert {(one.version, len(one.value)) for one in group.voters.values()} == {(2, VALUE_MAX)}
    agreement, ids = group.voters[1], [one.encode() for one in group.ids([1, 2, 3])]
    assert group.execute(1, "SENTINEL", "VOTERS", MASTER) == [
        *(b"group", agreement.group.encode(), b"leader", agreement.leader.encode(), b"version", 2),
        *(b"voters", ids, b"unreachable", [], b"excluded", [], b"problem", b""),
    ]


@pytest.mark.slow
@pytest.mark.parametrize(("powered", "limit"), [(True, 100 * MILLISECOND), (False, 850 * MILLISECOND)])
def test_a_dead_leader_is_replaced_within_down_after(powered: bool, limit: int) -> None:
    group = Group()
    for _ in range(3):
        leader = group.settled()
        group.crash(leader, powered)
        group.until(group.leaders, limit)
        assert group.commit(group.leaders()[0], b"next")
        group.restart(leader)


@pytest.mark.slow
def test_a_commit_survives_a_power_loss_of_all_sentinels() -> None:
    group = Group()
    leader = group.settled()
    assert group.commit(leader, b"durable")
    others = group.others(leader)
    for sid in (1, 2, 3):
        group.crash(sid, powered=False)
    for sid in others:
        group.restart(sid)
    assert group.voters[group.settled([1, 2, 3])].value == b"durable"


@pytest.mark.slow
def test_a_lagging_voter_gets_a_snapshot_and_the_state_stays_small() -> None:
    group = Group()
    leader = group.settled()
    lagging = group.others(leader)[0]
    group.crash(lagging)
    for number in range(3 * KEPT_ENTRIES):
        assert group.commit(leader, b"%d" % number * 500)
    state = group.saved(leader)
    assert state is not None
    assert len(state.encode()) < 3200
    group.crash(leader)
    group.restart(lagging)
    assert group.voters[group.settled([1, 2, 3])].version == 3 * KEPT_ENTRIES


def test_a_sentinel_without_its_state_does_not_vote_until_it_has_caught_up() -> None:
    group = Group()
    leader = group.settled()
    witness, stale = group.others(leader)
    group.cut([stale])
    assert group.commit(leader, b"known to two")
    group.crash(leader)
    group.crash(witness)
    group.world.network.heal()
    group.restart(witness, amnesia=True)
    group.run_for(12 * SECOND)
    assert not group.leaders()
    assert "only 1 of 3 voters are reachable" in str(group.voters[stale].problem())
    group.restart(leader)
    assert group.voters[group.settled()].value == b"known to two"


@pytest.mark.slow
def test_all_sentinels_may_lose_their_state_in_turn() -> None:
    group = Group()
    assert group.commit(group.settled(), b"kept")
    for sid in (1, 2, 3):
        group.crash(sid)
        group.restart(sid, amnesia=True)
        group.settled()
    assert group.voters[1].value == b"kept"


@pytest.mark.slow
def test_a_minority_founds_no_group_and_the_others_are_reported() -> None:
    group = Group(members=[1, 2], sentinels=5)
    group.run_for(4 * SECOND)
    assert not group.voters[1].group + group.voters[2].group
    problem = str(group.voters[1].problem())
    assert problem.startswith("a new group needs 3 sentinels")
    assert "sentinel 10.0.0.4:26379 is not in strict mode" in problem
    for sid in (3, 4, 5):
        group.join(sid)
        group.settled()
    group.leave(group.settled())
    group.settled()


@pytest.mark.slow
def test_a_sentinel_that_cannot_save_neither_votes_nor_blocks_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    group = Group(members=[])
    first = group.world.ids[group.ids([1, 2, 3])[0]]
    monkeypatch.setattr(
        group.monitor(first).persistence, "_write", lambda done: done(StorageError("read-only file system"))
    )
    for sid in (1, 2, 3):
        group.join(sid)
    group.until(group.leaders)
    leader = group.leaders()[0]
    assert group.commit(leader, b"by two")
    group.run_for(SECOND)
    assert group.voter_ids(leader) == group.ids(group.others(first))
    monkeypatch.undo()
    group.settled()


@pytest.mark.slow
def test_only_one_sentinel_founds_a_group(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    group = Group(members=[], delay=20 * MILLISECOND)
    for sid in (1, 2, 3):
        group.join(sid)
    group.settled()
    assert caplog.text.count("founding group") == 1


@pytest.mark.slow
@pytest.mark.parametrize("quorum", [3, 4])
def test_two_groups_that_are_still_forming_merge(quorum: int) -> None:
    """A quorum of 4 also needs the last voter of the group that gives way."""
    group = Group(sentinels=4, quorum=quorum)
    group.cut([1, 2])
    for sid in (1, 3):
        group.within(sid, group.voters[sid].found)
    group.until(lambda: all(len(group.voter_ids(sid)) == 2 for sid in (1, 2, 3, 4)))
    group.run_for(SECOND)
    assert not group.terms
    group.world.network.heal()
    group.settled()


@pytest.mark.slow
def test_sentinel_reset_removes_only_a_dead_voter() -> None:
    group = Group(sentinels=4)
    assert group.commit(group.settled(), b"kept")
    group.crash(4)
    group.run_for(7 * SECOND)
    group.settled([1, 2, 3, 4])
    for sid in (1, 2, 3):
        assert group.execute(sid, "SENTINEL", "RESET", MASTER) == 1
        group.run_for(3 * SECOND)
    group.settled([1, 2, 3])
    group.restart(4)
    assert group.voters[group.settled()].value == b"kept"


@pytest.mark.slow
def test_a_new_sentinel_replaces_a_voter_that_is_down() -> None:
    group = Group(members=[1, 2, 3], sentinels=5)
    group.settled()
    for old, new in ((1, 4), (2, 5)):
        group.crash(old)
        group.run_for(2 * SECOND)
        group.join(new)
        group.settled()


@pytest.mark.slow
def test_reset_voters_after_the_majority_is_lost() -> None:
    group = Group(sentinels=5)
    assert group.commit(group.settled(), b"possibly stale")
    old = group.voters[1].group
    assert "have a leader" in str(group.execute(1, "SENTINEL", "RESET-VOTERS", MASTER))
    for sid in (3, 4, 5):
        group.crash(sid)
    group.run_for(3 * SECOND)
    for sid in (1, 2):
        assert group.execute(sid, "SENTINEL", "RESET-VOTERS", MASTER) == "OK"
    leader = group.settled()
    assert (group.voters[leader].group != old, group.voters[leader].version) == (True, 0)
    assert group.commit(leader, b"new")
    group.restart(3)
    assert group.voters[group.settled()].value == b"new"


@pytest.mark.slow
def test_hand_over() -> None:
    group = Group()
    seen = set()
    for _ in range(3):
        leader = group.settled()
        seen.add(leader)
        group.within(leader, group.voters[leader].hand_over)
        group.until(lambda: group.leaders() not in ([], [leader]), 50 * MILLISECOND)  # noqa: B023
    assert seen == {1, 2, 3}


@pytest.mark.slow
def test_malformed_packets_are_refused() -> None:
    group = Group()
    group.settled()
    sender = group.ids([2])[0]
    assert group.execute(1, "SENTINEL", "PAXOS", sender, MASTER, "short", "other", "x") == b"31"
    assert "wrong number" in str(group.execute(1, "SENTINEL", "PAXOS", sender, MASTER, "x", "y"))
    assert group.commit(group.settled(), b"still works")


@pytest.mark.slow
@pytest.mark.parametrize("junk", ["short", "x" * 100], ids=["short", "long"])
def test_packet_from_outside_the_session_causes_no_election(junk: str) -> None:
    group = Group()
    leader = group.settled()
    terms = group.terms
    for sid in group.voters:
        for sender in group.ids({*group.voters} - {sid}):
            group.world.send(sid, "SENTINEL", "PAXOS", sender, MASTER, junk)
    group.run_for(2 * SECOND)
    assert (group.leaders(), group.terms) == ([leader], terms)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, *[pytest.param(seed, marks=pytest.mark.soak) for seed in range(2, 200)]])
def test_random_crashes_partitions_and_amnesia(seed: int) -> None:
    random = Random(seed)
    size = random.choice([3, 3, 4, 5])
    group = Group(seed, sentinels=size, quorum=size // 2 + 1, disk_latency=random.choice([1, 20]) * MILLISECOND)
    sids, network, machines = group.world.sentinels, group.world.network, group.world.machines
    group.world.kill(FIRST + 1, True)  # Fewer links make the test faster.
    forgetful = random.choice(sids)
    assert group.commit(group.settled(), b"first")
    for step in range(60):
        sid, action = random.choice(sids), random.randrange(8)
        if sid not in group.voters:
            group.restart(sid, amnesia=sid == forgetful and action < 4)
        elif action == 0:
            group.crash(sid, random.random() < 0.5)
        elif action == 1:
            group.cut([sid])
        elif action == 2:
            network.block(machines[sid], machines[random.choice([one for one in sids if one != sid])])
        elif action == 3:
            for link in group.monitor(sid).topology.peer_links()[: random.randrange(1, 4)]:
                group.within(sid, link.drop)
        elif action < 6:
            network.heal()
        for leader in group.leaders():
            group.propose(leader, b"%d by %d" % (step, leader))
        group.run_for(random.choice([1, 5, 30, 200, 900]) * MILLISECOND)
    network.heal()
    for sid in set(sids) - set(group.voters):
        group.restart(sid)
    group.run_for(3 * SECOND)
    assert group.commit(group.settled(), b"last")
    assert len({name for name, version in group.values if version}) == 1
    assert group.values[max(group.values, key=lambda key: key[1])] == b"last"

"""The agreement of a strict master among real sentinels: its value, its leader, its voters and its transport."""

import pytest
from tests.servers.unit.sentinel.monitor_bench import DENIED, ME, OUTSIDER, Server
from tests.servers.unit.sentinel.strict_bench import GROUP, Group, StrictBench, saved_state

from quorate.common.time_units import MILLISECOND
from quorate.errors import StorageError, UsageError
from quorate.servers.sentinel.config.agreement_state import VALUE_MAX, AgreementState, Snapshot
from quorate.servers.sentinel.monitor.agreement import transport
from quorate.servers.sentinel.monitor.agreement.group import PROPOSALS_MAX
from quorate.servers.sentinel.monitor.agreement.replica import KEPT_ENTRIES
from quorate.servers.sentinel.protocol.resp import CommandError, ReplyError, Value

FAST_HELLOS = {"publish_period": 80}


def led(group: Group | None = None) -> tuple[Group, int, int, int]:
    """Return a started group of three, with the numbers of its leader and the two others."""
    group = (group or Group()).start()
    leader = group.leader()
    return group, leader, (leader + 1) % 3, (leader + 2) % 3


def propose(bench: StrictBench, epoch: int, stale: int = 0) -> list[bool]:
    """Propose the current set with another epoch. Return the list that receives the outcome."""
    outcome: list[bool] = []
    bench.agreement.propose(bench.agreement.version - stale, bench.view._replace(epoch=epoch).encode(), outcome.append)
    return outcome


def epochs(group: Group) -> list[int]:
    return [bench.view.epoch for bench in group.running]


# ---- The value


def test_only_the_leader_replaces_the_value_and_only_the_version_that_it_expects() -> None:
    group, leader, follower, _ = led()
    bench = group.benches[leader]
    outcomes = [propose(group.benches[follower], 7), propose(bench, 8, stale=1)]
    outcomes += [propose(bench, 10 + number) for number in range(PROPOSALS_MAX + 1)]
    assert not any(outcomes)
    group.go(0)
    assert outcomes == [[False], [False], *[[]] * PROPOSALS_MAX, [False]]
    group.go(30)
    assert outcomes[2:-1] == [[True], *[[False]] * (PROPOSALS_MAX - 1)]
    assert (epochs(group), bench.agreement.version, bench.agreement.problem()) == ([10] * 3, 3, None)
    with pytest.raises(UsageError, match="at most"):
        bench.agreement.propose(3, bytes(VALUE_MAX + 1), outcomes[0].append)


def test_value_is_committed_once_a_majority_has_saved_it_and_survives_the_restart_of_all() -> None:
    group, leader, second, third = led()
    group.stop(third)
    group.benches[second].save_ms = 20
    outcome = propose(group.benches[leader], 10)
    assert group.benches[leader].until(lambda: outcome) >= 20
    group.stop(leader)
    group.stop(second)
    group.benches[second].save_ms = 1
    group.start(second, third).leader()
    assert (outcome, epochs(group)) == ([True], [11, 11])


def test_voter_that_cannot_save_does_not_count_until_its_disk_works_again() -> None:
    group, leader, second, third = led(Group(down_after_ms=4000))
    group.stop(third)
    group.benches[second].disk_error = StorageError("full")
    outcome = propose(group.benches[leader], 10)
    group.go(100)
    assert outcome == []
    group.benches[second].disk_error = None
    group.benches[leader].until(lambda: outcome == [True], 520)


def test_leader_without_a_majority_fails_its_proposal_and_gives_up_the_servers() -> None:
    group, leader, second, third = led()
    bench = group.benches[leader]
    group.ports[second].hang()
    group.ports[third].hang()
    outcome = propose(bench, 10)
    bench.until(lambda: outcome == [False], 400)
    assert (bench.agreement.leading, bench.agreement.leader) == (False, "")
    assert bench.blocker.startswith("no-leader the voters have no leader")
    group.stop(second)
    group.stop(third)
    group.go(5)
    assert len(bench.server.sockets) == 3
    assert str(bench.agreement.problem()).startswith("only 1 of 3 voters are reachable")
    assert str(*bench.request_failover()).startswith("NOQUORUM only 1 of 3")


def test_lagging_voter_catches_up_from_a_snapshot() -> None:
    group, leader, _, third = led()
    group.stop(third)
    for epoch in range(10, 12 + KEPT_ENTRIES):
        propose(group.benches[leader], epoch)
        group.go(4)
    replica = group.benches[leader].agreement.replica
    assert replica is not None
    assert len(replica.log.after(replica.log.base)) == KEPT_ENTRIES
    group.start(third).go(80)
    state = group.benches[third].saved.agreement
    assert state is not None
    assert epochs(group) == [11 + KEPT_ENTRIES] * 3
    assert (state.snapshot.value, state.entries) == (group.benches[leader].agreement.value, ())


def test_state_of_another_sentinel_is_discarded(caplog: pytest.LogCaptureFixture) -> None:
    group = Group()
    group.benches[0].settings.agreement = group.benches[1].settings.agreement
    group.start(0).go(60)
    bench = group.benches[0]
    assert (bench.agreement.group, bench.agreement.value, bench.saved.agreement) == ("", b"", None)
    assert "ignoring `sentinel agreement m`" in caplog.text


def test_state_is_discarded_if_the_file_has_turned_strict_mode_off() -> None:
    group = Group(strict=False).start(0)
    group.go(60)
    assert group.benches[0].saved.agreement is None


def test_sentinel_that_stops_keeps_its_state() -> None:
    bench = StrictBench(0).start()
    bench.monitor.stop()
    assert bench.settings.agreement is not None


def test_closed_agreement_calls_nothing() -> None:
    bench = StrictBench(0).start()
    agreement, outcomes = bench.agreement, [propose(bench, 10), propose(bench, 10, stale=1)]
    bench.monitor.set_consistency(bench.master, False)
    bench.go(200)
    assert (outcomes, agreement.leading, agreement.leader, bench.saved.agreement) == ([[], []], False, "", None)


# ---- The leader


def test_next_leader_takes_the_servers_with_a_higher_epoch() -> None:
    group, leader, *_ = led()
    group.stop(leader)
    group.go(1)
    group.leader()
    assert epochs(group) == [3, 3]
    assert "-3-" in group.benches[0].server.settings["cluster-announce-hostname"]


def test_leadership_is_handed_only_to_a_connected_voter() -> None:
    group, leader, second, third = led()
    agreement = group.benches[leader].agreement
    assert not group.benches[second].agreement.hand_over()
    assert not agreement.hand_over(OUTSIDER)
    assert agreement.hand_over(group.ids[third])
    outcome = propose(group.benches[leader], 10)
    group.go(15)
    assert (group.leader(), outcome, epochs(group)) == (third, [False], [3] * 3)


@pytest.mark.parametrize("has_set", [True, False])
@pytest.mark.slow
def test_leader_that_cannot_reach_the_master_lets_the_next_sentinel_try(has_set: bool) -> None:
    group = Group(down_after_ms=2000)
    for port in group.ports:
        port.down = False
    for bench in group.benches if not has_set else ():
        bench.settings.agreement = saved_state(
            bench.config.my_id, group.ids, bench.initial._replace(master=None).encode()
        )
    group.benches[0].server.running = False
    group, leader, second, _ = led(group)
    group.go(6900)
    assert group.leader() == leader
    group.go(650)
    assert group.leader() == second


@pytest.mark.slow
def test_followers_repeat_the_finding_of_the_leader() -> None:
    group, leader, second, _ = led(Group(replicas=1))
    follower = group.benches[second]
    assert follower.blocker == "no-leader the new leader has not checked the servers yet"
    group.go(530)
    assert follower.blocker == ""
    group.benches[leader].tilt()
    group.go(530)
    assert follower.blocker == "tilt the leader was paused, and is in TILT mode"


@pytest.mark.parametrize(("quorum", "unable", "blocked"), [(2, 1, False), (3, 1, True), (1, 2, True)])
@pytest.mark.slow
def test_leader_reports_when_too_few_voters_can_take_part(quorum: int, unable: int, blocked: bool) -> None:
    group, leader, *others = led(Group(replicas=1, quorum=quorum))
    for number in others[:unable]:
        group.benches[number].tilt()
    group.go(530)
    blocker = group.benches[leader].blocker
    assert (blocker.count("is in TILT mode"), bool(blocker)) == (unable * blocked, blocked)


@pytest.mark.parametrize(
    ("reply", "result"), [("OK", None), (DENIED, DENIED), (None, "NOQUORUM The leading sentinel did not reply")]
)
def test_follower_forwards_commands_once_to_the_leader(reply: Value, result: str | None) -> None:
    group, leader, second, _ = led()
    follower, port = group.benches[second], group.ports[leader]
    port.replies["SENTINEL FAILOVER"] = reply
    forwarded: list[Value] = []
    follower.mode.failover(False, False, forwarded.append)
    assert forwarded == ["NOQUORUM The leading sentinel is not reachable"]
    replies, recovered = follower.request_failover(coordinated=True), follower.recover(follower.server)
    if reply is None:
        port.kill()
    group.go(2)
    assert replies == [None] if result is None else str(*replies).startswith(result)
    if reply is not None:
        assert port.commands("SENTINEL FAILOVER") == ["SENTINEL FAILOVER m COORDINATED"]
        assert (port.commands("SENTINEL RECOVER"), recovered) == (["SENTINEL RECOVER m 10.0.0.1 6379"], [None])
        assert len(port.sockets) == 2
        follower.skip(16_000)
        assert len(replies) == 1


# ---- The voters


def test_sentinel_with_the_lowest_id_founds_the_group_after_a_hello_period(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    group = Group(voters=0).start(**FAST_HELLOS)
    group.go(90)
    assert group.benches[0].agreement.problem() == "the sentinels are forming their group"
    assert group.leader() == 0
    assert [group.voters(number) for number in range(3)] == [[0, 1, 2]] * 3
    assert [caplog.text.count(text) for text in ("founding", "joining", "adding", "leads strict")] == [1, 2, 2, 3]
    assert group.benches[2].view.master is not None


@pytest.mark.parametrize(
    ("count", "quorum", "reachable", "problem"),
    [
        (3, 1, True, "a new group needs 2 sentinels in strict mode, and has 1"),
        (1, 2, True, "a new group needs 2 sentinels in strict mode, and has 1"),
        (1, 1, False, "no server is reachable"),
    ],
)
def test_minority_founds_no_group(
    count: int, quorum: int, reachable: bool, problem: str, caplog: pytest.LogCaptureFixture
) -> None:
    group = Group(count, 0, quorum=quorum, down_after_ms=30_000)
    bench = group.benches[0]
    bench.server.running = reachable
    group.start(0, **FAST_HELLOS).go(1100)
    assert (bench.agreement.group, caplog.messages) == ("", [])
    for _ in range(2):
        bench.skip(9000)
    (warning,) = caplog.messages
    assert warning.startswith(f"strict master m has no leader and cannot fail over: {problem}")


@pytest.mark.parametrize("first", ["down", "default mode"])
def test_founder_does_not_wait_for_a_sentinel_that_cannot_found(first: str) -> None:
    group = Group(voters=0, down_after_ms=80)
    group.benches[0].settings.strict = False
    group.start(*range(first == "down", 3), **FAST_HELLOS).go(550)
    assert group.benches[2].agreement.leader == group.ids[1]


def test_sentinel_that_is_no_voter_yet_changes_to_the_group_that_has_a_leader() -> None:
    group = Group(2, 1, quorum=1)
    group.benches[1].settings.agreement = AgreementState(group.ids[1], GROUP + 1, 2, Snapshot(0, ()))
    group.start().go(100)
    assert group.voters(0) == [0, 1]


def test_sentinel_without_a_group_founds_none_while_another_one_has_a_group() -> None:
    group = Group()
    group.benches[0].settings.agreement = None
    group.start(0, 1, **FAST_HELLOS).go(1100)
    agreement = group.benches[0].agreement
    assert (agreement.group, group.benches[1].agreement.leader) == ("", "")
    assert str(agreement.problem()).startswith("the group of the other sentinels has no leader")


def test_group_agrees_on_nothing_until_it_has_the_required_voters() -> None:
    group = Group(voters=0, quorum=3)
    founder = group.benches[0]
    founder.settings.agreement = saved_state(group.ids[0], group.ids[:1], b"")
    group.start(0, 1).go(100)
    assert (group.voters(1), founder.agreement.leader, group.benches[1].agreement.leader) == ([0, 1], "", "")
    assert (founder.agreement.problem(), founder.steps()) == (
        "a new group needs 3 sentinels in strict mode, and has 2",
        "",
    )
    group.start(2)
    assert group.leader() == 0


@pytest.mark.parametrize("established", [False, True])
def test_forming_group_gives_way_to_an_established_one_or_else_to_a_lower_id(established: bool) -> None:
    group = Group(2, 0)
    for number, bench in enumerate(group.benches):
        value = bench.initial.encode() if established and number else b""
        bench.settings.agreement = saved_state(group.ids[number], [group.ids[number]], value, GROUP + number)
    assert group.start().leader() == established
    assert {bench.agreement.group for bench in group.benches} == {f"{GROUP + established:016x}"}


def test_two_established_groups_stay_apart_and_are_reported() -> None:
    group = Group(2, 0)
    for number, bench in enumerate(group.benches):
        value = bench.initial.encode()
        bench.settings.agreement = saved_state(group.ids[number], [group.ids[number]], value, GROUP + number)
    group.start().go(100)
    assert (group.voters(0), group.voters(1)) == ([0], [1])
    assert group.benches[1].agreement.peer_errors() == [f"sentinel 10.0.1.0:26379 leads another group, {GROUP:016x}"]


def test_voter_leaves_its_group_for_a_working_one_only_after_ten_seconds_without_a_leader() -> None:
    group = Group(2, 1, quorum=1, down_after_ms=30_000)
    bench = group.benches[1]
    bench.settings.agreement = saved_state(group.ids[1], [group.ids[1], OUTSIDER], bench.initial.encode(), GROUP - 1)
    group.start().go(100)
    bench.skip(9000)
    assert bench.agreement.group == f"{GROUP - 1:016x}"
    group.go(1500)
    assert (bench.agreement.group, group.voters(1)) == (f"{GROUP:016x}", [0, 1])


@pytest.mark.parametrize(
    ("has_value", "deserted", "kept"), [(False, True, False), (True, True, True), (False, False, True)]
)
def test_voter_gives_up_a_deserted_group_only_if_that_has_no_value(has_value: bool, deserted: bool, kept: bool) -> None:
    group = Group(2, 0, quorum=3, down_after_ms=30_000)
    bench = group.benches[0]
    bench.settings.agreement = saved_state(group.ids[0], group.ids, bench.initial.encode() * has_value)
    group.start(*range(1 + deserted)).go(100)
    bench.skip(9000)
    assert bench.agreement.group
    bench.skip(1500)
    assert bool(bench.agreement.group) == kept


@pytest.mark.parametrize("has_value", [False, True])
def test_founder_that_cannot_save_gives_up_a_group_without_a_value(has_value: bool) -> None:
    group = Group(1, 0)
    bench = group.benches[0]
    bench.settings.agreement = saved_state(group.ids[0], group.ids, bench.initial.encode() * has_value)
    bench.disk_error = StorageError("full")
    group.start().go(600)
    assert (bool(bench.agreement.group), bench.agreement.problem()) == (
        has_value,
        "this sentinel cannot save its state",
    )


def test_sentinel_that_has_lost_its_state_replaces_its_former_self() -> None:
    group, leader, second, _ = led()
    group.stop(second)
    group.benches[second].settings.agreement = None
    group.start(second).go(150)
    replica = group.benches[second].agreement.replica
    assert replica is not None
    assert (replica.voter in replica.log.members, group.voters(leader), epochs(group)) == (True, [0, 1, 2], [2] * 3)


@pytest.mark.parametrize(("quorum", "removed"), [(2, True), (3, False)])
@pytest.mark.parametrize(
    ("how", "error"), [("default", "is not in strict mode"), ("removal", "does not monitor this master")]
)
def test_voter_that_has_left_is_removed_while_the_quorum_remains(
    how: str, error: str, quorum: int, removed: bool
) -> None:
    group, leader, second, _ = led(Group(quorum=quorum))
    leaving, bench = group.benches[second], group.benches[leader]
    if how == "removal":
        leaving.monitor.remove("m", lambda _error: None)
    else:
        leaving.monitor.set_consistency(leaving.master, False)
    group.go(520)
    assert (second not in group.voters(leader), bench.agreement.leading) == (removed, True)
    assert bench.agreement.peer_errors() == [f"sentinel 10.0.1.{second}:26379 {error}"]
    assert ("does not monitor" in bench.blocker) == (how == "removal" and quorum == 3)


@pytest.mark.parametrize("end", ["", "reset", "replacement"])
def test_dead_voter_is_removed_only_after_a_reset_or_for_a_replacement(end: str) -> None:
    group = Group(4, 3).start(0, 1, 2, publish_period=200)
    leader = group.leader()
    dead, bench = (leader + 1) % 3, group.benches[leader]
    group.stop(dead)
    if end == "reset":
        bench.monitor.topology.remove_sentinel(bench.master.sentinels[group.ids[dead]])
    group.go(600)
    assert group.voters(leader) == [0, 1, 2]
    if end == "replacement":
        group.start(3)
    group.go(950)
    assert (dead in group.voters(leader), 3 in group.voters(leader)) == (not end, end == "replacement")


def test_voters_are_reset_only_without_a_leader(caplog: pytest.LogCaptureFixture) -> None:
    group, leader, second, third = led(Group(quorum=1))
    bench = group.benches[leader]
    with pytest.raises(CommandError, match="have a leader"):
        bench.monitor.agreements.reset_voters(bench.master)
    group.stop(second)
    group.stop(third)
    group.go(400)
    agreed = bench.agreement.value.decode()
    bench.monitor.agreements.reset_voters(bench.master)
    assert f"leaving group {GROUP:016x} of m, whose last agreed state was {agreed}" in caplog.messages
    assert (group.leader(), group.voters(leader), bench.master.sentinels) == (leader, [leader], {})
    assert (bench.agreement.group != f"{GROUP:016x}", bench.view.master) == (True, None)
    assert "RESET-VOTERS discards" in caplog.text


# ---- The transport


@pytest.mark.parametrize(
    ("reply", "error"),
    [
        (ReplyError("ERR unknown subcommand"), "is a redis-sentinel"),
        (DENIED, "answers SENTINEL PAXOS with NOPERM"),
        (b"3", "rejects this sentinel's messages"),
        (b"000000", "answers SENTINEL PAXOS with an invalid reply"),
        (1, "answers SENTINEL PAXOS with an invalid reply"),
    ],
)
def test_sentinel_that_refuses_the_packets_is_reported_until_it_takes_part(
    reply: Value, error: str, caplog: pytest.LogCaptureFixture
) -> None:
    group = Group(2, 1, quorum=1, down_after_ms=4000)
    group.ports[1].change(running=True, replies={"SENTINEL PAXOS": reply})
    group.start(0).go(1100)
    assert caplog.messages == [f"strict master m lacks voters: sentinel 10.0.1.1:26379 {error}"]
    group.ports[1].replies.clear()
    group.start(1).go(20)
    assert group.benches[0].agreement.peer_errors() == []


def test_packets_from_outside_a_session_change_nothing(caplog: pytest.LogCaptureFixture) -> None:
    group, leader, second, _ = led()
    receive = group.benches[leader].monitor.agreements.receive
    assert receive(ME, [("m", b""), ("other", b"")]) == b"01"
    assert receive(group.ids[second], [("m", b"short")]) == b"3"
    assert "invalid SENTINEL PAXOS message" in caplog.text
    group.go(20)
    assert (group.leader(), epochs(group)) == (leader, [2] * 3)


def test_packets_share_commands_up_to_a_size(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transport, "COMMAND_BYTES", 10)
    group = Group(2, 1, quorum=1)
    port, bench = group.ports[1], group.benches[0]
    port.change(running=True, replies={"SENTINEL PAXOS": DENIED})
    group.start(0).go(10)
    port.log.clear()
    for packet in (b"first", b"second", b"third"):
        bench.monitor.agreements.send(bench.agreement, port.runid, packet)
    group.go(1)
    assert [text.split()[3:] for text in port.commands("SENTINEL")] == [["m", "first", "m", "second"], ["m", "third"]]


def test_invalid_body_ends_the_session() -> None:
    group, leader, second, _ = led()
    channel = group.benches[second].agreement.channels[group.ids[leader]]
    incoming = group.benches[leader].agreement.channels[group.ids[second]]
    packet = channel.pack(incoming.status, b"\xff" * 20)
    assert group.benches[leader].monitor.agreements.receive(group.ids[second], [("m", packet)]) == b"3"
    assert (incoming.open, incoming.sid) == (False, 0)
    group.benches[leader].until(lambda: incoming.open, 520)


def test_session_ends_with_its_link_and_reopens_with_the_next_one() -> None:
    group, leader, second, _ = led(Group(down_after_ms=4000))
    channel = group.benches[leader].agreement.channels[group.ids[second]]
    group.ports[second].latency = 2 * MILLISECOND
    group.ports[second].disconnect()
    group.go(1)
    assert not channel.open
    group.go(40)
    assert (channel.open, channel.error) == (True, None)


def test_session_ends_while_too_many_commands_wait_for_a_reply() -> None:
    group, leader, second, _ = led()
    bench = group.benches[leader]
    group.ports[second].hang()
    for _ in range(100):
        bench.master.sentinels[group.ids[second]].link.send(None, "ECHO")
    propose(bench, 10)
    group.go(1)
    assert not bench.agreement.channels[group.ids[second]].open


def test_leader_whose_commit_does_not_end_steps_down() -> None:
    group, leader, *others = led(Group(replicas=1, down_after_ms=4000))
    for number in others:
        group.benches[number].save_ms = 60_000
    bench = group.benches[leader]
    bench.request_failover()
    assert bench.until(lambda: not bench.agreement.leading, 6100) >= 5000


def test_follower_monitors_each_member_of_the_set() -> None:
    group = Group(replicas=1)
    for bench in group.benches:
        bench.settings.replicas.clear()
    assert len(group.start(0).benches[0].master.replicas) == 1
    group.start(1, 2)
    new = Server(group.env, "10.0.0.9", 6379, "9" * 40, master=group.benches[0].server.address)
    bench = group.benches[group.leader()]
    bench.monitor.add_replica(bench.master, new.host, new.port, lambda _error: None)
    group.go(100)
    assert [len(one.master.replicas) for one in group.benches] == [2] * 3


@pytest.mark.parametrize("conflict", ["own", "joining"])
def test_voter_number_that_two_sentinels_have_drawn_is_never_used_twice(conflict: str) -> None:
    group = Group(2, 1, quorum=1)
    state = saved_state(group.ids[0], group.ids[:1], b"")._replace(owner=group.ids[1])
    if conflict == "joining":
        state = state._replace(snapshot=Snapshot(0, ()))
    group.benches[1].settings.agreement = state
    group.start().go(100)
    assert group.voters(0) == ([0, 1] if conflict == "own" else [0])

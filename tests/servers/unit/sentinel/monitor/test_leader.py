"""The leader of a strict master: its orders, and the changes of the in-sync set that must precede them."""

import pytest
from tests.servers.unit.sentinel.monitor_bench import DENIED, HISTORY, SETTINGS, Server
from tests.servers.unit.sentinel.strict_bench import StrictBench, at, can_log_in, member

from quorate.common.time_units import MILLISECOND
from quorate.servers.sentinel.config.model import Address
from quorate.servers.sentinel.monitor.strict import leader
from quorate.servers.sentinel.monitor.strict.in_sync_set import InSyncSet, Position
from quorate.servers.sentinel.protocol.resp import CommandError, ReplyError

State = dict[str, object]
OTHER = "b" * 40
NO_REPLICA, TIMEOUT = "-failover-abort-no-good-slave", "-failover-abort-slave-timeout"


def test_leader_gives_no_order_before_its_epoch_is_committed() -> None:
    bench = StrictBench(config_epoch=4)
    bench.save_ms = 30
    bench.start()
    assert bench.steps() == ""
    bench.go(30)
    assert bench.view == bench.initial._replace(epoch=5)
    assert bench.server.settings["cluster-announce-hostname"] == f"quorate-0000000000000abc-5-{bench.server.runid}"


def test_leader_gives_the_set_a_password_once() -> None:
    bench = StrictBench().start()
    bench.go(200)
    assert [bench.steps(one) for one in (bench.server, *bench.replicas)] == ["claim admit", *["claim attach"] * 2]
    assert all(can_log_in(replica, bench.server) for replica in bench.replicas)
    assert (bench.view.epoch, bench.blocker, bench.names) == (2, "", ["+monitor"])
    assert bench.monitor.health(bench.master).in_sync == ("10.0.0.1:6379", "10.0.0.2:6379", "10.0.0.3:6379")


@pytest.mark.parametrize(
    ("state", "listed", "early"),
    [
        ({}, False, True),
        ({"link_up": False}, True, True),
        ({"link_up": False}, False, False),
        ({"master": Address("::1", 1)}, True, False),
    ],
)
def test_only_a_replica_with_a_link_gets_the_password_before_the_master(
    state: State, listed: bool, early: bool
) -> None:
    bench = StrictBench(1)
    bench.replicas[0].change(**state)
    bench.server.change(listed=[bench.replicas[0].address] * listed, loading=True)
    assert ("attach" in bench.start().steps()) == early
    bench.server.loading = False
    bench.go(60)
    assert (bench.steps(bench.replicas[0]), bench.replicas[0].master) == ("claim attach", bench.server.address)


def test_replica_that_an_operator_points_elsewhere_is_attached_again() -> None:
    bench = StrictBench(1).settled()
    bench.replicas[0].master = Address("::1", 1)
    bench.go(60)
    assert (bench.steps(), bench.replicas[0].master) == ("attach:2", bench.server.address)


@pytest.mark.parametrize(("period_ms", "down_after_ms"), [(25, 40), (100, 400), (1000, 8000)])
def test_leader_polls_four_times_per_down_after(period_ms: int, down_after_ms: int) -> None:
    bench = StrictBench(0, down_after_ms=down_after_ms).start()
    bench.go(4 * period_ms)
    assert bench.server.intervals("INFO")[-2:] == [period_ms] * 2


@pytest.mark.parametrize(
    ("state", "listed", "repeated", "reported"),
    [
        ({}, False, False, False),
        ({"link_up": False}, False, True, True),
        ({"link_up": False}, True, True, False),
        ({"link_up": False, "extra": {"master_sync_in_progress": 1}}, False, True, False),
    ],
)
@pytest.mark.slow
def test_password_is_repeated_for_a_replica_without_a_link(
    state: State, listed: bool, repeated: bool, reported: bool
) -> None:
    bench = StrictBench(1, down_after_ms=30_000)
    bench.replicas[0].change(**state)
    bench.server.listed = [bench.replicas[0].address] * listed
    bench.settled().go(4900)
    assert bench.steps() == ""
    bench.go(2200)
    assert (bench.steps(), bench.problems) == ("admit:1 attach:2" * repeated, "")
    bench.skip(9000)
    assert ("does not connect to the master" in bench.problems) == reported


def test_each_order_is_given_once_however_often_the_leader_wakes() -> None:
    bench = StrictBench(3, down_after_ms=400)
    dead, slow, slower = bench.replicas
    slow.latency, slower.latency, bench.server.latency = 2 * MILLISECOND, 4 * MILLISECOND, 3 * MILLISECOND
    bench.start()
    for fault in (dead.kill, bench.server.restart, dead.kill):
        for _ in range(100):
            bench.mode.wake()
            bench.go()
        fault()
    assert bench.steps(slow) == "claim attach attach detach promote"
    assert bench.steps(slower) == "claim attach attach detach attach"
    assert bench.steps(bench.server) == "claim admit cut claim detach attach"


def test_leader_polls_quickly_for_a_moment_after_a_server_has_closed_its_session() -> None:
    bench = StrictBench(1, down_after_ms=4000).start()
    bench.replicas[0].sockets[-1].abort()
    bench.server.log.clear()
    bench.go(300)
    assert 9 <= len(bench.server.commands("INFO")) <= 13


def test_leader_whose_proposal_has_lost_starts_a_new_term_and_drops_its_task() -> None:
    bench = StrictBench(1).settled()
    bench.agreement.propose(bench.agreement.version, bench.view._replace(epoch=7).encode(), lambda _committed: None)
    bench.request_failover()
    bench.go(20)
    assert (bench.view.epoch, bench.steps()) == (8, "claim:1 claim:2 admit:1 attach:2")


# ---- Joining


@pytest.mark.parametrize(("master", "replid"), [(True, HISTORY), (False, OTHER)])
def test_server_is_detached_and_then_committed_before_it_gets_the_password(master: bool, replid: str) -> None:
    bench = StrictBench(0).settled()
    new = Server(bench.env, "10.0.0.9", 6379, "9" * 40, master=None if master else Address("::1", 1), replid=replid)
    bench.save_ms = 30
    bench.monitor.add_replica(bench.master, new.host, new.port, lambda _error: None)
    bench.until(lambda: bench.steps(new) == "claim detach")
    bench.until(lambda: bench.view.replicas)
    assert bench.steps(new) == "claim detach"
    assert bench.view.replicas == (member(new, foreign="" if replid == HISTORY else replid),)
    bench.go(3)
    assert can_log_in(new, bench.server)
    assert (bench.events["+in-sync"], bench.events["-in-sync"]) == (["m 10.0.0.9 6379"], [])
    assert len(bench.events["+convert-to-slave"]) == len(new.commands("CLIENT KILL TYPE normal")) == master
    assert (len(bench.events["+slave"]), bench.saved.replicas) == (1, [new.address])


def test_joining_server_is_compared_with_a_later_report_of_the_master() -> None:
    bench = StrictBench(1, down_after_ms=4000)
    bench.initial = bench.initial._replace(replicas=())
    bench.replicas[0].latency = 5 * MILLISECOND
    bench.start().until(lambda: "claim" in bench.steps(bench.replicas[0]), 2000)
    bench.server.replid = OTHER
    assert bench.until(lambda: bench.view.replicas) < 20
    assert bench.view.replicas[0].foreign == HISTORY


def test_servers_beyond_the_limit_stay_detached(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leader, "REPLICAS_MAX", 1)
    bench = StrictBench()
    bench.initial = bench.initial._replace(replicas=bench.initial.replicas[:1])
    version = bench.start().agreement.version
    bench.go(60)
    assert (bench.steps(bench.replicas[1]), bench.problems) == ("claim detach", "at most 1 replicas can be attached")
    assert (len(bench.view.replicas), bench.agreement.version) == (1, version)


def test_members_of_the_set_are_monitored_although_the_file_or_a_reset_has_forgotten_them() -> None:
    bench = StrictBench()
    bench.settings.replicas.clear()
    assert len(bench.start().master.replicas) == 2
    bench.monitor.reset("m", lambda _count: None)
    assert len(bench.master.replicas) == 2
    bench.go(100)
    assert all(can_log_in(replica, bench.server) and len(replica.sockets) == 4 for replica in bench.replicas)


# ---- Leaving


def test_dead_replica_loses_the_password_and_leaves_once_another_one_has_its_writes(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level("INFO")
    bench = StrictBench().settled()
    dead, other = bench.replicas
    bench.server.offset = 150
    dead.kill()
    bench.go(10)
    assert bench.steps() == "attach:3 cut:1"
    assert (can_log_in(dead, bench.server), can_log_in(other, bench.server)) == (False, True)
    assert [*bench.view.replicas] == [member(dead, ceiling=at(150)), member(other)]
    assert "10.0.0.2:6379 has no link, and has acknowledged nothing beyond offset 150" in caplog.messages
    other.offset = 150
    bench.go(60)
    assert (bench.view.replicas, bench.view.floor) == ((member(other),), at(150))
    assert (bench.events["-in-sync"], bench.steps()) == (["m 10.0.0.2 6379"], "attach:3 cut:1")


def test_floor_never_falls() -> None:
    bench = StrictBench()
    bench.initial = bench.initial.updated([member(bench.replicas[0], ceiling=at(50))])._replace(floor=at(70))
    bench.replicas[0].running = False
    assert bench.start().view == InSyncSet(2, member(bench.server), (member(bench.replicas[1]),), at(70))


@pytest.mark.parametrize("state", [{"link_up": False}, {"replid": OTHER}, {"extra": {"master_repl_offset": 500}}])
def test_absent_replica_stays_while_no_other_one_is_known_to_have_its_writes(state: State) -> None:
    bench = StrictBench()
    absent, other = bench.replicas
    bench.initial = bench.initial.updated([member(absent, ceiling=at(50)), member(other, foreign=OTHER)])
    absent.running = False
    other.change(**state)
    assert bench.start().view.replicas == bench.initial.replicas


def test_replica_with_a_ceiling_gets_the_password_only_after_that_is_lifted() -> None:
    bench = StrictBench(1).settled()
    replica = bench.replicas[0]
    replica.kill()
    bench.go(10)
    bench.save_ms, replica.running = 20, True
    bench.until(lambda: bench.steps() == "cut:1 claim:2 unpause:2")
    assert bench.until(lambda: can_log_in(replica, bench.server)) >= 20
    assert bench.view.replicas == (member(replica),)


@pytest.mark.parametrize("how", ["restart", "promotion"])
def test_replica_that_may_have_lost_its_data_leaves_and_joins_as_a_new_one(how: str) -> None:
    bench = StrictBench(1).settled()
    replica = bench.replicas[0]
    bench.server.listed = [replica.address]
    bench.go(50)
    (replica.restart if how == "restart" else replica.promote)()
    foreign = replica.replid
    bench.until("-in-sync", 150)
    assert (bench.view.replicas, bench.view.floor) == ((), at(100))
    bench.until("+in-sync", 20)
    assert bench.view.replicas == (member(replica, foreign=foreign),)


@pytest.mark.parametrize("how", ["hung", "unreachable"])
@pytest.mark.parametrize(("other_linked", "receives"), [(False, True), (True, False), (True, True)])
def test_silent_replica_is_excluded_only_while_another_one_receives_writes(
    how: str, other_linked: bool, receives: bool
) -> None:
    bench = StrictBench()
    silent, other = bench.replicas
    bench.server.listed, other.link_up = [silent.address], other_linked
    bench.settled()
    (silent.hang if how == "hung" else silent.kill)()
    bench.go(180)
    assert bench.steps() == ""
    other.offset += receives
    bench.go(100)
    assert bench.steps() == "attach:3 cut:1" * (other_linked and receives)


def test_exclusion_waits_only_briefly_for_the_other_replicas() -> None:
    bench = StrictBench(down_after_ms=2000).settled()
    bench.replicas[1].hang()
    bench.replicas[0].kill()
    assert 100 <= bench.until(lambda: bench.steps() == "cut:1") <= 102


def test_no_ceiling_is_committed_unless_the_master_has_closed_the_links() -> None:
    bench = StrictBench(1).settled()
    bench.server.replies["ACL SETUSER"] = DENIED
    bench.replicas[0].kill()
    bench.go(100)
    assert bench.view.replicas == bench.initial.replicas
    assert "it rejected ACL SETUSER (NOPERM)" in bench.problems


def test_each_exclusion_has_its_own_position() -> None:
    bench = StrictBench().settled()
    for offset, replica in enumerate(bench.replicas, 150):
        bench.server.offset = offset
        replica.kill()
        bench.go(10)
    assert [one.ceiling for one in bench.view.replicas] == [at(150), at(151)]


@pytest.mark.parametrize("link_up", [False, True])
def test_loading_replica_gets_a_ceiling_once_it_can_get_no_other_snapshot(link_up: bool) -> None:
    bench = StrictBench(1).settled()
    replica = bench.replicas[0]
    replica.change(loading=True, link_up=link_up)
    bench.server.latency = 3 * MILLISECOND
    bench.until(lambda: bench.steps() or link_up)
    bench.server.offset = 150
    bench.go(70)
    assert bench.steps() == ("" if link_up else "withhold:2")
    assert bench.view.replicas == ((member(replica) if link_up else member(replica, ceiling=at(150), loading=True)),)
    replica.loading = False
    bench.go(70)
    assert (bench.view.replicas, can_log_in(replica, bench.server)) == (bench.initial.replicas, True)


@pytest.mark.parametrize(
    ("restarted", "state", "sealed"),
    [
        (False, {}, True),
        (False, {"link_up": True}, False),
        (False, {"extra": {"master_sync_in_progress": 1}}, False),
        (False, {"extra": {"master_repl_offset": 500}}, False),
        (False, {"loading": True}, False),
        (True, {}, True),
    ],
)
def test_replicas_of_an_ended_master_get_their_final_positions_as_ceilings(
    restarted: bool, state: State, sealed: bool
) -> None:
    bench = StrictBench(1, down_after_ms=4000)
    bench.initial = bench.initial._replace(floor=at(200))
    replica = bench.settled().replicas[0]
    replica.change(**{"link_up": False, "offset": 120} | state)
    if restarted:
        bench.replicas[0].hang()
        bench.server.restart()
        bench.until("+try-failover")
        replica.resume()
        bench.until(NO_REPLICA)
    else:
        bench.server.kill()
    bench.go(20)
    assert bench.steps(replica).startswith("detach") == sealed
    assert bench.view.replicas == (member(replica, ceiling=at(120) if sealed else None),)


# ---- Failover


def test_failover_fences_the_set_and_commits_before_it_promotes() -> None:
    bench = StrictBench(client_reconfig_script="reconfigure").settled()
    other, best = bench.replicas
    best.offset, bench.save_ms = 120, 20
    bench.server.hang()
    bench.until("+try-failover")
    assert bench.flags(bench.server) == {"s_down", "o_down", "failover_in_progress"}
    old_password = other.settings["masterauth"]
    bench.go(15)
    assert (bench.steps(), bench.view.epoch) == ("detach:2 detach:3", 2)
    bench.until(lambda: bench.view.epoch == 3, 10)
    assert bench.view == InSyncSet(3, member(best), (member(other),), at(120))
    bench.until(lambda: bench.events["+switch-master"], 60)
    assert (bench.steps(best), bench.steps(other)) == ("detach promote", "detach attach")
    assert (can_log_in(other, best), other.settings["masterauth"] == old_password) == (True, False)
    assert (bench.announced, bench.master.config_epoch, bench.config.current_epoch) == (best.address, 3, 3)
    assert bench.scripts == ["reconfigure m leader start 10.0.0.1 6379 10.0.0.3 6379"]
    assert " ".join(name for name in bench.names if "role" not in name).startswith(
        "+monitor +sdown +odown +try-failover +elected-leader +failover-state-select-slave -in-sync +new-epoch "
        "+selected-slave +failover-state-send-slaveof-noone +failover-state-wait-promotion +promoted-slave "
        "+failover-state-reconf-slaves +slave-reconf-sent +slave-reconf-inprog +slave-reconf-done +failover-end"
    )
    assert (best.orders, other.orders) == (
        ["10.0.0.1 6379", "127.0.0.1 1", "NO ONE"],
        [*best.orders[:2], "10.0.0.3 6379"],
    )


def test_master_that_restarts_is_replaced_at_once_and_joins_as_a_replica() -> None:
    bench = StrictBench(1, down_after_ms=4000).settled()
    bench.server.restart()
    assert bench.until("+switch-master") < 100
    bench.go(10)
    assert (bench.steps(bench.server), bench.server.master) == ("claim detach attach", bench.replicas[0].address)


def test_failover_never_lowers_the_current_epoch_and_logs_what_the_old_master_loses(
    caplog: pytest.LogCaptureFixture,
) -> None:
    bench = StrictBench(1, down_after_ms=100)
    bench.config.current_epoch = 9
    bench.settled().server.kill()
    bench.until("+switch-master")
    bench.server.change(running=True, offset=130)
    bench.until("+convert-to-slave")
    assert (bench.config.current_epoch, bench.master.config_epoch) == (9, 3)
    assert "its writes from offset 101 to 130 are lost" in caplog.text


def test_end_of_the_term_aborts_the_failover() -> None:
    bench = StrictBench(0).settled()
    bench.server.restart()
    bench.until("+try-failover")
    bench.monitor.set_consistency(bench.master, False)
    assert (len(bench.events["-failover-abort-not-elected"]), bench.master.failover_state) == (1, "")


def test_next_failover_ends_the_reconfiguration_of_the_last_one() -> None:
    bench = StrictBench(3, down_after_ms=4000).settled()
    first, second, last = bench.replicas
    second.syncs = last.syncs = False
    bench.server.restart()
    bench.until("+switch-master")
    assert (bench.announced, bench.flags(first)) == (first.address, {"failover_in_progress"})
    first.restart()
    bench.until(lambda: bench.announced != first.address, 100)
    assert bench.events["+failover-end"]


def test_failover_does_not_use_a_server_that_the_leader_has_lost() -> None:
    bench = StrictBench(1)
    bench.initial = InSyncSet(1, member(bench.server), (), at(100))
    bench.replicas[0].replies["SLAVEOF"] = DENIED
    bench.start().server.restart()
    bench.go(100)
    assert "the master is lost, and no replica has all" in bench.blocker


def test_master_in_sdown_is_not_replaced_without_the_quorum() -> None:
    bench = StrictBench(1).settled()
    bench.settings.quorum = 2
    bench.server.hang()
    bench.go(300)
    assert (bench.flags(bench.server), bench.steps()) == ({"s_down"}, "")


def test_new_master_that_fails_before_its_promotion_is_replaced() -> None:
    bench = StrictBench()
    first, second = bench.replicas
    bench.initial = InSyncSet(1, member(first), (member(second),))
    bench.server.running = first.running = False
    bench.start().until("+switch-master", 300)
    assert bench.announced == second.address


def test_master_is_announced_only_with_an_epoch_above_the_configuration() -> None:
    bench = StrictBench(1).settled()
    bench.monitor.hello(b"10.0.1.9,1,%s,0,m,10.0.0.2,6379,7" % (b"e" * 40))
    bench.until("+switch-master", 60)
    assert (bench.announced, bench.master.config_epoch, bench.view.epoch) == (bench.server.address, 8, 8)


def test_failover_waits_for_a_replica_that_may_have_acknowledged_more() -> None:
    bench = StrictBench(down_after_ms=4000).settled()
    ahead, other = bench.replicas
    bench.server.restart()
    ahead.change(offset=120)
    ahead.hang()
    assert 1000 <= bench.until(NO_REPLICA) < 1100
    assert (
        bench.problems
        == "the master is not replaced: a replica did not reply in time; SENTINEL RECOVER accepts the loss"
    )
    assert (bench.view.master, "NO ONE" in other.orders) == (member(bench.server)._replace(runid="1" * 40), False)
    ahead.resume()
    bench.until("+switch-master", 100)
    assert bench.announced == ahead.address


def test_failover_that_cannot_succeed_fences_nothing_and_is_not_repeated_at_once() -> None:
    bench = StrictBench(1)
    bench.initial = bench.initial._replace(floor=at(200))
    bench.settled().server.hang()
    bench.until(NO_REPLICA)
    bench.go(200)
    assert (bench.steps(), len(bench.events["+try-failover"])) == ("", 1)
    assert bench.problems.startswith("the master is not replaced: no replica has all acknowledged writes")
    assert bench.blocker == (
        "no-replica the master is lost, and no replica has all acknowledged writes; SENTINEL RECOVER accepts the loss"
    )


@pytest.mark.slow
def test_fence_is_removed_while_an_unreachable_master_may_still_work() -> None:
    bench = StrictBench(down_after_ms=1000).settled()
    fenced, silent = bench.replicas
    bench.server.hang()
    bench.go(1000)
    silent.hang()
    bench.until(lambda: bench.steps(fenced) == "detach attach")
    assert (bench.view.master, fenced.master) == (member(bench.server), bench.server.address)


# ---- Servers that must not be promoted

MISCONF = ReplyError("MISCONF Redis is configured to save RDB snapshots, but it's currently unable to persist to disk")


@pytest.mark.parametrize(
    ("state", "reason"), [({"replies": {"PING": MISCONF}}, "is down"), ({"priority": 0}, "has replica-priority 0")]
)
def test_health_and_every_kind_of_failover_reject_the_same_replicas(state: State, reason: str) -> None:
    bench = StrictBench(down_after_ms=100).settled()
    for replica in bench.replicas:
        replica.change(**state)
    bench.go(130)
    assert bench.blocker.startswith("no-replica")
    assert f"10.0.0.2:6379 {reason}, and 10.0.0.3:6379 {reason}" in bench.blocker
    with pytest.raises(CommandError, match="NOGOODSLAVE"):
        bench.request_failover()
    replies = bench.recover(bench.replicas[0])
    bench.until(lambda: replies)
    assert isinstance(replies[0], ReplyError)
    bench.server.kill()
    bench.until("+try-failover")
    bench.go(50)
    assert (bench.view.master, len(bench.events["+try-failover"])) == (member(bench.server), 1)
    bench.replicas[1].change(replies={}, priority=100)
    bench.until("+switch-master", 100)
    assert bench.announced == bench.replicas[1].address


def test_priority_that_has_just_changed_counts() -> None:
    bench = StrictBench(down_after_ms=4000)
    first, second = bench.replicas
    first.change(priority=1, latency=3 * MILLISECOND)
    bench.start().go(50)
    first.priority = 0
    bench.request_failover()
    bench.until("+switch-master", 100)
    assert bench.announced == second.address
    bench.go(50)
    first.priority = 1
    replies = bench.recover(first)
    bench.until(lambda: replies)
    assert replies == [None]


def test_replica_with_priority_0_that_restarts_as_a_master_is_not_chosen_until_that_changes() -> None:
    bench = StrictBench(1)
    bench.initial = InSyncSet(1, member(bench.server), (), at(100))
    stray = bench.replicas[0]
    stray.change(master=None, priority=0)
    bench.server.running = False
    bench.start().until("+try-failover")
    bench.go(20)
    assert "10.0.0.2:6379 has replica-priority 0" in bench.blocker
    stray.priority = 100
    bench.until("+switch-master", 100)


@pytest.mark.parametrize(("barred", "cause"), [(True, "no-replica "), (False, "no-replication ")])
def test_replica_may_lag_but_must_receive_writes(barred: bool, cause: str) -> None:
    bench = StrictBench(down_after_ms=1000)
    ahead, lagging = bench.replicas
    ahead.priority = 0 if barred else 100
    bench.settled()
    for offset in range(200, 800, 100):
        bench.server.offset, ahead.offset, lagging.offset = offset, offset - 10, offset - 20
        bench.skip(300)
        assert bench.blocker == ""
    for _ in range(6):
        ahead.offset += barred
        bench.skip(300)
    assert bench.blocker.startswith(cause)


# ---- SENTINEL FAILOVER


def test_planned_failover_swaps_the_roles_once_the_replica_has_every_write() -> None:
    bench = StrictBench(1).settled()
    old, new = bench.server, bench.replicas[0]
    old.offset = 120
    assert bench.request_failover() == [None]
    bench.go(20)
    assert (bench.steps(), bench.view.epoch, old.commands("CLIENT PAUSE")) == ("pause:1", 3, ["CLIENT PAUSE 200 WRITE"])
    assert bench.flags(old) == {"failover_in_progress", "force_failover"}
    with pytest.raises(CommandError, match="INPROG"):
        bench.request_failover()
    new.offset = 120
    bench.until("+switch-master", 10)
    assert bench.view == InSyncSet(4, member(new), (member(old),), at(120))
    assert bench.steps() == "pause:1 detach:1 promote:2 attach:1"
    assert 8 <= bench.until(lambda: bench.steps().endswith("release:1")) <= 11
    bench.go(60)
    assert bench.steps(old) == "pause detach attach release"


def test_planned_failover_does_not_stop_the_master_without_a_majority() -> None:
    bench = StrictBench(1).settled()
    bench.save_ms = 50
    bench.request_failover()
    bench.go(45)
    assert bench.steps() == ""
    with pytest.raises(CommandError, match="INPROG"):
        bench.request_failover()
    assert bench.recover(bench.server) == ["INPROG The in-sync set is being changed"]


@pytest.mark.parametrize(
    ("fault", "steps", "reason"),
    [
        ("lag", "pause:1 unpause:1", "10.0.0.2:6379 did not catch up in time"),
        ("no link", "", "10.0.0.2:6379 did not catch up in time"),
        ("hung", "pause:1 unpause:1", "it does not reply"),
        ("late write", "pause:1 detach:1 promote:1", "10.0.0.2:6379 did not catch up in time"),
    ],
)
def test_planned_failover_that_could_lose_a_write_is_aborted_and_undone(
    fault: str, steps: str, reason: str, caplog: pytest.LogCaptureFixture
) -> None:
    bench = StrictBench(1, failover_timeout_ms=40)
    bench.replicas[0].change(link_up=fault != "no link", offset=99 if fault == "lag" else 100)
    bench.settled().server.latency = 2 * MILLISECOND
    if fault == "hung":
        bench.server.hang()
    bench.request_failover()
    if fault == "late write":
        bench.until(lambda: bench.steps())
        bench.server.offset = 101
    assert bench.until(TIMEOUT) < 50
    bench.server.resume()
    bench.go(30)
    assert (bench.steps(), bench.view.master, bench.server.master) == (steps, member(bench.server), None)
    assert caplog.messages == [f"10.0.0.1:6379 stays the master of m: {reason}"]


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ({"link_up": False, "priority": 1}, {}),
        ({}, {"priority": 1}),
        ({"extra": {"redis_version": "7.4.0"}}, {}),
        ({"offset": 99}, {}),
        ({"priority": 0}, {}),
    ],
)
def test_planned_failover_prefers_link_priority_compatibility_and_offset(first: State, second: State) -> None:
    bench = StrictBench()
    bench.replicas[0].change(**first)
    bench.replicas[1].change(**second)
    bench.settled().request_failover()
    bench.until("+promoted-slave", 10)
    assert (bench.view.master, len(bench.view.replicas)) == (member(bench.replicas[1]), 2)


@pytest.mark.parametrize("dead", ["master", "replica"])
def test_planned_failover_is_aborted_if_one_of_its_servers_dies(dead: str) -> None:
    bench = StrictBench(1, failover_timeout_ms=40).settled()
    bench.server.offset = 120
    bench.request_failover()
    bench.go(10)
    (bench.server if dead == "master" else bench.replicas[0]).kill()
    bench.until(TIMEOUT if dead == "master" else NO_REPLICA, 40)
    assert (bench.view.master, bench.announced) == (member(bench.server), bench.server.address)


@pytest.mark.parametrize("fault", ["priority", "silent", "loading", "dead", "no set"])
def test_planned_failover_needs_a_suitable_replica(fault: str) -> None:
    bench = StrictBench(1)
    replica = bench.replicas[0]
    replica.change(
        priority=int(fault != "priority"), loading=fault == "loading", link_up=False, running=fault != "dead"
    )
    if fault == "no set":
        bench.initial, bench.server.running = InSyncSet(), False
    bench.start()
    if fault == "silent":
        replica.hang()
        bench.go(210)
    with pytest.raises(CommandError, match="INPROG" if fault == "no set" else "NOGOODSLAVE"):
        bench.request_failover()


@pytest.mark.parametrize(
    ("coordinated", "floor", "error"), [(True, 0, "NOGOODPRIMARY"), (False, 200, "NOGOODSLAVE"), (False, 0, "")]
)
def test_planned_failover_of_a_master_in_sdown_loses_no_write(coordinated: bool, floor: int, error: str) -> None:
    bench = StrictBench(1, down_after_ms=100)
    bench.initial = bench.initial._replace(floor=at(floor))
    bench.settled().settings.quorum = 2
    bench.server.hang()
    bench.until("+sdown")
    if error:
        with pytest.raises(CommandError, match=error):
            bench.request_failover(coordinated)
    else:
        bench.request_failover()
        bench.until("+switch-master", 10)
        assert (bench.steps(), len(bench.events["+try-failover"])) == ("detach:2 promote:2", 1)


# ---- The first master, and SENTINEL RECOVER


def unset(master: State, replica: State, **settings: object) -> StrictBench:
    """Return a started sentinel without an in-sync set."""
    bench = StrictBench(1, **settings)
    bench.initial = InSyncSet()
    bench.server.change(**master)
    bench.replicas[0].change(**replica)
    return bench.start()


OTHER_GROUP = SETTINGS | {"cluster-announce-hostname": f"quorate-def-1-{'2' * 40}"}
BRANCHED: State = {"replid": OTHER, "replid2": HISTORY, "branched_at": 101}


@pytest.mark.parametrize(
    ("master", "replica"),
    [
        ({}, {}),
        ({}, {"replid": OTHER, "keys": False}),
        (BRANCHED, {}),
        ({}, {"replies": {"AUTH": DENIED}}),
        ({"listed": [Address("10.0.0.2", 6379)]}, {"running": False}),
    ],
)
def test_configured_master_starts_the_set_after_it_has_closed_its_links(master: State, replica: State) -> None:
    bench = unset(master, replica)
    bench.until(lambda: bench.steps(bench.server) == "claim refuse admit", 250)
    assert (bench.view.master, bench.view.floor) == (member(bench.server), Position(100))


@pytest.mark.parametrize(
    ("master", "replica", "problem"),
    [
        ({"master": Address("::1", 1)}, {}, "10.0.0.1:6379 is a replica; name the master"),
        ({}, {"replid": OTHER}, "10.0.0.2:6379 has data that the master may lack"),
        (BRANCHED, {"offset": 101}, "10.0.0.2:6379 has data that the master may lack"),
        (BRANCHED, {"replid": "c" * 40}, "10.0.0.2:6379 has data that the master may lack"),
        ({}, {"running": False}, "10.0.0.2:6379 is down, and there is no in-sync set yet"),
        ({"running": False}, {}, "10.0.0.1:6379 is down, and there is no in-sync set yet"),
        ({}, {"settings": OTHER_GROUP}, "10.0.0.2:6379 cannot be used: other sentinels have managed it"),
    ],
)
def test_set_is_not_started_while_another_server_may_have_more(master: State, replica: State, problem: str) -> None:
    bench = unset(master, replica, down_after_ms=40)
    bench.go(60)
    assert bench.problems.startswith(problem)
    assert (bench.view.master, "refuse" in bench.steps()) == (None, False)
    assert bench.blocker.startswith("no-set there is no in-sync set (10.0.0.")


@pytest.mark.parametrize(
    ("replica", "state"),
    [({"loading": True}, "is loading its data"), ({"replies": {"CONFIG": ReplyError("BUSY")}}, "is not ready")],
)
def test_server_that_delays_the_first_set_is_reported_after_a_while(replica: State, state: str) -> None:
    bench = unset({}, replica)
    bench.skip(14_000)
    assert bench.problems == ""
    bench.skip(1000)
    assert (bench.problems, bench.view.master) == (f"10.0.0.2:6379 {state}, and there is no in-sync set yet", None)


@pytest.mark.parametrize(("offset", "floor"), [(50, 50), (1, 0)])
def test_recover_stops_the_old_master_from_confirming_before_it_commits(
    offset: int, floor: int, caplog: pytest.LogCaptureFixture
) -> None:
    bench = StrictBench(1).settled()
    chosen = bench.replicas[0]
    chosen.offset, bench.server.latency, bench.save_ms = offset, 5 * MILLISECOND, 5
    replies = bench.recover(chosen)
    bench.go(8)
    assert (replies, bench.steps()) == ([], "refuse:1 refuse:2")
    bench.until(lambda: replies == [None])
    assert bench.view == InSyncSet(3, member(chosen), (), Position(floor))
    assert caplog.messages == ["SENTINEL RECOVER makes 10.0.0.2:6379 the master of m"]
    bench.until(lambda: bench.announced == chosen.address, 10)


@pytest.mark.parametrize("listed", [[], [Address("10.0.0.2", 6379)]])
def test_recover_without_a_set_stops_only_masters_that_have_replicas(listed: list[Address]) -> None:
    bench = unset({"listed": listed}, {"replid": OTHER})
    bench.env.transactions.clear()
    replies = bench.recover(bench.replicas[0])
    bench.until(bench.steps)
    bench.server.listed = []
    bench.until(lambda: replies)
    assert [*dict.fromkeys(bench.steps().split())][: 1 + len(listed)] == ["refuse:1"] * len(listed) + ["refuse:2"]


def test_set_is_not_started_while_another_group_has_a_server() -> None:
    ours = SETTINGS | {"cluster-announce-hostname": f"quorate-0000000000000abc-1-{'1' * 40}"}
    bench = unset({"settings": ours}, {"settings": OTHER_GROUP})
    assert (bench.steps(), bench.view.master) == ("claim:1", None)


def test_set_is_not_started_with_a_master_that_loads_or_is_down() -> None:
    bench = unset({"loading": True, "listed": [Address("10.0.0.2", 6379)]}, {}, down_after_ms=40)
    assert (bench.steps(bench.server), bench.problems) == ("claim", "")
    bench.server.kill()
    bench.go(70)
    assert bench.problems.startswith("10.0.0.1:6379 is down")


def test_recover_does_not_wait_for_a_dead_master() -> None:
    bench = StrictBench(1).settled()
    bench.server.kill()
    replies = bench.recover(bench.replicas[0])
    bench.until(lambda: replies == [None], 10)


def test_recover_that_keeps_the_restarted_master_ends_the_failover() -> None:
    bench = StrictBench(0).settled()
    bench.server.restart()
    bench.until("+try-failover")
    bench.recover(bench.server)
    bench.until(NO_REPLICA, 100)
    assert (bench.view.master, bench.flags(bench.server)) == (member(bench.server), set())


@pytest.mark.parametrize(
    ("fault", "error"), [("unknown", "ERR No such"), ("never seen", "ERR The server"), ("sdown", "ERR The server")]
)
def test_recover_needs_an_available_server(fault: str, error: str) -> None:
    bench = StrictBench(1, down_after_ms=100)
    server = Server(bench.env, "10.0.0.9", 1, "9" * 40) if fault == "unknown" else bench.replicas[0]
    server.running = fault != "never seen"
    bench.start()
    if fault == "sdown":
        server.hang()
        bench.until("+sdown")
    assert str(*bench.recover(server)).startswith(error)


@pytest.mark.parametrize(
    ("end", "error"), [("timeout", "ERR The server is not"), ("repeat", "ERR A later"), ("stop", "NOQUORUM")]
)
def test_unfinished_recover_gets_an_error(end: str, error: str) -> None:
    bench = StrictBench(1)
    bench.replicas[0].loading = True
    replies = bench.settled().recover(bench.replicas[0])
    bench.go(5)
    if end == "timeout":
        bench.skip(10_000)
        assert "did not become the master" in bench.problems
        bench.replicas[0].loading = False
        bench.go(120)
        assert bench.request_failover() == [None]
    elif end == "repeat":
        bench.recover(bench.replicas[0])
    else:
        bench.monitor.set_consistency(bench.master, False)
    bench.go()
    assert str(*replies).startswith(error)
    assert "refuse" not in bench.steps()


@pytest.mark.parametrize("how", ["default mode", "removal"])
def test_leader_closes_its_sessions_when_strict_mode_ends(how: str) -> None:
    bench = StrictBench(0).settled()
    if how == "removal":
        bench.monitor.remove("m", lambda _error: None)
    else:
        bench.monitor.set_consistency(bench.master, False)
    bench.go(100)
    assert (len(bench.server.sockets), bench.monitor.agreements.by_master) == (0 if how == "removal" else 3, {})
    assert how == "removal" or bench.saved.agreement is None


def test_commit_that_does_not_end_is_reported_and_blocks_all_orders() -> None:
    bench = StrictBench(1).settled()
    bench.save_ms = 60_000
    bench.request_failover()
    bench.go(5)
    bench.skip(4900)
    assert (bench.problems, bench.blocker) == ("", "")
    bench.skip(100)
    assert bench.problems == "the voters do not commit a change of the in-sync set; check their disks"
    assert (bench.blocker.split()[0], bench.steps()) == ("storage", "")

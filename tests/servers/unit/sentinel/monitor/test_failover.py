"""The steps of the failover that a sentinel leads, from the selection to the last replica."""

import pytest
from tests.servers.unit.sentinel.monitor_bench import DENIED, Bench, Server, change

from quorate.common.time_units import MILLISECOND
from quorate.servers.sentinel.config.model import Address
from quorate.servers.sentinel.monitor.instances import Promotion, SwitchoverMode
from quorate.servers.sentinel.monitor.replicaof import FENCE_ADDRESS
from quorate.servers.sentinel.monitor.services import CRASH_AFTER_ELECTION, CRASH_AFTER_PROMOTION
from quorate.servers.sentinel.protocol.resp import CommandError

NO_REPLICA, TIMEOUT = "-failover-abort-no-good-slave", "-failover-abort-slave-timeout"
FIRST = "10.0.0.2 6379"
"""The arguments of SLAVEOF that name the first replica."""
FENCE = Address(FENCE_ADDRESS.host, FENCE_ADDRESS.port)
EMPTY = {"keys": False, "link_up": False, "link_down_s": -1, "offset": 1, "replid": "b" * 40}
"""A replica that has not finished its first sync."""


def alone(replicas: int = 2, **settings: object) -> Bench:
    """Return the only sentinel, not yet started. It is the leader within 7 ms of SDOWN."""
    return Bench(replicas, 0, quorum=1, **settings)


def led(bench: Bench, event: str = "+elected-leader") -> Bench:
    """Kill the master, and run until the event."""
    bench.fail_master()
    bench.until(lambda: bench.events[event])
    return bench


def test_failover_promotes_the_best_replica_and_reconfigures_the_others() -> None:
    bench = Bench(client_reconfig_script="reconfigure").start()
    other, best = bench.replicas
    bench.names.clear()
    led(bench, "+odown")
    best.offset = 101
    bench.until("+switch-master", 100)
    assert " ".join(name for name in bench.names if "link" not in name) == (
        "+sdown +odown +new-epoch +try-failover +vote-for-leader +elected-leader +failover-state-select-slave "
        "+selected-slave +failover-state-send-slaveof-noone +failover-state-wait-promotion -role-change "
        "+promoted-slave +failover-state-reconf-slaves +slave-reconf-sent +slave-reconf-inprog +slave-reconf-done "
        "+failover-end +switch-master +slave +slave +sdown"
    )
    assert (best.orders, other.orders) == (["NO ONE"], ["10.0.0.3 6379"])
    assert bench.scripts == ["reconfigure m leader start 10.0.0.1 6379 10.0.0.3 6379"]
    assert (bench.announced, bench.master.config_epoch, bench.master.failover_state) == (best.address, 1, "")
    assert bench.flags(best) == bench.flags(other) == set()
    assert not bench.crashed
    bench.go(3)
    for peer in (*bench.voters, other):
        assert peer.commands("PUBLISH")[-1].endswith(",1,m,10.0.0.3,6379,1")


@pytest.mark.parametrize(("flag", "host"), [(CRASH_AFTER_ELECTION, "10.0.0.1"), (CRASH_AFTER_PROMOTION, "10.0.0.2")])
def test_simulated_failure_stops_the_failover(flag: int, host: str) -> None:
    bench = alone().start()
    bench.monitor.simulated_failure.flags = flag
    bench.fail_master()
    bench.until(lambda: bench.crashed)
    assert (bench.saved.host, bench.replicas[1].orders) == (host, [])


def test_promotion_is_saved_and_served_before_the_switch() -> None:
    bench = alone().start()
    bench.replicas[1].syncs = False
    led(bench, "+promoted-slave").go(5)
    assert not bench.events["+switch-master"]
    assert (bench.announced.host, bench.saved.host, bench.saved.config_epoch) == ("10.0.0.2", "10.0.0.2", 1)
    assert bench.saved.replicas == [bench.server.address, bench.replicas[1].address]


def test_selected_replica_is_neither_saved_nor_served_before_its_promotion() -> None:
    bench = alone().start()
    bench.replicas[0].obeys = False
    led(bench, "+selected-slave").monitor.persistence.changed(bench.master)
    bench.go(60)
    assert (bench.announced.host, bench.saved.host, bench.saved.config_epoch) == ("10.0.0.1", "10.0.0.1", 0)
    assert bench.saved.replicas == [replica.address for replica in bench.replicas]


# ---- Selection


@pytest.mark.parametrize(("state", "wait"), [("slow", 30), ("hung", 200), ("sdown", 0), ("disconnected", 0)])
def test_selection_waits_for_the_offsets_of_reachable_replicas(state: str, wait: int) -> None:
    bench = alone().start()
    late = bench.replicas[1]
    if state == "sdown":
        late.hang()
        bench.go(300)
    bench.server.kill()
    bench.go(900)
    if state == "slow":
        late.change(latency=30 * MILLISECOND, offset=101)
    elif state == "hung":
        late.hang()
    elif state == "disconnected":
        late.kill()
    bench.until("+elected-leader")
    assert wait - 1 <= bench.until(lambda: bench.events["+selected-slave"]) <= wait + 1
    late.resume()
    bench.go(250)
    assert len(bench.events["+selected-slave"]) == 1
    assert bench.announced == bench.replicas[state == "slow"].address


def test_failover_without_a_replica_is_retried_with_backoff() -> None:
    bench = led(alone(0, failover_timeout_ms=1500).start(), NO_REPLICA)
    assert [bench.until(NO_REPLICA) // 100 for _ in range(3)] == [10, 20, 30]
    assert bench.flags(bench.server) == {"s_down", "o_down", "disconnected"}


def test_failover_is_retried_as_soon_as_a_replica_qualifies() -> None:
    bench = alone(1)
    bench.replicas[0].priority = 0
    led(bench.start(), NO_REPLICA).go(100)
    bench.report(bench.replicas[0], priority=100)
    assert bench.until("+switch-master") < 120


@pytest.mark.parametrize(
    ("returns_after", "state", "early"),
    [
        (1000, {"link_down_s": -1, "offset": 99}, True),
        (2100, {"link_down_s": 2, "offset": 100}, True),
        (2100, {"link_down_s": 2, "offset": 99}, False),
        (2100, {"link_down_s": -1, "offset": 100}, False),
    ],
    ids=["first-attempt", "kept-running", "lacks-writes", "restarted"],
)
def test_late_replica_that_may_lack_data_waits_for_two_failover_timeouts(
    returns_after: int, state: dict[str, object], early: bool
) -> None:
    bench = alone(1, failover_timeout_ms=2000).start(ping_period=200)
    replica = bench.replicas[0]
    replica.kill()
    led(bench).go(returns_after)
    replica.change(running=True, link_up=False, **state)
    waited = bench.until("+switch-master")
    assert waited < 400 if early else 1890 < waited < 2100


def test_late_replica_with_every_write_is_chosen_only_if_it_kept_running() -> None:
    bench = alone(failover_timeout_ms=2000).start(ping_period=200)
    for replica in bench.replicas:
        replica.kill()
    led(bench).go(2100)
    bench.replicas[0].change(running=True, link_up=False, link_down_s=-1)
    bench.replicas[1].change(running=True, link_up=False, link_down_s=2)
    bench.until("+switch-master")
    assert bench.announced == bench.replicas[1].address


def test_forced_failover_does_not_wait_for_more_data() -> None:
    bench = alone(1).start(ping_period=200)
    replica = bench.replicas[0]
    replica.kill()
    led(bench).go(2100)
    replica.change(running=True, link_up=False, link_down_s=-1)
    bench.go(300)
    bench.force_failover()
    assert bench.until("+switch-master") < 10
    assert bench.events["+failover-forced"] == ["master m 10.0.0.1 6379"]


@pytest.mark.parametrize("protect_data", [False, True])
def test_replica_without_data_is_promoted_only_without_protect_data(
    protect_data: bool, caplog: pytest.LogCaptureFixture
) -> None:
    bench = alone(1, protect_data=protect_data)
    bench.replicas[0].change(**EMPTY)
    led(bench.start()).go(1100)
    assert bench.replicas[0].orders == ([] if protect_data else ["NO ONE"])
    (warning,) = caplog.messages
    assert ("is not promoted" if protect_data else "is promoted although") in warning


@pytest.mark.parametrize(
    ("protect_data", "state"),
    [(False, EMPTY | {"priority": 0}), (True, {"priority": 0}), (True, {"loading": True}), (True, {"running": False})],
)
def test_protect_data_is_blamed_only_for_an_unfinished_sync(
    protect_data: bool, state: dict[str, object], caplog: pytest.LogCaptureFixture
) -> None:
    bench = alone(1, protect_data=protect_data)
    bench.replicas[0].change(**state)
    led(bench.start(), NO_REPLICA)
    assert not caplog.messages


def demoted(bench: Bench, master: Address = FENCE, **state: object) -> Bench:
    """Start the sentinel, and make the master a replica. It is in SDOWN 1.2 s later."""
    bench.start(info_period=100)
    change(bench.replicas, link_up=False, link_down_s=1)
    bench.report(bench.server, master=master, link_up=False, **state)
    return bench


@pytest.mark.parametrize(
    ("master", "replica", "restored"),
    [
        ({"offset": 101}, {}, True),
        ({}, {}, False),
        ({}, {"priority": 0}, True),
        ({"offset": 99}, {"priority": 0}, None),
        ({"master": Address("10.0.0.9", 1)}, EMPTY, True),
        ({"master": Address("10.0.0.9", 1), "keys": False}, EMPTY, False),
        ({"keys": False, "offset": 1}, EMPTY, True),
        ({"master": Address("10.0.0.9", 1), "offset": 101}, {}, False),
    ],
)
def test_demoted_master_is_restored_if_no_replica_can_replace_it(
    master: dict[str, object], replica: dict[str, object], restored: bool | None, caplog: pytest.LogCaptureFixture
) -> None:
    bench = demoted(alone(1))
    bench.server.change(**master)
    bench.replicas[0].change(**replica)
    bench.until("+elected-leader")
    bench.go(2)
    assert bench.server.orders[:1] == ["NO ONE"] if restored else "NO ONE" not in bench.server.orders
    assert bench.replicas[0].orders == (["NO ONE"] if restored is False else [])
    assert ("is made the master of m again" in caplog.text) == bool(restored)
    if restored:
        assert (bench.master.role_reported, len(bench.events[NO_REPLICA])) == ("master", 1)


def test_demoted_master_that_is_silent_does_not_outrank_a_replica_without_data() -> None:
    bench = demoted(alone(1), Address("10.0.0.9", 1))
    bench.replicas[0].change(**EMPTY)
    bench.server.hang()
    bench.until("+switch-master")


def test_master_that_only_rejects_ping_is_replaced_by_a_replica_without_data() -> None:
    bench = alone(1, down_after_ms=20)
    bench.replicas[0].change(**EMPTY)
    bench.start(info_period=1).server.replies["PING"] = DENIED
    bench.until("+switch-master")
    assert "NO ONE" not in bench.server.orders


@pytest.mark.parametrize(("offset", "ping_period", "aborts"), [(101, 1000, True), (100, 1000, False), (101, 10, False)])
def test_leader_waits_if_another_one_may_have_just_restored_the_master(
    offset: int, ping_period: int, aborts: bool
) -> None:
    """That order closes the connection, so the last INFO is outdated."""
    bench = demoted(alone(1), offset=offset)
    bench.monitor.parameters.ping_period = ping_period
    bench.go(1100)
    bench.server.kill()
    bench.until("+elected-leader")
    bench.go(2)
    assert (len(bench.events[NO_REPLICA]), len(bench.replicas[0].orders)) == (aborts, not aborts)


def test_demoted_master_with_more_data_is_replaced_once_it_is_silent_for_down_after() -> None:
    bench = demoted(alone(1), offset=101)
    led(bench).go(2)
    assert bench.replicas[0].orders == ["NO ONE"]


def test_leader_does_not_replace_a_master_that_has_its_role_again() -> None:
    bench = demoted(alone(1))
    bench.until("+try-failover")
    bench.server.promote()
    bench.go(2)
    assert (len(bench.events[NO_REPLICA]), bench.replicas[0].orders) == (1, [])


# ---- Promotion


def test_selected_replica_is_polled_with_backoff_until_the_failover_timeout() -> None:
    bench = alone(1, failover_timeout_ms=500).start()
    replica = bench.replicas[0]
    replica.obeys = False
    led(bench, "+selected-slave")
    assert (bench.flags(replica), bench.master.failover_state) == ({"promoted"}, "wait_promotion")
    assert bench.until(TIMEOUT) // 10 in (62, 63)
    assert "10, 20, 40, 80, 160" in str(replica.intervals("INFO"))
    assert (bench.flags(replica), bench.master.promoted, bench.master.config_epoch) == (set(), None, 0)
    assert bench.until("+selected-slave") // 10 == 100
    replica.promote()
    assert bench.until("+switch-master") <= 11
    assert bench.master.config_epoch == 2


def test_forced_promotion_is_given_up_after_eight_seconds() -> None:
    bench = alone(1, failover_timeout_ms=60_000, down_after_ms=4000).start()
    bench.replicas[0].obeys = False
    bench.force_failover(coordinated=True)
    assert bench.until(TIMEOUT, 9500) > 8000
    assert bench.server.master is None


def test_automatic_promotion_may_take_the_whole_failover_timeout() -> None:
    bench = alone(1, failover_timeout_ms=10_000, down_after_ms=4000).start()
    bench.replicas[0].obeys = False
    assert led(bench, "+selected-slave").until(TIMEOUT, 11_000) > 10_000


def reconnected_during_the_selection(**settings: object) -> tuple[Bench, Server]:
    """Return a leader that has selected a replica whose new connection has not delivered an INFO."""
    bench = alone(1, **settings).start()
    replica = bench.replicas[0]
    bench.server.kill()
    bench.go(900)
    replica.replies["INFO"] = DENIED
    replica.disconnect()
    bench.until("+selected-slave")
    assert (bench.master.failover_state, replica.orders) == ("send_slaveof_noone", [])
    return bench, replica


def test_replica_is_promoted_only_after_an_info_on_its_current_connection() -> None:
    bench, replica = reconnected_during_the_selection()
    bench.go(50)
    bench.report(replica, replies={})
    assert bench.until("+switch-master") <= 11


def test_replica_that_never_reports_again_is_given_up() -> None:
    bench, replica = reconnected_during_the_selection(failover_timeout_ms=100)
    assert 100 <= bench.until(TIMEOUT) <= 111
    bench.go(50)
    assert replica.orders == []


def test_selected_replica_that_has_restarted_empty_is_not_promoted() -> None:
    bench, replica = reconnected_during_the_selection(protect_data=True)
    bench.reboot(replica, replies={}, keys=False)
    assert bench.until(NO_REPLICA) <= 10
    assert replica.orders == []


def test_master_role_before_the_order_does_not_count_as_the_promotion() -> None:
    bench, replica = reconnected_during_the_selection()
    replica.promote()
    bench.report(replica, replies={})
    bench.until(lambda: bench.events["+promoted-slave"])
    assert replica.orders == ["NO ONE"]


def test_failover_makes_no_step_in_tilt_mode() -> None:
    bench, replica = reconnected_during_the_selection()
    bench.monitor.parameters.tilt_period = 500
    bench.tilt()
    bench.report(replica, replies={})
    assert 1000 <= bench.until("+switch-master") <= 1011


# ---- Reconfiguration


@pytest.mark.parametrize("parallel_syncs", [1, 2])
def test_at_most_parallel_syncs_replicas_synchronize_at_once(parallel_syncs: int) -> None:
    bench = alone(4, parallel_syncs=parallel_syncs).start()
    others = bench.replicas[1:]
    change(others, syncs=False)
    led(bench, "+promoted-slave")
    assert bench.until("+switch-master") == 50
    assert [len(one.orders) for one in others] == [1, parallel_syncs - 1, 0]
    assert (bench.flags(others[0]), bench.flags(bench.replicas[0])) == ({"reconf_inprog"}, {"failover_in_progress"})
    for replica in others:
        assert (replica.orders, bench.events["+failover-end"]) == ([FIRST], [])
        bench.report(replica, link_up=True)
    assert (len(bench.events["+failover-end"]), len(bench.events["+switch-master"])) == (1, 1)
    assert bench.flags(others[0]) == bench.flags(bench.replicas[0]) == set()
    assert (len(bench.events["+slave-reconf-inprog"]), len(bench.events["+slave-reconf-done"])) == (3, 3)


def test_only_the_synchronizing_replica_is_polled_and_with_backoff() -> None:
    bench = alone(3).start()
    _, syncing, waiting = bench.replicas
    syncing.syncs = False
    led(bench, "+promoted-slave").go(45)
    assert syncing.intervals("INFO")[-2:] == [10, 20]
    assert waiting.intervals("INFO")[-1] < 10


def test_replica_that_ignores_the_order_does_not_block_the_next_one() -> None:
    bench = alone(3).start(slave_reconf_timeout=200)
    _, deaf, last = bench.replicas
    deaf.obeys = False
    led(bench, "+promoted-slave").go(190)
    assert (bench.flags(deaf), last.orders) == ({"reconf_sent"}, [])
    bench.until("+failover-end", 400)
    assert [text.split()[1] for text in bench.events["-slave-reconf-sent-timeout"]] == ["10.0.0.3:6379"]
    assert (deaf.orders, last.orders) == ([FIRST], [FIRST])


def test_failover_ends_at_the_timeout_with_an_order_to_each_remaining_replica() -> None:
    bench = alone(3, failover_timeout_ms=200).start()
    _, deaf, last = bench.replicas
    deaf.obeys = False
    assert 200 <= led(bench, "+promoted-slave").until("+failover-end-for-timeout") < 600
    bench.go()
    assert (last.orders, bench.master.failover_state) == ([FIRST], "")
    assert len(bench.events["+slave-reconf-sent-be"]) == 1


def test_failover_does_not_wait_for_a_replica_that_is_down() -> None:
    bench = alone(3).start()
    bench.replicas[1].kill()
    bench.go(10)
    assert led(bench, "+promoted-slave").until(lambda: bench.events["+failover-end"]) <= 1
    assert len(bench.events["+slave-reconf-sent"]) == 1


def test_replica_is_reconfigured_only_after_an_info_on_its_current_connection() -> None:
    bench = alone().start()
    replica = bench.replicas[1]
    replica.replies["INFO"] = DENIED
    replica.disconnect()
    led(bench, "+switch-master")
    assert replica.orders == []
    replica.replies.clear()
    bench.until("+failover-end")
    assert replica.orders == [FIRST]


def test_failover_neither_reconfigures_nor_waits_for_a_foreign_server() -> None:
    bench = alone(protect_data=True).start()
    foreign_server = bench.replicas[1]
    bench.reboot(foreign_server, master=Address("10.9.9.9", 1), link_up=True)
    assert led(bench, "+promoted-slave").until(lambda: bench.events["+failover-end"]) <= 1
    assert foreign_server.orders == []


def test_new_master_that_fails_during_the_reconfiguration_is_replaced() -> None:
    bench = alone(failover_timeout_ms=60_000).start()
    bench.replicas[1].change(syncs=False, link_down_s=1)
    led(bench, "+switch-master").fail_master()
    assert bench.until("+switch-master") < 10
    assert (bench.announced, bench.master.config_epoch) == (bench.replicas[1].address, 2)


@pytest.mark.parametrize(("event", "host"), [("+selected-slave", "10.0.0.1"), ("+promoted-slave", "10.0.0.2")])
def test_reset_ends_a_failover_but_keeps_a_promotion(event: str, host: str) -> None:
    bench = alone().start()
    change(bench.replicas, syncs=False, obeys=host == "10.0.0.2")
    led(bench, event).monitor.reset("m", lambda _count: None)
    bench.go(100)
    assert (bench.announced.host, bench.saved.host, bench.master.failover_state) == (host, host, "")


def test_hello_with_a_newer_configuration_ends_the_failover() -> None:
    bench = Bench().start()
    selected, other = bench.replicas
    selected.obeys = False
    led(bench, "+selected-slave").switch(other)
    assert bench.flags(selected) == bench.flags(other) == set()
    bench.report(selected, master=None)
    assert (bench.announced, bench.master.config_epoch) == (other.address, 2)


# ---- SENTINEL FAILOVER


@pytest.mark.parametrize("error", ["INPROG", "NOGOODSLAVE", "NOGOODPRIMARY"])
def test_forced_failover_is_refused(error: str) -> None:
    bench = Bench(0 if error == "NOGOODSLAVE" else 1, quorum=4).start()
    if error == "INPROG":
        bench.force_failover()
    elif error == "NOGOODPRIMARY":
        bench.fail_master()
    with pytest.raises(CommandError, match=error):
        bench.force_failover(coordinated=True)


def test_repeated_request_does_not_undo_a_forced_failover() -> None:
    bench = alone(1).start()
    bench.force_failover()
    bench.until("+switch-master")
    bench.go(20)
    with pytest.raises(CommandError, match="INPROG"):
        bench.force_failover()


def test_handover_points_the_old_master_at_the_new_one_and_leaves_no_state() -> None:
    bench = alone(1).start()
    bench.force_failover(coordinated=True)
    bench.until("+switch-master", 10)
    master = bench.master
    assert (bench.server.orders[-1], bench.flags(bench.replicas[0])) == (FIRST, set())
    assert (len(bench.events["+failover-state-wait-promotion"]), bench.flags(bench.server)) == (1, set())
    assert (master.switchover_mode, master.promotion) == (SwitchoverMode.BEST_EFFORT, Promotion.PENDING)
    assert not any((master.handover, master.requesting_votes))


def test_reset_during_a_handover_restores_the_old_master() -> None:
    bench = alone(1).start()
    bench.replicas[0].offset = 99
    bench.force_failover()
    bench.go(10)
    link = bench.master.link
    assert link.paused
    bench.monitor.reset("m", lambda _count: None)
    assert not link.paused


def test_forced_failover_prefers_another_replica_after_one_was_not_promoted() -> None:
    bench = alone(failover_timeout_ms=100).start()
    first, second = bench.replicas
    first.obeys = False
    bench.force_failover()
    bench.until("+selected-slave")
    bench.until("+switch-master")
    assert (bench.announced, first.orders) == (second.address, ["NO ONE", "10.0.0.3 6379"])


@pytest.mark.parametrize(
    ("first", "second", "chosen"),
    [
        ({}, {}, 0),
        ({}, {"offset": 200}, 1),
        ({}, {"offset": 200, "replid": "b" * 40}, 0),
        ({"master": Address("10.0.0.9", 1)}, {}, 1),
        ({"link_up": False, "link_down_s": -1}, {}, 1),
        ({"link_up": False, "link_down_s": 1}, {}, 0),
        ({"replies": {"INFO": DENIED}}, {}, 1),
        ({"replies": {"INFO": DENIED}}, {"master": Address("10.0.0.9", 1)}, 0),
        ({"priority": 0}, {"replies": {"INFO": DENIED}}, None),
    ],
)
def test_working_master_is_given_up_only_for_the_replica_that_loses_least(
    first: dict[str, object], second: dict[str, object], chosen: int | None
) -> None:
    """The first replica has the better priority, and lags."""
    bench = alone(failover_timeout_ms=50)
    bench.replicas[0].priority, bench.server.offset = 1, 200
    bench.start().go(1100)
    if chosen is None:
        bench.replicas[1].change(**second)
    bench.force_failover()
    bench.go(20)
    bench.replicas[1].change(**second)
    bench.replicas[0].change(**first)
    bench.go(40)
    assert [one.orders[:1] == ["NO ONE"] for one in bench.replicas] == [chosen == 0, chosen == 1]
    assert len(bench.events[TIMEOUT]) == (chosen is None)
    if chosen is None:
        assert bench.server.commands("CLIENT UNPAUSE")
        assert bench.flags(bench.replicas[0]) == set()


def test_forced_failover_of_a_silent_master_skips_a_replica_that_has_stopped_replying() -> None:
    bench = alone(failover_timeout_ms=300).start()
    bench.server.hang()
    bench.force_failover()
    bench.until("+selected-slave")
    bench.replicas[0].hang()
    bench.replicas[1].change(link_up=False, link_down_s=-1)
    bench.until("+switch-master")
    assert bench.announced == bench.replicas[1].address
    bench.server.resume()
    bench.until(lambda: bench.server.orders, 150)
    assert bench.server.orders[0] == "10.0.0.3 6379"


def test_forced_failover_prefers_a_connected_replica_and_an_automatic_one_the_priority() -> None:
    for forced in (False, True):
        bench = alone(down_after_ms=100)
        bench.replicas[0].change(priority=1, link_up=False)
        bench.start()
        if forced:
            bench.force_failover()
        else:
            bench.server.kill()
        bench.until("+switch-master")
        assert bench.announced == bench.replicas[forced].address


def test_forced_failover_does_not_give_up_a_working_master_for_a_detached_replica() -> None:
    bench = alone(1).start()
    bench.replicas[0].master = Address("10.0.0.9", 1)
    bench.force_failover()
    assert bench.until(NO_REPLICA) < 5


def test_forced_failover_after_a_short_outage_may_use_a_replica_that_has_just_restarted() -> None:
    bench = alone(1, down_after_ms=100, failover_timeout_ms=60_000).start()
    bench.settings.quorum = 2
    bench.fail_master()
    bench.server.running = True
    bench.until("-sdown")
    bench.reboot(bench.replicas[0], replid=bench.server.replid)
    bench.force_failover()
    assert bench.until("+selected-slave") < 5


def test_forced_failover_of_a_dead_master_prefers_a_replica_that_replies() -> None:
    bench = alone(down_after_ms=100).start()
    bench.settings.quorum = 2
    bench.fail_master()
    bench.replicas[0].replies["INFO"] = DENIED
    bench.force_failover()
    assert bench.until("+switch-master") < 60
    assert bench.announced == bench.replicas[1].address


def test_replica_that_another_client_promotes_during_a_handover_is_not_announced() -> None:
    """The old master may still accept writes that this replica lacks."""
    bench = alone(1, failover_timeout_ms=100)
    bench.replicas[0].offset = 99
    bench.start().force_failover(coordinated=True)
    bench.go(10)
    bench.replicas[0].promote()
    bench.until(TIMEOUT)
    assert (bench.announced, bench.master.config_epoch) == (bench.server.address, 0)


def test_old_master_stays_paused_while_the_promotion_is_outstanding() -> None:
    bench = alone(1).start()
    bench.replicas[0].obeys = False
    bench.force_failover()
    bench.go(80)
    assert len(bench.server.commands("CLIENT PAUSE")) == 4


def test_replica_that_reconnects_after_it_has_caught_up_is_not_promoted_in_a_coordinated_failover() -> None:
    """It may have restarted without the writes that were compared."""
    bench = alone(1).start()
    bench.server.latency = 5 * MILLISECOND
    bench.force_failover(coordinated=True)
    bench.until(lambda: bench.server.orders)
    bench.replicas[0].kill()
    assert bench.until(TIMEOUT) < 10
    bench.go(10)
    assert (bench.replicas[0].orders, bench.server.master) == ([], None)


def test_promotion_of_a_newer_version_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    bench = alone(1, down_after_ms=100)
    bench.server.extra["redis_version"] = "6.0.0"
    led(bench.start(), "+selected-slave")
    assert "cannot load its snapshots" in caplog.text


def test_old_master_is_done_while_the_other_replicas_synchronize_after_a_handover() -> None:
    bench = alone().start()
    bench.replicas[1].syncs = False
    bench.force_failover()
    bench.until("+switch-master")
    assert bench.flags(bench.server) == {"reconf_done"}
    assert bench.server.commands("PUBLISH")[-1].endswith(",m,10.0.0.2,6379,1")


def test_failovers_can_follow_each_other() -> None:
    bench = alone(down_after_ms=100).start()
    for epoch, replica in enumerate(bench.replicas, 1):
        bench.env.peers[bench.announced].hang()
        bench.until("+switch-master", 150)
        assert (bench.announced, bench.master.config_epoch) == (replica.address, epoch)


def test_automatic_failover_gives_no_order_to_the_old_master_before_the_others_confirm_it() -> None:
    bench = Bench(1, down_after_ms=100).start()
    bench.server.hang()
    bench.until("+switch-master")
    bench.server.resume()
    bench.go(200)
    assert bench.server.orders == []


@pytest.mark.parametrize("slow", [False, True])
def test_protect_data_lets_replicas_follow_the_promoted_one_after_the_master_lost_its_data(slow: bool) -> None:
    bench = alone(3, protect_data=True, down_after_ms=100).start()
    change(bench.replicas, link_up=False)
    bench.reboot(bench.server, keys=False)
    bench.replicas[1].syncs = not slow
    led(bench, "+switch-master").report(bench.replicas[1], link_up=True)
    assert [replica.orders for replica in bench.replicas] == [["NO ONE"], [FIRST], [FIRST]]
    assert len(bench.events["+slave-reconf-sent"]) == 2

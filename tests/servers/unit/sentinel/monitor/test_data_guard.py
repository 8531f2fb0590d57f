"""The evidence about which server has the master's data, and what ``protect-data`` refuses."""

import pytest
from tests.servers.unit.sentinel.monitor_bench import DENIED, HISTORY, Bench, Server

from quorate.servers.sentinel.config.model import Address
from quorate.servers.sentinel.monitor.replicas.data_guard import deadlocked, has_synced, kept_running, would_lose_data
from quorate.servers.sentinel.monitor.resolver import HostResolver

State = dict[str, object]
OTHER = "b" * 40
FOREIGN = Address("10.9.9.9", 1)
NEVER_UP: State = {"link_up": False, "link_down_s": -1}
WAS_UP: State = {"link_up": False, "link_down_s": 1}
NO_SNAPSHOT = {"aof_enabled": 0, "rdb_last_load_keys_loaded": 0}
"""The INFO fields of a server that started empty."""
REFILLED: State = {"keys": True, "extra": NO_SNAPSHOT}
"""A server that started empty, and that clients have written to."""


def guarded(replicas: int = 1, protect_data: bool = True) -> tuple[Bench, Server]:
    bench = Bench(replicas, 1, protect_data=protect_data).start()
    return bench, bench.replicas[0]


# ---- Whether a replica has the data


@pytest.mark.parametrize(
    ("state", "synced", "running"),
    [
        ({}, True, True),
        ({"keys": False, "replid": OTHER, "master": FOREIGN}, True, True),
        ({"loading": True}, False, False),
        (WAS_UP, True, True),
        (NEVER_UP, True, False),
        (NEVER_UP | {"replid": OTHER}, True, False),
        (NEVER_UP | {"keys": False}, True, False),
        (NEVER_UP | {"keys": False, "offset": 1}, False, False),
        (NEVER_UP | {"keys": False, "replid": OTHER}, False, False),
        (WAS_UP | {"keys": False, "replid": OTHER}, True, True),
        (WAS_UP | {"keys": False, "offset": 1}, False, False),
        ({"master": None}, True, True),
        ({"master": None, "extra": {"total_net_repl_input_bytes": 0}}, True, False),
    ],
)
def test_replica_from_the_configuration(state: State, synced: bool, running: bool) -> None:
    bench = Bench(1, 0)
    bench.replicas[0].change(**state)
    replica = bench.start().replica(bench.replicas[0])
    assert (has_synced(replica), kept_running(replica)) == (synced, running)


def joining(listed_state: str = "wait_bgsave", **state: object) -> tuple[Bench, Server]:
    """Return a sentinel that has discovered a replica with unrelated keys."""
    bench = Bench(0, 0)
    server = Server(bench.env, "10.0.0.2", 6379, "2" * 40, master=bench.server.address, replid=OTHER)
    server.change(**NEVER_UP | state)
    bench.server.change(listed=[server.address], listed_state=listed_state)
    return bench.start(), server


def test_keys_of_a_joining_replica_are_not_the_data_until_it_was_seen_attached() -> None:
    bench, server = joining()
    bench.report(bench.server)
    assert not has_synced(bench.replica(server))
    bench.report(server, link_up=True)
    bench.reboot(server)
    assert has_synced(bench.replica(server))


def test_joining_replica_has_the_data_if_its_link_was_up() -> None:
    bench, server = joining(link_up=False, link_down_s=1)
    assert has_synced(bench.replica(server))


@pytest.mark.parametrize("at_discovery", [False, True])
def test_replica_that_the_master_listed_as_online_has_the_data_unless_it_restarts_empty(at_discovery: bool) -> None:
    bench, server = joining("online" if at_discovery else "wait_bgsave")
    bench.report(bench.server, listed_state="online")
    assert has_synced(bench.replica(server))
    bench.reboot(server, **REFILLED)
    assert not has_synced(bench.replica(server))


def test_keys_of_a_replica_that_restarted_empty_are_not_the_data() -> None:
    bench, server = guarded(protect_data=False)
    replica = bench.replica(server)
    bench.reboot(server, keys=False)
    bench.report(server, keys=True)
    assert not has_synced(replica)
    bench.reboot(server)
    assert has_synced(replica)


def test_replica_that_restarted_empty_counts_again_after_a_sync() -> None:
    bench, server = guarded(protect_data=False)
    bench.reboot(server, keys=False)
    bench.report(server, link_up=True, keys=True, replid=HISTORY)
    bench.reboot(bench.server, keys=False)
    bench.report(server, **WAS_UP)
    assert would_lose_data(bench.replica(server), bench.master)


def test_unseen_replica_that_started_empty_may_have_the_data() -> None:
    bench = Bench(1, 0)
    bench.replicas[0].change(replid=OTHER, **NEVER_UP | REFILLED)
    assert has_synced(bench.start().replica(bench.replicas[0]))


@pytest.mark.parametrize(
    ("state", "master_connected", "learned"),
    [
        ({}, True, True),
        ({}, False, False),
        ({"replid2": HISTORY}, False, True),
        ({"master": FOREIGN}, True, False),
        (WAS_UP, True, False),
        ({"loading": True}, True, False),
    ],
)
def test_replica_adds_to_the_history_only_what_comes_from_the_known_master(
    state: State, master_connected: bool, learned: bool
) -> None:
    bench, server = guarded()
    if not master_connected:
        bench.server.kill()
    bench.report(server, replid=OTHER, **state)
    assert bench.master.histories == (HISTORY, OTHER)[: 1 + learned]


def test_history_is_bounded() -> None:
    bench = Bench(0, 0).start()
    for number in range(1, 70):
        bench.report(bench.server, replid=str(number))
    assert bench.master.histories == tuple(map(str, range(6, 70)))


# ---- A master that has lost the data


@pytest.mark.parametrize(
    ("restart", "master", "replica", "loses"),
    [
        (True, {"keys": False}, {}, True),
        (True, REFILLED, {}, True),
        (True, {}, {}, False),
        (True, REFILLED | {"replid2": HISTORY}, {"replid": OTHER}, False),
        (False, {"keys": False, "replid": OTHER}, {}, False),
        (True, {"keys": False}, {"keys": False}, False),
        (True, {"keys": False, "replid": OTHER}, {"replid2": OTHER}, False),
    ],
)
def test_master_has_lost_the_data_if_a_new_process_started_empty(
    restart: bool, master: State, replica: State, loses: bool
) -> None:
    bench, server = guarded()
    bench.report(server, **WAS_UP | replica)
    (bench.reboot if restart else bench.report)(bench.server, **master)
    assert would_lose_data(bench.replica(server), bench.master) == loses


def test_replica_that_shares_a_history_with_the_new_process_has_nothing_to_lose() -> None:
    bench, server = guarded()
    bench.reboot(bench.server, keys=False, replid=OTHER)
    bench.report(server, replid=OTHER, **WAS_UP)
    assert not would_lose_data(bench.replica(server), bench.master)


def test_keys_of_a_replica_that_restarted_empty_are_not_protected() -> None:
    bench, server = guarded()
    bench.reboot(bench.server, keys=False)
    bench.reboot(server, **REFILLED)
    assert not would_lose_data(bench.replica(server), bench.master)


@pytest.mark.parametrize(("replid", "loses"), [(OTHER, False), (HISTORY, True)])
def test_loss_ends_only_when_the_replica_has_synchronized_with_the_new_process(replid: str, loses: bool) -> None:
    bench, server = guarded()
    bench.reboot(bench.server, keys=False, replid=OTHER)
    bench.report(server, replid=replid)
    bench.report(server, replid="c" * 40, **WAS_UP)
    assert would_lose_data(bench.replica(server), bench.master) == loses


def test_replicas_may_follow_one_that_has_kept_the_lost_data() -> None:
    bench, first = guarded(3)
    _, second, resynchronized = bench.replicas
    bench.reboot(bench.server, keys=False, replid=OTHER)
    bench.report(resynchronized, replid=OTHER)
    bench.reboot(second)
    assert would_lose_data(bench.replica(second), bench.replica(resynchronized))
    assert not would_lose_data(bench.replica(second), bench.replica(first))
    bench.switch(first)
    assert not would_lose_data(bench.replica(second), bench.master)


def test_loss_outlasts_a_switch_to_a_replica_without_the_data() -> None:
    bench, first = guarded(2)
    second = bench.replicas[1]
    bench.report(second, **WAS_UP)
    bench.reboot(bench.server, keys=False, replid=OTHER)
    bench.report(first, replid=OTHER)
    bench.switch(first)
    assert would_lose_data(bench.replica(second), bench.master)


@pytest.mark.parametrize(
    ("config_epoch", "master", "loses"),
    [
        (0, {"keys": False}, True),
        (0, REFILLED, False),
        (1, REFILLED, True),
        (1, REFILLED | {"replid2": "c" * 40}, False),
        (1, {}, False),
    ],
)
def test_sentinel_that_has_seen_nothing_judges_by_the_master(config_epoch: int, master: State, loses: bool) -> None:
    bench = Bench(1, 0, config_epoch=config_epoch)
    bench.server.change(replid=OTHER, **master)
    bench.replicas[0].change(**WAS_UP)
    assert would_lose_data(bench.start().replica(bench.replicas[0]), bench.master) == loses


def test_replica_is_protected_from_an_unknown_empty_server() -> None:
    bench, first = guarded(2)
    bench.reboot(bench.replicas[1], keys=False)
    assert would_lose_data(bench.replica(first), bench.replica(bench.replicas[1]))


@pytest.mark.parametrize("protect_data", [False, True])
def test_protect_data_does_not_point_the_only_copy_at_an_empty_master(
    protect_data: bool, caplog: pytest.LogCaptureFixture
) -> None:
    bench, server = guarded(protect_data=protect_data)
    bench.monitor.parameters.publish_period = 10
    bench.reboot(bench.server, keys=False)
    for _ in range(3):
        bench.report(server, master=None, obeys=False)
        bench.go(30)
    assert bool(server.orders) != protect_data
    assert len(bench.events["+data-conflict"]) == caplog.text.count("may have the only copy") == protect_data
    assert bench.monitor.health(bench.master).detached == ("10.0.0.2:6379",) * protect_data
    server.follow(bench.server.address)
    bench.report(server)
    assert bench.monitor.health(bench.master).detached == ()


# ---- Foreign servers


def test_foreign_server_is_reported_once_and_left_alone(caplog: pytest.LogCaptureFixture) -> None:
    bench, server = guarded()
    bench.settings.failover_timeout_ms = 10
    bench.go(5)
    bench.reboot(server, master=FOREIGN, link_up=True)
    server.log.clear()
    server.publish([b"message", b"", b"10.9.9.8,1,%s,9,m,10.9.9.9,1,9" % (b"e" * 40)])
    bench.go(2100)
    assert (
        len(bench.events["+foreign-server"])
        == caplog.text.count("it replicates 10.9.9.9:1")
        == len(caplog.messages)
        == 1
    )
    assert (server.orders, server.commands("PUBLISH"), len(server.commands("INFO"))) == ([], [], 2)
    assert (bench.saved.replicas, bench.config.current_epoch) == ([], 0)
    assert not has_synced(bench.replica(server))
    assert bench.monitor.health(bench.master).detached == ("10.0.0.2:6379",)


@pytest.mark.parametrize("end", ["", "attached", "emptied", "restarted", "setting"])
def test_server_remains_foreign_although_the_sign_disappears(end: str) -> None:
    bench, server = guarded()
    bench.reboot(server, master=FOREIGN, link_up=True)
    bench.go(60)
    if end == "attached":
        server.follow(bench.server.address)
    elif end == "restarted":
        bench.reboot(server)
    else:
        server.change(link_up=False, keys=end != "emptied")
        bench.settings.protect_data = end != "setting"
    bench.report(server)
    bench.go(60)
    assert bench.saved.replicas == ([server.address] if end else [])


@pytest.mark.parametrize("reason", ["same process", "related", "our replica", "unprotected", "no history", "strict"])
def test_server_with_another_master_is_not_foreign(reason: str) -> None:
    bench = Bench(2, 0, protect_data=reason != "unprotected")
    bench.server.running = reason != "no history"
    server, ours = bench.start().replicas
    bench.settings.strict = reason == "strict"
    state: State = {"master": ours.address if reason == "our replica" else FOREIGN, "link_up": True, "replid": OTHER}
    if reason == "related":
        state["replid2"] = HISTORY
    (bench.report if reason == "same process" else bench.reboot)(server, **state)
    assert not bench.events["+foreign-server"]


def test_replica_of_a_foreign_server_is_foreign() -> None:
    bench, first = guarded(2)
    bench.reboot(first, master=FOREIGN, link_up=True)
    bench.reboot(bench.replicas[1], master=first.address, link_up=True)
    assert len(bench.events["+foreign-server"]) == 2


def test_old_master_is_compared_with_its_report_from_before_the_switch() -> None:
    bench, server = guarded()
    bench.server.kill()
    bench.switch(server)
    bench.reboot(bench.server, extra={"config_file": "theirs.conf"})
    assert len(bench.events["+foreign-server"]) == 1


@pytest.mark.parametrize("protect_data", [False, True])
def test_protect_data_exchanges_no_hellos_with_a_server_before_its_info(protect_data: bool) -> None:
    bench = Bench(1, 0, protect_data=protect_data)
    bench.replicas[0].replies["INFO"] = DENIED
    assert bool(bench.start().replicas[0].commands("PUBLISH")) != protect_data


# ---- Servers that wait for each other

SECOND = Address("10.0.0.2", 6379)
BROKEN = {"extra": {"master_repl_offset": 500}}
"""A replica whose full resync has failed."""


@pytest.mark.parametrize(
    ("master", "replica", "expected"),
    [
        ({}, {}, True),
        ({"master": Address("127.0.0.1", 1)}, {}, True),
        ({"master": FOREIGN}, {}, False),
        ({}, {"master": FOREIGN}, False),
        ({"link_up": True}, {}, False),
        ({"loading": True}, {}, False),
        ({}, {"offset": 101}, False),
        (BROKEN, {}, False),
        ({}, BROKEN, False),
        ({"replid": OTHER, "replid2": HISTORY, "branched_at": 101}, {}, True),
        ({"replid": OTHER, "replid2": HISTORY, "branched_at": 100}, {}, False),
        ({}, {"replid": OTHER}, False),
    ],
)
def test_deadlock_needs_a_master_with_every_write(master: State, replica: State, expected: bool) -> None:
    bench, server = guarded()
    bench.report(bench.server, **{"master": SECOND} | WAS_UP | master)
    bench.report(server, **WAS_UP | replica)
    assert is_deadlocked(bench) == expected


def is_deadlocked(bench: Bench) -> bool:
    return deadlocked(bench.master, HostResolver(bench.config, lambda host, done: None))


@pytest.mark.parametrize(
    ("change", "expected"),
    [("", True), ("master restarts", False), ("master has another id", False), ("master had lost the data", False)],
)
def test_restarted_replica_has_no_more_than_the_process_that_it_replicated(change: str, expected: bool) -> None:
    bench = Bench(1, 0).start()
    server = bench.replicas[0]
    if change == "master had lost the data":
        bench.reboot(bench.server, keys=False)
    bench.reboot(server)
    bench.report(bench.server, master=SECOND, **WAS_UP)
    if change == "master restarts":
        bench.reboot(bench.server, replid=HISTORY)
    elif change == "master has another id":
        bench.report(bench.server, replid=OTHER)
    assert is_deadlocked(bench) == expected


@pytest.mark.parametrize(
    ("master_keys", "replica_keys", "restarted", "expected"),
    [(False, True, False, False), (True, True, False, True), (False, False, False, True), (False, True, True, True)],
)
def test_empty_master_is_not_restored_over_keys_of_unknown_origin(
    master_keys: bool, replica_keys: bool, restarted: bool, expected: bool
) -> None:
    bench, server = joining("online" if restarted else "wait_bgsave", keys=replica_keys)
    if restarted:
        bench.reboot(server, **REFILLED)
    bench.report(bench.server, master=SECOND, keys=master_keys, **WAS_UP)
    assert is_deadlocked(bench) == expected


@pytest.mark.parametrize(
    ("state", "expected"), [("unknown", False), ("sdown", False), ("lost", False), ("foreign", True)]
)
def test_deadlock_needs_a_reply_from_each_of_our_replicas(state: str, expected: bool) -> None:
    bench = Bench(0 if state == "unknown" else 2, 0, protect_data=True, down_after_ms=100).start()
    bench.report(bench.server, master=Address("127.0.0.1", 1), **WAS_UP)
    for server in bench.replicas:
        bench.report(server, **WAS_UP)
    if state == "sdown":
        bench.replicas[1].hang()
        bench.until("+sdown")
    elif state == "lost":
        bench.replicas[1].kill()
        bench.go()
    elif state == "foreign":
        bench.reboot(bench.replicas[1], master=FOREIGN, link_up=True)
    assert is_deadlocked(bench) == expected


def test_loss_counts_although_the_replica_reported_the_new_process_first() -> None:
    bench = Bench(1, 0).start()
    server = bench.replicas[0]
    bench.server.restart(keys=False, replid=OTHER, running=False)
    bench.report(server, replid=OTHER)
    bench.server.running = True
    bench.until(lambda: bench.master.replid == OTHER)
    bench.reboot(server)
    bench.report(bench.server, master=SECOND, keys=True, **WAS_UP)
    assert not is_deadlocked(bench)


def test_loss_in_strict_mode_leaves_no_conflict_for_the_default_mode() -> None:
    """The leader or SENTINEL RECOVER has already decided which data is kept."""
    bench, server = guarded()
    bench.settings.strict = True
    bench.reboot(bench.server, **REFILLED)
    bench.settings.strict = False
    assert not would_lose_data(bench.replica(server), bench.master)

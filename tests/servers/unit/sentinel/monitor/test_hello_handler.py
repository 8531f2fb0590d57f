"""Received hellos: their validation, the discovery of sentinels, and the adoption of newer configurations."""

import pytest
from tests.servers.unit.sentinel.monitor_bench import ME, OUTSIDER, Bench, Voter, change

from quorate.servers.sentinel.config.model import Address, KnownSentinel
from quorate.servers.sentinel.monitor import hello_handler, topology
from quorate.servers.sentinel.monitor.epochs import highest_epoch

FIELDS = {
    "host": "10.0.1.9",
    "port": 26379,
    "runid": OUTSIDER,
    "epoch": 3,
    "name": "m",
    "master_host": "10.0.0.2",
    "master_port": 6379,
    "config_epoch": 3,
}
"""The hello of an unknown sentinel that has promoted the first replica."""


def hello(**changes: object) -> bytes:
    return ",".join(map(str, (FIELDS | changes).values())).encode()


def assert_ignored(bench: Bench, payload: bytes) -> None:
    bench.monitor.hello(payload)
    assert list(bench.master.sentinels) == [voter.runid for voter in bench.voters]
    assert (bench.announced, bench.config.current_epoch) == (bench.server.address, 0)


def test_next_election_outranks_the_adopted_configuration() -> None:
    """Otherwise, the other sentinels would ignore the result of that election."""
    bench = Bench().start()
    bench.hello(bench.voters[0], config_epoch=7, epoch=0)
    bench.fail_master()
    bench.until("+switch-master")
    assert bench.master.config_epoch == 8


@pytest.mark.parametrize(
    "payload",
    [
        b"a,b,c",
        hello(port=65536),
        hello(port="x"),
        hello(port="\u0663"),
        hello(master_port=0),
        hello(master_port=65536),
        hello(epoch=-1),
        hello(epoch="0" * 21),
        hello(config_epoch=""),
        hello(runid="short"),
        hello(host="a\nb"),
        hello(master_host=""),
    ],
)
def test_invalid_hello_is_ignored_with_a_warning(payload: bytes, caplog: pytest.LogCaptureFixture) -> None:
    assert_ignored(Bench(0, 0).start(), payload)
    assert "invalid hello" in caplog.text


@pytest.mark.parametrize("changes", [{"runid": ME}, {"name": "other"}, {"host": "name.example"}])
def test_own_hello_and_unusable_hellos_are_ignored(changes: dict[str, str], caplog: pytest.LogCaptureFixture) -> None:
    assert_ignored(Bench(0, 0).start(), hello(**changes))
    assert "invalid hello" not in caplog.text


@pytest.mark.parametrize("field", ["epoch", "config_epoch"])
def test_hello_with_an_epoch_beyond_the_bound_is_ignored(field: str) -> None:
    bench = Bench(0, 0).start()
    assert_ignored(bench, hello(**{field: highest_epoch(bench.env.wall_ms()) + 1}))


@pytest.mark.parametrize("payload", [b"", hello(epoch=10**19)])
def test_bad_hellos_are_logged_once_a_minute(payload: bytes, caplog: pytest.LogCaptureFixture) -> None:
    bench = Bench(0, 0).start()
    for pause, warnings in ((0, 1), (59_999, 1), (1, 2), (1, 2)):
        bench.env.spend(pause)
        bench.monitor.hello(payload)
        assert len(caplog.records) == warnings


def test_name_of_a_master_may_contain_commas() -> None:
    bench = Bench(0, 0)
    bench.add_master("a,b", Address("10.0.0.7", 1))
    bench.start().monitor.hello(hello(name="a,b"))
    assert list(bench.monitor.masters["a,b"].sentinels) == [OUTSIDER]


def test_hello_on_a_subscription_adds_its_sender_durably() -> None:
    bench = Bench(0, 0).start()
    sender = Voter(bench.env, "10.0.1.9", 26379, OUTSIDER)
    payload = hello(master_host="10.0.0.1", epoch=0, config_epoch=0)
    bench.server.publish([b"message", b"__sentinel__:hello", payload])
    bench.go(60)
    assert bench.events["+sentinel"] == [f"sentinel {OUTSIDER} 10.0.1.9 26379 @ m 10.0.0.1 6379"]
    assert bench.saved.sentinels == [KnownSentinel("10.0.1.9", 26379, OUTSIDER)]
    assert sender.commands("PING")


def test_each_hello_updates_the_time_of_its_sender_and_emits_nothing() -> None:
    bench = Bench().start()
    bench.names.clear()
    for _ in range(2):
        bench.go(5)
        bench.hello(bench.voters[0])
        assert bench.sentinel(bench.voters[0]).hello_at == bench.env.now()
    assert bench.names == bench.lookups == []


def test_only_a_newer_epoch_is_adopted_and_it_is_saved() -> None:
    bench = Bench().start()
    for voter, epoch in ((0, 5), (1, 5), (1, 4)):
        bench.hello(bench.voters[voter], epoch=epoch)
    bench.go(60)
    assert (bench.events["+new-epoch"], bench.file.current_epoch) == (["5"], 5)


@pytest.mark.parametrize("masters", [1, 2])
def test_sentinel_that_moves_keeps_its_one_vote_under_the_new_address(masters: int) -> None:
    bench = Bench()
    if masters == 2:
        bench.add_master("other", Address("10.0.0.7", 1))
    bench.start()
    old, kept = bench.voters
    new = Voter(bench.env, "10.0.1.9", 26379, old.runid)
    bench.hello(old)
    bench.hello(new)
    bench.go(60)
    assert (len(old.sockets), len(new.sockets)) == (0, 1)
    for saved in bench.file.masters.values():
        assert [one.host for one in saved.sentinels] == [new.host, kept.host]
    assert bench.events["+sentinel-address-switch"] == [
        f"master m 10.0.0.1 6379 ip 10.0.1.9 port 26379 for {old.runid}"
    ]
    updates = [text.partition("6379 @ m 10.0.0.1 6379 ")[2] for text in bench.events["+sentinel-address-update"]]
    assert updates == ["1 additional matching instances"] * (masters - 1)
    assert not bench.events["+sentinel"]
    bench.hello(old)
    assert bench.sentinel(old).address.ip == old.host


def test_new_sentinel_at_a_known_address_replaces_the_old_one_for_all_masters() -> None:
    bench = Bench()
    bench.add_master("other", Address("10.0.0.7", 1))
    bench.start()
    old, kept = bench.voters
    bench.hello(old)
    new = Voter(bench.env, old.host, old.port, OUTSIDER)
    bench.hello(new)
    bench.go(60)
    assert [one.run_id for one in bench.saved.sentinels] == [kept.runid, OUTSIDER]
    assert [one.run_id for one in bench.file.masters["other"].sentinels] == [kept.runid]
    assert (len(bench.events["+sentinel-invalid-addr"]), old.sockets) == (1, [])
    bench.hello(old)
    bench.go()
    assert list(bench.master.sentinels) == [kept.runid, old.runid]
    assert bench.sentinel(old).link.usable


def test_sentinel_beyond_the_limit_cannot_change_the_configuration(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(topology, "SENTINELS_MAX", 2)
    bench = Bench().start()
    assert_ignored(bench, hello(epoch=0, config_epoch=0))
    bench.monitor.hello(hello())
    assert (bench.announced, bench.events["+sentinel"]) == (bench.server.address, [])


def test_memory_for_repeated_hellos_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hello_handler, "HELLO_CACHE_MAX", 3)
    bench = Bench().start()
    sizes = []
    for epoch in range(5):
        bench.hello(bench.voters[0], epoch=epoch)
        sizes.append(len(bench.monitor.topology.hello_cache))
    assert sizes == [1, 2, 3, 1, 2]


def test_newer_configuration_moves_the_master() -> None:
    bench = Bench(client_reconfig_script="reconfigure").start()
    first, second = bench.replicas
    bench.names.clear()
    bench.hello(bench.voters[0], first.address, 3)
    assert bench.names == ["+new-epoch", "+config-update-from", "+switch-master", "+slave", "+slave"]
    assert bench.events["+switch-master"] == ["m 10.0.0.1 6379 10.0.0.2 6379"]
    assert bench.scripts == ["reconfigure m observer start 10.0.0.1 6379 10.0.0.2 6379"]
    bench.go(60)
    assert (bench.saved.host, bench.saved.config_epoch) == (first.host, 3)
    assert bench.saved.replicas == [second.address, bench.server.address]


def test_newer_configuration_with_the_same_address_changes_only_the_epoch() -> None:
    bench = Bench().start()
    bench.hello(bench.voters[0], config_epoch=3)
    bench.go(60)
    assert (bench.saved.config_epoch, bench.events["+switch-master"]) == (3, [])
    assert bench.master.confirmed()


@pytest.mark.parametrize("config_epoch", [2, 3])
def test_other_address_without_a_newer_epoch_neither_moves_nor_confirms_the_master(config_epoch: int) -> None:
    bench = Bench(config_epoch=3).start()
    bench.hello(bench.voters[0], bench.replicas[0].address, config_epoch)
    assert (bench.announced, bench.master.config_epoch) == (bench.server.address, 3)
    assert not bench.master.confirmed()


def test_late_hello_does_not_withdraw_a_confirmation() -> None:
    bench = Bench().start()
    bench.hello(bench.voters[0], config_epoch=3)
    bench.hello(bench.voters[0], config_epoch=2)
    assert bench.master.confirmed()


def test_hello_from_before_a_switch_is_judged_again() -> None:
    bench = Bench().start()
    bench.hello(bench.voters[0])
    bench.switch(bench.replicas[0])
    assert bench.monitor.topology.hello_cache.keys() == {b"10.0.1.2,26379,%s,0,m,10.0.0.2,6379,1" % (b"s2" * 20)}


def test_master_with_a_new_name_is_adopted_once_the_name_is_resolved() -> None:
    bench = Bench()
    bench.config.resolve_hostnames, bench.dns["second"] = True, ["10.0.0.2"]
    bench.start()
    bench.hello(bench.voters[0], Address("second", 6379), 3)
    assert (bench.announced, bench.master.config_epoch) == (bench.server.address, 0)
    bench.go()
    bench.hello(bench.voters[0], Address("second", 6379), 3)
    assert (bench.announced, bench.master.config_epoch) == (bench.replicas[0].address, 3)


def test_another_name_of_the_master_is_resolved_so_that_votes_can_use_it() -> None:
    bench = Bench()
    bench.config.resolve_hostnames, bench.dns["alias"] = True, ["10.0.0.1"]
    bench.start()
    for _ in range(2):
        bench.hello(bench.voters[0], Address("alias", 6379))
        bench.go()
    assert bench.monitor.topology.master_at("alias", 6379) is bench.master
    assert bench.lookups == ["alias"]


def test_newer_configuration_may_keep_the_name_of_a_master_that_does_not_resolve() -> None:
    bench = Bench()
    bench.config.resolve_hostnames, bench.settings.host = True, "first"
    bench.start().hello(bench.voters[0], Address("first", 6379), 3)
    assert bench.master.config_epoch == 3


@pytest.mark.parametrize(("winner", "event"), [(1, "10.0.0.2 6379 10.0.0.1"), (3, "10.0.0.1 6379 10.0.0.3")])
def test_newer_configuration_overrides_a_promotion_that_is_being_announced(winner: int, event: str) -> None:
    bench = Bench().start()
    change(bench.replicas, syncs=False)
    bench.fail_master()
    bench.until("+promoted-slave")
    bench.hello(bench.voters[0], Address(f"10.0.0.{winner}", 6379), 2)
    assert (bench.announced.host, bench.master.failover_state) == (f"10.0.0.{winner}", "")
    assert bench.events["+switch-master"] == [f"m {event} 6379"]
    assert set(bench.master.replicas) == {f"10.0.0.{n}:6379" for n in (1, 2, 3) if n != winner}

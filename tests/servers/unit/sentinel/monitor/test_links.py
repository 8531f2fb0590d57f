"""The connections to one instance: the handshake, the periodic commands, reconnection and host names."""

import pytest
from tests.servers.unit.sentinel.monitor_bench import DENIED, OUTSIDER, Bench, Server, intervals

from quorate.common.time_units import MILLISECOND
from quorate.errors import RemoteProtocolError
from quorate.servers.sentinel.config.model import Address, KnownSentinel
from quorate.servers.sentinel.monitor.heartbeat import BATCH_LINKS, BATCH_SPACING
from quorate.servers.sentinel.monitor.links import HELLOS_PENDING_MAX, LOST, PENDING_MAX, UNSENT_MAX
from quorate.servers.sentinel.protocol.resp import ReplyError, Value

HELLO = f"10.0.1.9,26379,{OUTSIDER},0,m,10.0.0.1,6379,0".encode()


def test_each_connection_has_its_name_and_purpose() -> None:
    bench = Bench(0, 1).start()
    voter = bench.voters[0]
    names = [f"CLIENT SETNAME sentinel-ffffffff-{purpose}" for purpose in ("cmd", "pubsub", "hello")]
    assert (bench.server.commands("CLIENT"), voter.commands("CLIENT")) == (names, names[:1])
    assert sorted(text.split()[0] for text in bench.server.commands()) == [
        *["CLIENT"] * 3,
        *["INFO", "PING", "PUBLISH", "SUBSCRIBE"],
    ]
    assert [text.split()[0] for text in voter.commands()] == ["CLIENT", "PING", "PUBLISH", "INFO"]
    assert (bench.master.flag_names(), bench.sentinel(voter).flag_names()) == (["master"], ["sentinel"])
    assert (bench.master.link.pending, len(bench.master.link.users)) == (0, 1)


@pytest.mark.parametrize(
    ("own", "servers", "sentinel_login", "server_login"),
    [
        ({"requirepass": "r", "sentinel_user": "u"}, {"auth_pass": "p"}, ["AUTH r"], ["AUTH p"]),
        ({"requirepass": "r", "sentinel_pass": "s"}, {"auth_user": "u"}, ["AUTH s"], []),
        (
            {"sentinel_user": "u", "sentinel_pass": "s"},
            {"auth_user": "v", "auth_pass": "p"},
            ["AUTH u s"],
            ["AUTH v p"],
        ),
        ({}, {"auth_pass": "p"}, [], ["AUTH p"]),
    ],
)
def test_servers_and_sentinels_get_only_their_own_password(
    own: dict[str, str], servers: dict[str, object], sentinel_login: list[str], server_login: list[str]
) -> None:
    bench = Bench(0, 1, **servers)
    for name, value in own.items():
        setattr(bench.config, name, value)
    bench.start()
    assert (bench.voters[0].commands("AUTH"), bench.server.commands("AUTH")) == (sentinel_login, server_login * 3)


def test_commands_are_renamed_only_for_servers() -> None:
    bench = Bench(0, 1, renamed_commands={"ping": "KNOCK"}).start()
    assert (bench.server.commands("KNOCK"), bench.server.commands("PING")) == (["KNOCK"], [])
    assert bench.voters[0].commands("PING") == ["PING"]


def test_pending_requests_are_lost_with_their_connection() -> None:
    bench = Bench(0, 0).start()
    link, replies = bench.master.link, list[Value]()
    bench.server.hang()
    assert link.send_all(replies.append, ("A",), ("B",))
    assert link.pending == 2
    bench.server.change(latency=50 * MILLISECOND)
    bench.server.kill()
    for _ in range(2):  # First without a connection, and then during the next attempt.
        bench.go(10)
        assert not link.send(replies.append, "C")
        assert (link.usable, link.connected_since(bench.env.now()), link.commands_age_ms()) == (False, False, 0)
        assert (link.pending, link.local_address, link.subscription_age_ms()) == (0, "", 0)
        link.hold()
        link.flush()
        bench.go(15)
    assert replies == [LOST]


def test_held_requests_are_sent_by_flush() -> None:
    bench = Bench(0, 0).start()
    link = bench.master.link
    link.hold()
    link.send(None, "ECHO")
    bench.go()
    assert not bench.server.commands("ECHO")
    link.flush()
    bench.go()
    assert bench.server.commands("ECHO")


def test_reply_without_a_request_is_a_protocol_error() -> None:
    with pytest.raises(RemoteProtocolError, match="no request was pending"):
        Bench(0, 1).start().voters[0].sockets[0].push([b"message", b"", HELLO])


@pytest.mark.parametrize("message", [1, [b"message", HELLO], [b"other", b"", HELLO], [b"message", b"", 1]])
def test_other_values_on_the_subscription_are_ignored(message: Value) -> None:
    bench = Bench(0, 0).start()
    bench.server.publish(message)
    assert not bench.master.sentinels


def test_peer_that_reads_nothing_is_disconnected() -> None:
    bench = Bench(0, 1, down_after_ms=100).start()
    bench.voters[0].unread = UNSENT_MAX + 1
    assert bench.until("-cmd-link-reconnection") <= 25


def test_periodic_commands_are_skipped_while_too_many_are_pending() -> None:
    bench = Bench(0, 0, down_after_ms=100).start(info_period=20, publish_period=20)
    for _ in range(PENDING_MAX):
        bench.master.link.send(None, "ECHO")
    bench.server.hang()
    bench.server.log.clear()
    bench.go(100)
    bench.server.resume()
    assert set(bench.server.commands()) == {"ECHO"}


def test_blocked_hellos_neither_pile_up_nor_block_other_commands() -> None:
    bench = Bench(0, 0).start(publish_period=10)
    blocked = bench.server.sockets[2]
    bench.server.hang()
    bench.go(10 * (HELLOS_PENDING_MAX + 1))
    assert (blocked.open, bench.master.link.pending) == (True, 0)
    bench.go(10)
    assert (blocked.open, len(bench.server.sockets)) == (False, 3)


def test_only_the_last_hello_waits_for_its_connection() -> None:
    bench = Bench(0, 0).start(publish_period=10)
    bench.server.sockets[2].abort()
    bench.server.change(latency=15 * MILLISECOND, log=[], attempts=[])
    bench.go(40)
    assert (len(bench.server.attempts), len(bench.server.commands("PUBLISH"))) == (1, 1)
    assert not bench.events["-pubsub-link-reconnection"]


def test_hello_connection_ends_with_the_command_connection() -> None:
    bench = Bench(0, 0).start()
    commands, subscription, hellos = bench.server.sockets
    commands.abort()
    bench.go(30)
    assert (subscription.open, hellos.open, len(bench.server.sockets)) == (True, False, 2)
    assert len(bench.server.commands("PUBLISH")) == 1


def test_lost_subscription_is_reopened_alone() -> None:
    bench = Bench(0, 0).start()
    bench.server.sockets[1].abort()
    bench.go()
    assert (bench.flags(bench.server), len(bench.events["-pubsub-link-reconnection"])) == ({"disconnected"}, 1)
    bench.go(25)
    assert (bench.flags(bench.server), len(bench.server.attempts)) == (set(), 4)


def test_rejected_subscription_is_retried() -> None:
    bench = Bench(0, 0)
    bench.server.replies["SUBSCRIBE"] = DENIED
    assert bench.start().flags(bench.server) == {"disconnected"}
    bench.server.replies.clear()
    bench.until(lambda: not bench.flags(bench.server), 25)


def test_stable_connection_is_reopened_at_once_and_failed_attempts_back_off() -> None:
    bench = Bench(0, 1).start(ping_period=300)
    voter = bench.voters[0]
    bench.go(1000)
    voter.attempts[:] = [bench.env.now()]
    voter.kill()
    bench.go(1000)
    delays = intervals(voter.attempts)
    assert len(delays) >= 7
    for delay, expected in zip(delays, (0, 20, 40, 80, 160, 300, 300), strict=False):
        assert 0.8 * expected <= delay <= 1.2 * expected + 1
    assert delays[5] != delays[6]
    assert len(bench.events["-cmd-link-reconnection"]) == 2


@pytest.mark.parametrize("kind", ["commands", "subscription", "no valid reply"])
def test_short_lived_connections_back_off_only_if_they_never_worked(kind: str) -> None:
    bench = Bench(0, 1)
    peer = bench.server if kind == "subscription" else bench.voters[0]
    if kind == "no valid reply":
        peer.replies["PING"] = DENIED
    bench.start()
    for _ in range(3):
        socket = next(one for one in peer.sockets if one.subscribed == (kind == "subscription"))
        socket.abort()
        delay = bench.until(lambda: len(peer.sockets) == (3 if kind == "subscription" else 1))
        bench.go()
    assert 60 < delay < 100 if kind == "no valid reply" else 15 < delay < 26


def test_connection_that_is_no_longer_wanted_is_closed_before_any_command() -> None:
    bench = Bench(0, 0)
    bench.server.latency = 10 * MILLISECOND
    bench.start().master.link.drop()
    bench.go(10)
    assert (bench.server.sockets, bench.server.commands()) == ([], [])
    bench.go(60)
    assert bench.flags(bench.server) == set()


def test_dropped_link_reopens_all_its_connections() -> None:
    bench = Bench(0, 0).start()
    old = list(bench.server.sockets)
    bench.master.link.drop()
    assert not any(socket.open for socket in old)
    bench.until(lambda: len(bench.server.sockets) == 2, 30)


def test_sentinel_without_a_port_is_not_contacted(monkeypatch: pytest.MonkeyPatch) -> None:
    bench, ports = Bench(0, 0), set[int]()
    bench.settings.sentinels.append(KnownSentinel("10.0.1.9", 0, OUTSIDER))
    monkeypatch.setattr(bench.env, "connect", lambda host, port, *_: ports.add(port))
    bench.start()
    assert ports == {6379}


@pytest.mark.parametrize(("down_after_ms", "period"), [(40, 25), (400, 100), (30_000, 300)])
def test_ping_period_is_a_quarter_of_down_after_within_limits(down_after_ms: int, period: int) -> None:
    bench = Bench(0, 1, down_after_ms=down_after_ms).start(ping_period=300, info_period=170, publish_period=130)
    bench.go(600)
    assert set(bench.server.intervals("PING")) == set(bench.voters[0].intervals("PING")) == {period}
    assert (set(bench.server.intervals("INFO")), set(bench.server.intervals("PUBLISH"))) == ({170}, {130})
    assert bench.voters[0].commands("INFO") == ["INFO server"]


@pytest.mark.parametrize(("timer", "command"), [("ping", "PING"), ("info", "INFO"), ("publish", "PUBLISH")])
def test_shorter_period_applies_at_once(timer: str, command: str) -> None:
    bench = Bench(0, 0).start()
    bench.monitor.set_debug_parameters([f"{timer}-period", "30"])
    bench.go(65)
    assert bench.server.intervals(command) == [32, 30]
    assert bench.monitor.parameters.as_dict()[f"{timer.upper()}-PERIOD"] == 30


def test_shorter_down_after_applies_at_once() -> None:
    bench = Bench(1, 1, down_after_ms=30_000).start()
    bench.settings.down_after_ms = 100
    bench.monitor.down_after_changed(bench.master)
    for peer in (bench.server, *bench.replicas, *bench.voters):
        peer.hang()
    bench.go(125)
    assert len(bench.events["+sdown"]) == 3


@pytest.mark.parametrize(("reply", "requests"), [(ReplyError("BUSY"), 2), (DENIED, 1), (1, 1)])
def test_info_of_a_busy_server_is_requested_again_early(reply: Value, requests: int) -> None:
    bench = Bench(0, 0)
    bench.server.replies["INFO"] = reply
    bench.start().go(1000)
    assert (len(bench.server.commands("INFO")), bench.master.info_at) == (requests, 0)


@pytest.mark.parametrize(("reply", "quorate"), [(b"\r\nquorate_version:1", True), (b"\r\n", False), (DENIED, False)])
def test_kind_of_a_sentinel_is_remembered_until_its_next_reply(reply: Value, quorate: bool) -> None:
    bench = Bench(0, 1)
    voter = bench.voters[0]
    voter.replies["INFO"] = reply
    link = bench.start().sentinel(voter).link
    voter.hang()
    for _ in range(2):
        voter.disconnect()
        bench.go(60)
        assert link.is_quorate == quorate


def test_lost_ping_is_no_reply() -> None:
    bench = Bench(0, 0, down_after_ms=100).start()
    replied_at = bench.master.link.last_pong_at
    bench.server.hang()
    bench.go(50)
    bench.server.kill()
    assert bench.until("+sdown") == 74
    assert bench.master.link.last_pong_at == replied_at


# ---- Host names


def named(found: list[str] | None, lookup_ms: int = 0) -> Bench:
    """Return a sentinel whose master is called ``first``, with a down-after of 200 ms."""
    bench = Bench(0, 0, down_after_ms=200)
    bench.config.resolve_hostnames, bench.settings.host, bench.lookup_ms = True, "first", lookup_ms
    if found is not None:
        bench.dns["first"] = found
    return bench.start(ping_period=100)


def test_wait_for_the_first_address_is_not_downtime() -> None:
    bench = named(["10.0.0.1"], 500)
    bench.server.kill()
    assert 695 < bench.until("+sdown") < 705
    assert bench.lookups[:-1] == ["first"]


@pytest.mark.parametrize(("found", "reason"), [(None, "cannot be looked up"), ([], "is unknown")])
def test_name_without_an_address_is_retried_with_backoff(found: list[str] | None, reason: str) -> None:
    bench = named(found)
    bench.go(300)
    assert bench.events["-cmd-link-reconnection"] == [f"master m first 6379 #the host name first {reason}"]
    assert 4 <= len(bench.lookups) <= 7
    assert len(bench.events["+sdown"]) == (found is not None)
    bench.dns["first"] = ["10.0.0.1"]
    bench.go(125)
    assert (bench.announced, bench.flags(bench.server)) == (bench.server.address, set())


def test_name_that_appears_does_not_end_sdown_before_a_reply() -> None:
    bench = named([])
    bench.server.kill()
    bench.until("+sdown")
    bench.dns["first"] = ["10.0.0.1"]
    bench.go(150)
    assert (bench.announced, bench.events["-sdown"]) == (bench.server.address, [])


def test_name_that_appears_restarts_the_wait_for_sdown() -> None:
    bench = named([])
    bench.server.kill()
    bench.go(100)
    bench.dns["first"] = ["10.0.0.1"]
    bench.until(lambda: bench.server.attempts)
    assert bench.until("+sdown") in (199, 200)


def test_successful_lookups_do_not_postpone_sdown() -> None:
    bench = named(["10.0.0.1"])
    bench.server.kill()
    assert bench.until("+sdown") == 200


@pytest.mark.parametrize("lookup_ms", [5, 50])
def test_name_is_resolved_again_for_each_connection(lookup_ms: int) -> None:
    """A slow lookup does not delay the connection to the last address."""
    bench = named(["10.0.0.1"])
    moved = Server(bench.env, "10.0.0.9", 6379, "9" * 40)
    bench.dns["first"], bench.lookup_ms = [moved.host], lookup_ms
    bench.server.attempts.clear()
    bench.server.disconnect()
    bench.go(250)
    assert (bench.announced, bench.master.runid, bench.server.sockets) == (moved.address, moved.runid, [])
    assert bool(bench.server.attempts) == (lookup_ms == 50)


@pytest.mark.parametrize(("lookup_ms", "host"), [(0, "10.0.0.9"), (50, "10.0.0.1")])
def test_working_address_is_kept_if_the_name_still_has_it(lookup_ms: int, host: str) -> None:
    bench = named(["10.0.0.1"])
    bench.dns["first"], bench.lookup_ms = ["10.0.0.9", "10.0.0.1"], lookup_ms
    bench.server.disconnect()
    bench.go(110)
    assert bench.announced.host == host
    assert bench.monitor.topology.master_at("first", 6379) is bench.master


def test_last_address_is_used_and_the_name_retried_while_lookups_fail() -> None:
    bench = named(["10.0.0.1"])
    bench.go(150)
    assert bench.lookups == ["first"]
    del bench.dns["first"]
    bench.server.disconnect()
    bench.go(30)
    assert bench.flags(bench.server) == set()
    bench.dns["first"] = ["10.0.0.9"]
    bench.go(100)
    assert bench.announced.host == "10.0.0.9"


def test_lookup_that_ends_after_the_removal_opens_no_connection() -> None:
    bench = named(["10.0.0.1"], 10)
    bench.monitor.remove("m", lambda _error: None)
    bench.go(50)
    assert bench.server.attempts == []


def test_lookup_of_the_old_name_does_not_move_a_sentinel_back() -> None:
    bench = Bench(0, 1)
    voter = bench.voters[0]
    bench.config.resolve_hostnames, bench.dns["old"], bench.lookup_ms = True, ["10.0.1.9"], 5
    bench.settings.sentinels = [KnownSentinel("old", voter.port, voter.runid)]
    bench.start().hello(voter)
    bench.go(5)
    assert (bench.record(voter).address.host, bench.flags(voter)) == (voter.host, set())


@pytest.mark.parametrize(("ip", "kept"), [("10.0.0.1", False), ("10.0.0.2", False), ("10.0.0.9", True)])
def test_replica_whose_name_resolves_to_a_known_server_is_removed(ip: str, kept: bool) -> None:
    bench = Bench(1, 0)
    bench.config.resolve_hostnames, bench.dns["twin"] = True, [ip]
    bench.settings.replicas.append(Address("twin", 6379))
    bench.start().go(60)
    assert (len(bench.master.replicas), len(bench.saved.replicas)) == (1 + kept, 1 + kept)
    assert (len(bench.server.attempts), len(bench.replicas[0].attempts)) == (3, 3)


def test_replica_whose_name_moves_to_a_known_server_later_is_kept() -> None:
    bench = Bench(1, 0)
    bench.config.resolve_hostnames, bench.dns["twin"] = True, ["10.0.0.9"]
    bench.settings.replicas.append(Address("twin", 6379))
    bench.start().dns["twin"] = ["10.0.0.2"]
    bench.go(60)
    assert [replica.address.ip for replica in bench.master.replicas.values()] == ["10.0.0.2"] * 2


def test_name_is_never_dialed(monkeypatch: pytest.MonkeyPatch) -> None:
    bench, hosts = named(["10.0.0.1"], 100), set[str]()
    monkeypatch.setattr(bench.env, "connect", lambda host, *_: hosts.add(host))
    bench.go(110)
    assert hosts == {"10.0.0.1"}


def test_slow_lookup_of_a_name_with_an_address_does_not_postpone_sdown() -> None:
    bench = named(["10.0.0.1"])
    bench.go(1000)
    bench.lookup_ms = 500
    bench.server.kill()
    assert bench.until("+sdown") == 200


def test_only_a_sentinel_with_a_command_connection_is_connected() -> None:
    bench = Bench(0, 1).start()
    bench.voters[0].kill()
    bench.go()
    assert bench.flags(bench.voters[0]) == {"disconnected"}


def test_replica_without_a_link_to_its_master_is_polled_each_second_even_if_info_fails() -> None:
    bench = Bench(2, 0).start()
    unlinked, linked = bench.replicas
    bench.report(unlinked, link_up=False, link_down_s=1)
    unlinked.replies["INFO"] = DENIED
    bench.go(2010)
    assert (unlinked.intervals("INFO")[1:], linked.intervals("INFO")) == ([1000, 1000], [])


def test_many_links_spread_their_periodic_commands() -> None:
    bench = Bench(0, 0)
    for port in range(BATCH_LINKS):
        bench.add_master(f"m{port}", Address("10.0.0.9", port + 1))
    phases = [master.link.phase for master in bench.start().monitor.masters.values()]
    assert phases == [0] * BATCH_LINKS + [BATCH_SPACING]

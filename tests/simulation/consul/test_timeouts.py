"""How long things last behind Consul's API, as its clients count on it: whole members on a virtual clock.

Where the numbers come from: Consul's documentation and behaviour (``tests/compat/consul/test_kv.py`` compares the ends of sessions), and its
clients. Go's lock renews every half TTL and gives up after one; Patroni asks for half of its own TTL and gives up after the whole of it.
"""

from collections.abc import Iterator

import pytest
from tests.support.virtual_consul import MEMBERS, VirtualConsul

from quorate.simulation.engine.scheduler import SECOND


@pytest.fixture
def store() -> Iterator[VirtualConsul]:
    with VirtualConsul() as running:
        yield running


def held(store: VirtualConsul, key: str = "lock", sid: int = 0) -> bool:
    """Whether a session holds the lock."""
    (entry,) = store.request(sid or store.world.leader(), "GET", f"/v1/kv/{key}").json
    return "Session" in entry


def test_a_session_ends_after_two_of_its_ttls(store: VirtualConsul) -> None:
    session = store.session(1, TTL="10s")
    assert store.request(2, "PUT", f"/v1/kv/lock?acquire={session}", "").json is True
    made = store.now
    store.sleep_until(made + 19.8)
    assert held(store)
    assert store.request(3, "PUT", f"/v1/session/renew/{session}").json[0]["TTL"] == "10s"
    store.sleep_until(made + 39.5)
    assert held(store)
    store.sleep_until(made + 40.5)
    assert not held(store)
    assert store.request(3, "PUT", f"/v1/session/renew/{session}").status == 404


def test_a_client_that_renews_once_a_ttl_keeps_its_lock(store: VirtualConsul) -> None:
    session = store.session(1, TTL="15s")
    store.request(2, "PUT", f"/v1/kv/lock?acquire={session}", "")
    for renewal in range(20):
        store.advance(15.1)
        assert store.request(1 + renewal % 3, "PUT", f"/v1/session/renew/{session}").status == 200
    assert held(store)


def test_a_new_leader_gives_every_session_its_whole_time_again(store: VirtualConsul) -> None:
    session = store.session(1, TTL="10s")
    store.request(1, "PUT", f"/v1/kv/lock?acquire={session}", "")
    store.advance(19)
    old = store.world.leader()
    store.world.kill(old, powered=True)
    store.until(lambda: store.world.leader() not in (0, old), "another member leads")
    began = store.now
    store.sleep_until(began + 19.5)
    assert held(store)
    store.sleep_until(began + 21)
    assert not held(store)


def test_a_leader_that_is_cut_off_renews_nothing_for_long(store: VirtualConsul) -> None:
    """Its clients would go on with a lock that the others give away."""
    session = store.session(1, TTL="10s")
    old = store.world.leader()
    store.request(old, "PUT", f"/v1/kv/lock?acquire={session}", "")
    store.cut_off(old)
    cut = store.now
    renewed = cut
    while store.now < cut + 60:
        asked = store.send(old, "PUT", f"/v1/session/renew/{session}")
        store.advance(0.5)
        if asked.status == 200:
            renewed = asked.at
    new = store.world.leader()
    assert new != old
    assert renewed < cut + 3
    assert not held(store, sid=new)


@pytest.mark.parametrize("behaviour", ["release", "delete"])
def test_a_lost_lock_is_kept_from_others_for_its_delay_after_the_session_ended(
    behaviour: str, store: VirtualConsul
) -> None:
    lost, other = store.session(1, TTL="10s", Behavior=behaviour), store.session(1)
    store.request(1, "PUT", f"/v1/kv/lock?acquire={lost}", "")
    made = store.now
    store.sleep_until(made + 20.5)
    assert store.request(1, "GET", f"/v1/session/info/{lost}").json == []
    assert store.request(1, "PUT", f"/v1/kv/lock?acquire={other}", "").json is False
    store.sleep_until(made + 34.5)
    assert store.request(1, "PUT", f"/v1/kv/lock?acquire={other}", "").json is False
    store.sleep_until(made + 35.5)
    assert store.request(1, "PUT", f"/v1/kv/lock?acquire={other}", "").json is True


@pytest.mark.parametrize(("asked", "wait"), [("", 300), ("&wait=16s", 16), ("&wait=2h", 600)])
def test_a_blocking_read_returns_after_its_wait_and_up_to_a_sixteenth_more(
    asked: str, wait: int, store: VirtualConsul
) -> None:
    store.request(1, "PUT", "/v1/kv/key", "")
    response = store.request(2, "GET", "/v1/kv/key").response
    assert response is not None
    index = dict(response.headers)["X-Consul-Index"]
    began = store.now
    found = store.request(2, "GET", f"/v1/kv/key?index={index}{asked}")
    assert wait <= found.at - began <= wait * 17 / 16 + 0.1


def test_a_change_of_leaders_is_a_delay_and_no_error(store: VirtualConsul) -> None:
    """Consul holds requests for 7 s while nobody leads; Go's locks take the first error of a read for the loss of the lock."""
    session = store.session(1, TTL="10s")
    store.request(1, "PUT", "/v1/kv/key", "1")
    old = store.world.leader()
    (one, _) = [sid for sid in MEMBERS if sid != old]
    store.world.kill(old, powered=True)
    store.until(lambda: store.world.service(one, 1).leader == 0, "the leader is missed")  # type: ignore[union-attr]  # it runs
    requests = [
        ("GET", "/v1/kv/key"),
        ("GET", "/v1/kv/key?consistent"),
        ("PUT", "/v1/kv/key"),
        ("PUT", f"/v1/session/renew/{session}"),
        ("PUT", "/v1/session/create"),
    ]
    asked = [store.send(one, method, target) for method, target in requests]
    stale = store.send(one, "GET", "/v1/kv/key?stale")
    assert stale.response is not None, "any member answers that, at any time"
    headers = dict(stale.response.headers)
    assert (headers["X-Consul-KnownLeader"], int(headers["X-Consul-LastContact"]) > 0) == ("false", True)
    store.until(lambda: all(found.response is not None for found in asked), "all are answered")
    assert [found.status for found in asked] == [200] * len(requests)


def test_without_a_majority_requests_are_refused_after_seven_seconds(store: VirtualConsul) -> None:
    (one, *others) = MEMBERS
    for sid in others:
        store.world.kill(sid, powered=True)
    store.advance(3)
    began = store.now
    for method in ("GET", "PUT"):
        asked = store.request(one, method, "/v1/kv/key")
        assert asked.response is not None
        assert (asked.status, asked.response.body) == (500, b"No cluster leader")
        assert 6.99 <= asked.at - began < 8
        began = asked.at


def test_a_renewal_that_a_lost_leader_does_not_answer_is_asked_of_the_next(store: VirtualConsul) -> None:
    session = store.session(1, TTL="10s")
    old = store.world.leader()
    one = next(sid for sid in MEMBERS if sid != old)
    store.world.machines[old].pause(store.world.scheduler.now + 60 * SECOND)
    began = store.now
    asked = store.request(one, "PUT", f"/v1/session/renew/{session}")
    assert asked.status == 200
    assert asked.at - began < 5, "as soon as there is another leader"


def test_a_leader_that_slept_renews_nothing_that_the_next_one_has_ended(store: VirtualConsul) -> None:
    session = store.session(1, TTL="10s")
    old = store.world.leader()
    one = next(sid for sid in MEMBERS if sid != old)
    store.world.machines[old].pause(store.world.scheduler.now + 60 * SECOND)
    # it is the first thing that it finds when it wakes up
    asked = store.send(old, "PUT", f"/v1/session/renew/{session}")
    store.advance(40)
    assert store.request(one, "GET", f"/v1/session/info/{session}").json == []
    assert asked.response is None
    store.until(lambda: asked.response is not None, "it wakes up")
    assert asked.status == 404


def test_reads_of_sessions_wait_for_a_change_of_them(store: VirtualConsul) -> None:
    session = store.session(1, TTL="10s")
    made = store.now
    response = store.request(2, "GET", "/v1/session/list").response
    assert response is not None
    index = dict(response.headers)["X-Consul-Index"]
    asked = [store.send(2, "GET", f"/v1/session/{what}?index={index}&wait=5m") for what in ("list", f"info/{session}")]
    store.request(1, "PUT", "/v1/kv/key", "a change of a key is none of sessions")
    store.sleep_until(made + 19)
    assert [found.response for found in asked] == [None, None]
    store.until(lambda: all(found.response is not None for found in asked), "they are answered")
    assert [found.json for found in asked] == [[], []]
    assert asked[0].at - made < 21


def test_a_short_wait_is_no_way_around_a_fresh_read(store: VirtualConsul) -> None:
    """A member that is cut off does not answer with what it had."""
    one = next(sid for sid in MEMBERS if sid != store.world.leader())
    store.request(one, "PUT", "/v1/kv/key", "1")
    store.cut_off(one)
    store.request(store.world.leader(), "PUT", "/v1/kv/key", "2")
    assert store.request(one, "GET", "/v1/kv/key?index=1000&wait=1s").status == 500


def test_a_read_that_waits_goes_on_waiting_after_a_snapshot() -> None:
    """Its member missed more changes than the others keep, and none of them was of its key."""
    with VirtualConsul(snapshot_entries=5, kept_entries=0, history=5) as store:
        one = next(sid for sid in MEMBERS if sid != store.world.leader())
        store.request(one, "PUT", "/v1/kv/key", "1")
        (found,) = store.request(one, "GET", "/v1/kv/key").json
        asked = store.send(one, "GET", f"/v1/kv/key?index={found['ModifyIndex']}&wait=10m")
        store.advance(1)
        store.cut_off(one)
        for number in range(50):
            store.request(store.world.leader(), "PUT", "/v1/kv/other", str(number))
        store.advance(60)
        store.world.network.heal()
        assert store.request(one, "GET", "/v1/kv/other").status == 200
        assert store.world.probes["snapshot adopted"]
        assert asked.response is None
        changed = store.now
        store.request(store.world.leader(), "PUT", "/v1/kv/key", "2")
        store.until(lambda: asked.response is not None, "the key has changed")
        assert asked.at - changed < 5


def test_a_list_over_shards_is_fresh_in_each_of_them() -> None:
    with VirtualConsul(groups=2) as store:
        world = store.world
        store.until(lambda: world.leader(2) != 0, "the second shard has a leader")
        first, second = world.leader(1), world.leader(2)
        if first == second:
            second = next(sid for sid in MEMBERS if sid != first)
            host = world.host(first)
            assert host is not None
            world.enter(first, host.hand_over, 2, second, lambda error: None)
            store.until(lambda: world.leader(2) == second, "another member leads the second shard")
        (one,) = set(MEMBERS) - {first, second}
        store.request(first, "PUT", "/v1/kv/a", "1")
        assert store.request(one, "GET", "/v1/kv/?keys").json == ["a"]
        for source, target in ((one, second), (second, one)):
            world.network.block(world.machines[source], world.machines[target])
        store.request(second, "PUT", "/v1/kv/z", "1")
        asked = store.send(one, "GET", "/v1/kv/?keys")
        store.advance(0.1)
        world.network.heal()
        store.until(lambda: asked.response is not None, "it is answered")
        assert asked.json == ["a", "z"]


def test_a_list_over_shards_waits_for_a_change_in_any_of_them() -> None:
    """The first shard has seen more changes than the second one."""
    with VirtualConsul(groups=2) as store:
        for number in range(5):
            store.request(1, "PUT", "/v1/kv/a", str(number))
        response = store.request(1, "GET", "/v1/kv/?keys").response
        assert response is not None
        asked = store.send(1, "GET", f"/v1/kv/?keys&index={dict(response.headers)['X-Consul-Index']}&wait=10m")
        store.advance(1)
        assert asked.response is None
        changed = store.now
        store.request(1, "PUT", "/v1/kv/z", "1")
        store.until(lambda: asked.response is not None, "it is answered")
        assert asked.json == ["a", "z"]
        assert asked.at - changed < 1

"""The timeouts of Consul's API that clients rely on, tested with complete members in virtual time.

The numbers come from Consul's documentation, its behaviour (``tests/servers/compat/consul/test_kv.py`` compares session
expiry) and its clients. The Go client's lock renews every half TTL and gives up after one TTL. Patroni requests half of
its own TTL and gives up after the whole TTL.
"""

from collections.abc import Iterator

import pytest
from tests.support.virtual_consul import MEMBERS, VirtualConsul

from quorate.common.time_units import SECOND

pytestmark = pytest.mark.slow


@pytest.fixture
def store() -> Iterator[VirtualConsul]:
    with VirtualConsul() as running:
        yield running


def held(store: VirtualConsul, key: str = "lock", sid: int = 0) -> bool:
    """Return whether a session holds the lock."""
    (entry,) = store.request(sid or store.world.leader(), "GET", f"/v1/kv/{key}").json
    return "Session" in entry


def test_session_expires_after_twice_its_ttl(store: VirtualConsul) -> None:
    session = store.session(1, TTL="10s")
    assert store.request(2, "PUT", f"/v1/kv/lock?acquire={session}", "").json is True
    created = store.now
    store.sleep_until(created + 19.8)
    assert held(store)
    assert store.request(3, "PUT", f"/v1/session/renew/{session}").json[0]["TTL"] == "10s"
    store.sleep_until(created + 39.5)
    assert held(store)
    store.sleep_until(created + 40.5)
    assert not held(store)
    assert store.request(3, "PUT", f"/v1/session/renew/{session}").status == 404


def test_renewing_once_per_ttl_keeps_the_lock(store: VirtualConsul) -> None:
    session = store.session(1, TTL="15s")
    store.request(2, "PUT", f"/v1/kv/lock?acquire={session}", "")
    for renewal in range(20):
        store.advance(15.1)
        assert store.request(1 + renewal % 3, "PUT", f"/v1/session/renew/{session}").status == 200
    assert held(store)


def test_new_leader_restarts_every_session_ttl(store: VirtualConsul) -> None:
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


def test_partitioned_leader_soon_stops_renewing_sessions(store: VirtualConsul) -> None:
    """Otherwise its clients would keep using a lock that the majority grants to another session."""
    session = store.session(1, TTL="10s")
    old = store.world.leader()
    store.request(old, "PUT", f"/v1/kv/lock?acquire={session}", "")
    store.cut_off(old)
    cut = store.now
    renewed = cut
    while store.now < cut + 60:
        exchange = store.send(old, "PUT", f"/v1/session/renew/{session}")
        store.advance(0.5)
        if exchange.status == 200:
            renewed = exchange.at
    new = store.world.leader()
    assert new != old
    assert renewed < cut + 3
    assert not held(store, sid=new)


@pytest.mark.parametrize("behaviour", ["release", "delete"])
def test_lock_delay_starts_when_the_session_expires(behaviour: str, store: VirtualConsul) -> None:
    lost, other = store.session(1, TTL="10s", Behavior=behaviour), store.session(1)
    store.request(1, "PUT", f"/v1/kv/lock?acquire={lost}", "")
    created = store.now
    store.sleep_until(created + 20.5)
    assert store.request(1, "GET", f"/v1/session/info/{lost}").json == []
    assert store.request(1, "PUT", f"/v1/kv/lock?acquire={other}", "").json is False
    store.sleep_until(created + 34.5)
    assert store.request(1, "PUT", f"/v1/kv/lock?acquire={other}", "").json is False
    store.sleep_until(created + 35.5)
    assert store.request(1, "PUT", f"/v1/kv/lock?acquire={other}", "").json is True


@pytest.mark.parametrize(("query", "wait"), [("", 300), ("&wait=16s", 16), ("&wait=2h", 600)])
def test_blocking_query_returns_after_wait_plus_up_to_a_sixteenth(query: str, wait: int, store: VirtualConsul) -> None:
    store.request(1, "PUT", "/v1/kv/key", "")
    response = store.request(2, "GET", "/v1/kv/key").response
    assert response is not None
    index = dict(response.headers)["X-Consul-Index"]
    began = store.now
    found = store.request(2, "GET", f"/v1/kv/key?index={index}{query}")
    assert wait <= found.at - began <= wait * 17 / 16 + 0.1


def test_leader_change_delays_requests_without_errors(store: VirtualConsul) -> None:
    """Consul holds requests for 7 s without a leader. The Go client treats any read error as a lost lock."""
    session = store.session(1, TTL="10s")
    store.request(1, "PUT", "/v1/kv/key", "1")
    old = store.world.leader()
    followers = {sid: store.stores[sid].service for sid in MEMBERS if sid != old}
    store.world.kill(old, powered=True)
    store.until(lambda: any(not service.leader for service in followers.values()), "a follower misses the leader", 10)
    one = next(sid for sid, service in followers.items() if not service.leader)
    requests = [
        ("GET", "/v1/kv/key"),
        ("GET", "/v1/kv/key?consistent"),
        ("PUT", "/v1/kv/key"),
        ("PUT", f"/v1/session/renew/{session}"),
        ("PUT", "/v1/session/create"),
    ]
    exchanges = [store.send(one, method, target, {"Node": f"node-{one}"}) for method, target in requests]
    stale = store.send(one, "GET", "/v1/kv/key?stale")
    assert stale.response is not None, "any member serves a stale read immediately"
    headers = dict(stale.response.headers)
    assert (headers["X-Consul-KnownLeader"], int(headers["X-Consul-LastContact"]) > 0) == ("false", True)
    store.until(lambda: all(found.response is not None for found in exchanges), "all requests complete")
    assert [found.status for found in exchanges] == [200] * len(requests)


def test_requests_fail_after_seven_seconds_without_a_majority(store: VirtualConsul) -> None:
    (one, *others) = MEMBERS
    for sid in others:
        store.world.kill(sid, powered=True)
    store.advance(3)
    began = store.now
    for method in ("GET", "PUT"):
        exchange = store.request(one, method, "/v1/kv/key")
        assert exchange.response is not None
        assert (exchange.status, exchange.response.body) == (500, b"No cluster leader")
        assert 6.99 <= exchange.at - began < 8
        began = exchange.at


def test_renewal_is_retried_on_the_new_leader(store: VirtualConsul) -> None:
    session = store.session(1, TTL="10s")
    old = store.world.leader()
    one = next(sid for sid in MEMBERS if sid != old)
    store.world.machines[old].pause(store.world.scheduler.now + 60 * SECOND)
    began = store.now
    exchange = store.request(one, "PUT", f"/v1/session/renew/{session}")
    assert exchange.status == 200
    assert exchange.at - began < 5, "the renewal completes as soon as a new leader is elected"


def test_resumed_leader_does_not_renew_an_expired_session(store: VirtualConsul) -> None:
    session = store.session(1, TTL="10s")
    old = store.world.leader()
    one = next(sid for sid in MEMBERS if sid != old)
    store.world.machines[old].pause(store.world.scheduler.now + 60 * SECOND)
    # This is the first request that the leader sees when it resumes.
    exchange = store.send(old, "PUT", f"/v1/session/renew/{session}")
    store.advance(40)
    assert store.request(one, "GET", f"/v1/session/info/{session}").json == []
    assert exchange.response is None
    store.until(lambda: exchange.response is not None, "the old leader resumes")
    assert exchange.status == 404


def test_session_queries_block_until_a_session_changes(store: VirtualConsul) -> None:
    session = store.session(1, TTL="10s")
    created = store.now
    response = store.request(2, "GET", "/v1/session/list").response
    assert response is not None
    index = dict(response.headers)["X-Consul-Index"]
    exchanges = [
        store.send(2, "GET", f"/v1/session/{what}?index={index}&wait=5m") for what in ("list", f"info/{session}")
    ]
    store.request(1, "PUT", "/v1/kv/key", "a change of a key is none of sessions")
    store.sleep_until(created + 19)
    assert [found.response for found in exchanges] == [None, None]
    store.until(lambda: all(found.response is not None for found in exchanges), "both reads complete")
    assert [found.json for found in exchanges] == [[], []]
    assert exchanges[0].at - created < 21


def test_short_wait_does_not_allow_a_stale_read(store: VirtualConsul) -> None:
    """A partitioned member does not respond with stale data."""
    one = next(sid for sid in MEMBERS if sid != store.world.leader())
    store.request(one, "PUT", "/v1/kv/key", "1")
    store.cut_off(one)
    store.request(store.world.leader(), "PUT", "/v1/kv/key", "2")
    assert store.request(one, "GET", "/v1/kv/key?index=1000&wait=1s").status == 500


def test_blocking_query_survives_a_snapshot_install() -> None:
    """The member missed more changes than the others retain, and none of them touched the watched key."""
    with VirtualConsul(snapshot_entries=5, kept_entries=0, history=5) as store:
        one = next(sid for sid in MEMBERS if sid != store.world.leader())
        store.request(one, "PUT", "/v1/kv/key", "1")
        (found,) = store.request(one, "GET", "/v1/kv/key").json
        exchange = store.send(one, "GET", f"/v1/kv/key?index={found['ModifyIndex']}&wait=10m&stale")
        store.advance(1)
        store.cut_off(one)
        for number in range(50):
            store.request(store.world.leader(), "PUT", "/v1/kv/other", str(number))
        store.advance(60)
        store.world.network.heal()
        assert store.request(one, "GET", "/v1/kv/other").status == 200
        assert store.world.probes["snapshot adopted"]
        assert exchange.response is None
        changed = store.now
        store.request(store.world.leader(), "PUT", "/v1/kv/key", "2")
        store.until(lambda: exchange.response is not None, "the key has changed")
        assert exchange.at - changed < 5

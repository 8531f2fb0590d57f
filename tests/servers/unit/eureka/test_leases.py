"""Eureka's rules for leases, eviction and self-preservation, on one server with a virtual clock.

``tests/servers/compat/eureka/test_defaults.py`` compares them with the original.
"""

import json
from collections.abc import Iterable, Iterator

import pytest
from tests.support.virtual_eureka import VirtualEureka

from quorate.common.time_units import SECOND
from quorate.servers.eureka.self_preservation import SelfPreservation
from quorate.servers.eureka.settings import EurekaSettings

pytestmark = pytest.mark.slow


@pytest.fixture
def unpreserved() -> Iterator[VirtualEureka]:
    with VirtualEureka(EurekaSettings(eviction_interval=SECOND, self_preservation=False)) as servers:
        yield servers


def register(servers: VirtualEureka, count: int, lease: int = 90) -> list[str]:
    ids = [f"i{number:02}" for number in range(count)]
    for id_ in ids:
        servers.register(1, id_, leaseInfo={"durationInSecs": lease})
    return ids


def beat(servers: VirtualEureka, ids: Iterable[str], interval: int, times: int) -> None:
    for _ in range(times):
        assert {servers.status(1, "PUT", f"apps/WEB/{id_}") for id_ in ids} == {200}
        servers.advance(interval)


def test_lease_lasts_twice_as_long_after_a_heartbeat_or_an_override(unpreserved: VirtualEureka) -> None:
    _silent, renewed, overridden = register(unpreserved, 3, lease=10)
    assert unpreserved.status(1, "PUT", f"apps/WEB/{overridden}/status?value=OUT_OF_SERVICE") == 200
    beat(unpreserved, [renewed], 19, 1)
    assert unpreserved.listed(1) == {renewed: "UP", overridden: "OUT_OF_SERVICE"}
    unpreserved.advance(4)
    assert unpreserved.listed(1) == {}


def test_one_round_evicts_at_most_the_share_above_the_threshold() -> None:
    with VirtualEureka(EurekaSettings(self_preservation=False)) as servers:
        register(servers, 20, lease=1)
        servers.advance(30)
        assert len(servers.listed(1)) == 20
        servers.advance(60)
        assert len(servers.listed(1)) == 17


def test_by_default_a_cut_off_server_keeps_all_instances() -> None:
    with VirtualEureka() as servers:
        ids = register(servers, 20, lease=20)
        beat(servers, ids, 30, 2)
        servers.cut_off(2)
        beat(servers, ids, 30, 5)
        assert list(servers.listed(2)) == ids


def test_frequent_heartbeats_of_one_instance_let_the_others_expire() -> None:
    with VirtualEureka() as servers:
        alive, _dead = register(servers, 2, lease=10)
        beat(servers, [alive], 5, 14)
        assert list(servers.listed(1)) == [alive]


def test_last_renewal_is_current_for_an_instance_and_reaches_the_lists(unpreserved: VirtualEureka) -> None:
    def renewal(path: str) -> int:
        found = json.loads(unpreserved.respond(1, "GET", path).body)
        instance = found.get("instance") or found["applications"]["application"][0]["instance"][0]
        return int(instance["leaseInfo"]["lastRenewalTimestamp"])

    (id_,) = register(unpreserved, 1, lease=600)
    registered = renewal("apps")
    beat(unpreserved, [id_], 10, 2)
    renewed = renewal(f"apps/WEB/{id_}")
    assert (renewed - registered) // 1000 == 610
    unpreserved.advance(180)
    assert renewal("apps") == renewed


@pytest.mark.parametrize(
    ("instances", "recounted", "heartbeats", "expected"),
    [(12, False, 22, False), (13, False, 24, True), (12, True, 22, True), (1, False, 3, False), (1, True, 3, False)],
)
def test_threshold_includes_one_more_instance_until_a_recount(
    instances: int, recounted: bool, heartbeats: int, expected: bool
) -> None:
    preservation = SelfPreservation(0, EurekaSettings())
    for _ in range(heartbeats):
        preservation.count_heartbeat(0)
    if recounted:
        preservation.recount(instances)
    allowed = [preservation.allows_eviction(seconds * SECOND, instances) for seconds in (59, 60, 119, 120)]
    assert allowed == [False, expected, expected, False]

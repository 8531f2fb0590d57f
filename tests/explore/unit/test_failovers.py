"""Failovers are planned only where a write can be lost, and Eureka's state is awaited or named as a gap."""

import pytest

from quorate.explore.application.workload import AppTraits, Point, Step, Workload
from quorate.explore.common.footprints import named_footprint
from quorate.explore.experiments.redis_failover import RedisFailover
from quorate.explore.plan import order
from quorate.explore.services.eureka import EurekaStore
from quorate.faults.capture import Capture
from quorate.faults.request import Request


def write(service: str, operation: str, name: str, *, may_be_lost: bool = False) -> Step:
    footprint = named_footprint(service, (), [name])
    return Step(Point("web", service, operation, name), 1, footprint, is_effect=True, may_be_lost=may_be_lost)


def failovers(*steps: Step, races: bool = True) -> list[tuple[str, str, Step | None]]:
    planned = order.experiments([Workload(("go",), steps)], {"web": AppTraits()}, races=races)
    return [
        (each.assumption.subject, each.competitor, each.kind.paused if isinstance(each.kind, RedisFailover) else None)
        for each in planned
        if each.assumption and "failover" in each.kind.label
    ]


def test_only_a_write_that_can_be_lost_gets_a_failover() -> None:
    assert failovers(write("redis", "INCR", "count"), write("kafka", "Produce", "orders")) == []
    assert failovers(write("redis", "INCR", "count", may_be_lost=True)) == [("count", "go", None)]
    assert failovers(write("kafka", "Produce", "orders", may_be_lost=True)) == [("orders", "", None)]


def test_the_master_also_fails_before_each_effect_under_a_lock() -> None:
    lock, unlock = (write("redis", operation, "lock", may_be_lost=True) for operation in ("SET", "DEL"))
    update, call = write("postgres", "UPDATE", "stock"), write("http", "POST", "/mail")
    assert [paused for *_, paused in failovers(lock, update, unlock, call) if paused] == [update]
    assert not any(paused for *_, paused in failovers(lock, update, unlock, races=False))


def send(store: EurekaStore, app: str, line: str, port: int = 8082, status: str = "UP") -> None:
    method, path = line.split()
    body = f'{{"instance":{{"status":"{status}","port":{{"$":{port},"@enabled":"true"}}}}}}'.encode()
    store.note(app, app, Request(method, {"path": [f"/eureka{path}"]}, write=method != "GET", capture=Capture(body)), 0)


@pytest.fixture
def store() -> EurekaStore:
    store = EurekaStore()
    store.watched_ports = {8082}
    send(store, "web", "GET /apps/")
    send(store, "stock", "POST /apps/STOCK")
    return store


def test_a_client_must_fetch_the_registry_after_a_service_has_appeared(store: EurekaStore) -> None:
    assert store.is_unknown_to(["web"], 30)
    assert not store.is_unknown_to(["stock"], 30)
    send(store, "web", "GET /apps/delta")
    send(store, "stock", "POST /apps/STOCK")
    send(store, "stock", "PUT /apps/STOCK/host:stock:8082")
    assert not store.is_unknown_to(["web"], 30)
    send(store, "stock", "POST /apps/STOCK", status="DOWN")
    send(store, "stock", "POST /apps/STOCK")
    assert store.is_unknown_to(["web"], 30)
    assert not store.gaps


@pytest.mark.parametrize(
    ("app", "line", "port", "gap"),
    [
        ("stock", "PUT /apps/STOCK/one/status", 0, "eureka STOCK"),
        ("stock", "PUT /apps/STOCK/one/metadata", 0, "eureka STOCK"),
        ("web", "DELETE /apps/STOCK/one", 0, "eureka STOCK"),
        ("web", "POST /apps/WEB", 40123, "calls to WEB"),
    ],
)
def test_what_is_neither_restored_nor_watched_is_a_gap(
    store: EurekaStore, app: str, line: str, port: int, gap: str
) -> None:
    send(store, app, line, port)
    assert list(store.gaps) == [gap]

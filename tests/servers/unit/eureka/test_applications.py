"""The lookup of instances by their Eureka ID, and the lists that clients fetch in full or as a delta."""

import json
import zlib
from collections import Counter
from collections.abc import Callable
from functools import partial
from itertools import product
from random import Random
from typing import Any

import pytest
from tests.support.kafka_logs import VirtualTime

from lab.simulation.engine.scheduler import Scheduler
from quorate.common.net.backlog import Backlog
from quorate.servers.eureka import listing
from quorate.servers.eureka.applications import Applications, ListedInstance
from quorate.servers.eureka.listing import JSON, XML, Format
from quorate.servers.eureka.timings import DELTA_RETENTION
from quorate.servers.eureka.xml_codec import parse
from quorate.servers.registry.state.catalog import Catalog
from quorate.servers.registry.state.records import OUT_OF_SERVICE, Instance, Key

pytestmark = pytest.mark.slow

FORMATS = [Format(*choice) for choice in product((JSON, XML), (False, True), (False, True))]
Row = tuple[str, str, int, str]
"""An instance's application, ID, port and status."""


class Bench:
    """The applications of a catalog, with a backlog that the test runs step by step."""

    def __init__(self) -> None:
        self.scheduler, self.catalog = Scheduler(), Catalog(lambda table: 1)
        env = VirtualTime(self.scheduler, 1)
        self.work: list[Callable[[], None]] = []
        backlog = Backlog(env)
        backlog.run = self.work.append  # type: ignore[method-assign, assignment]
        self.applications = Applications(env, backlog)
        self.catalog.listeners.append(lambda key, before, after: self.applications.set_foreign(key, after))

    def run(self, steps: int = -1) -> None:
        while self.work and steps:
            self.work.pop(0)()
            steps -= 1

    def advance(self, duration: int) -> None:
        self.scheduler.at(self.scheduler.now + duration, lambda: None)
        self.scheduler.step()


def row(instance: Instance) -> Row:
    return instance.service.upper(), instance.unique_id, instance.port, instance.override or "UP"


def hash_code(rows: list[Row]) -> str:
    return "".join(f"{status}_{count}_" for status, count in sorted(Counter(one[3] for one in rows).items()))


def decoded(body: bytes, format: Format) -> tuple[str, list[Row], list[bool]]:
    """Return a list's hash code, its instances, and whether each is deleted."""

    def many(value: Any) -> list[Any]:
        return value if isinstance(value, list) else [value]

    if format.gzip:
        stream = zlib.decompressobj(16 + zlib.MAX_WBITS)
        body = stream.decompress(body)
        assert (stream.eof, stream.unused_data) == (True, b"")
    root = (json.loads if format.type == JSON else parse)(body)["applications"]
    apps = many(root.get("application", []))
    assert len({app["name"] for app in apps}) == len(apps)
    found = [(app["name"], one) for app in apps for one in many(app["instance"])]
    rows = [(name, one["instanceId"], int(one["port"]["$"]), one["status"]) for name, one in found]
    return root["apps__hashcode"], rows, [one["actionType"] == "DELETED" for _, one in found]


def test_each_list_shows_the_catalog_at_its_request_whatever_changes_meanwhile(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in (("_BLOCK_MIN", 2), ("_BLOCK_MAX", 4), ("_ENCODE_BATCH_SIZE", 1)):
        monkeypatch.setattr(listing, name, value)
    bench, random = Bench(), Random(1)
    applications, catalog = bench.applications, bench.catalog
    recent: dict[Key, tuple[int, Instance]] = {}
    expected, received = {}, {}

    def receive(name: tuple[str, int], format: Format, body: bytes) -> None:
        received[name] = decoded(body, format)

    for index in range(120):
        format = random.choice(FORMATS)
        whole = [row(catalog.all()[key]) for key in sorted(catalog.all(), key=lambda key: (key.service.upper(), key))]
        expected["whole", index] = hash_code(whole), whole, [False] * len(whole)
        applications.whole(format, partial(receive, ("whole", index), format))
        changed = [one for at, one in recent.values() if at + DELTA_RETENTION > bench.scheduler.now]
        changed.sort(key=lambda one: one.service.upper())
        deleted = [one.key not in catalog.all() for one in changed]
        expected["delta", index] = hash_code(whole), [*map(row, changed)], deleted
        applications.changes(format, partial(receive, ("delta", index), format))
        of_db = [one for one in whole if one[0] == "DB"]
        expected["vip", index] = hash_code(of_db), of_db, [False] * len(of_db)
        plain = format._replace(gzip=False)
        applications.with_address("vipAddress", "db", format, partial(receive, ("vip", index), plain))
        bench.run(random.choice((0, 5, 20, -1)))

        service, id_ = random.choice(("web", "Web", "db", "api", "zoo")), str(random.randrange(5))
        new = Instance(service, id_, "a", port=index + 1, override=random.choice(("", OUT_OF_SERVICE)))
        # The catalog grows and shrinks in turns.
        after = new if random.random() < (0.9, 0.1)[index // 40 % 2] else None
        if shown := after or catalog.instance(new.key):
            catalog.set(new.key, after, index)
            recent.pop(new.key, None)
            recent[new.key] = bench.scheduler.now, shown
        bench.advance(DELTA_RETENTION // 20)
    bench.run()
    assert received == expected
    for key in list(catalog.all()):
        catalog.set(key, None, 120)
    assert not applications._by_address


@pytest.mark.parametrize("services", [1, 500])
def test_one_change_encodes_and_compresses_only_its_blocks(services: int, monkeypatch: pytest.MonkeyPatch) -> None:
    bench, format, calls = Bench(), Format(JSON, gzip=True), Counter[str]()

    def counted(name: str, function: Callable[..., object]) -> Callable[..., object]:
        def call(*args: object) -> object:
            calls[name] += 1
            return function(*args)

        return call

    monkeypatch.setattr(ListedInstance, "text", counted("text", ListedInstance.text))
    monkeypatch.setattr(zlib, "compressobj", counted("gzip", zlib.compressobj))
    bodies: list[bytes] = []
    for number in range(1001):
        instance = Instance(f"s{number % services}", str(number))
        bench.catalog.set(instance.key, instance, number)
        if number >= 999:
            calls.clear()
            bench.applications.whole(format, bodies.append)
            bench.applications.changes(format, bodies.append)
            bench.run()
    assert [len(decoded(body, format)[1]) for body in bodies] == [1000, 1000, 1001, 1001]
    # For each list: the changed block, perhaps the next one, and the two ends of the body.
    assert calls["text"] <= 2 * 2 * listing._BLOCK_MAX
    assert calls["gzip"] <= 2 * 5


def test_many_old_changes_are_dropped_in_steps_before_the_delta() -> None:
    bench, bodies = Bench(), list[bytes]()
    for number in range(1200):
        instance = Instance("web", str(number))
        bench.catalog.set(instance.key, instance, number)
    bench.advance(DELTA_RETENTION)
    bench.applications.changes(Format(JSON), bodies.append)
    assert len(bench.applications._changes) == 700
    bench.run()
    assert [decoded(body, Format(JSON)) for body in bodies] == [("UP_1200_", [], [])]


def test_old_changes_are_dropped_without_a_delta_request() -> None:
    bench = Bench()
    applications, catalog = bench.applications, bench.catalog
    for number in range(10):
        instance = Instance("web", f"web-{number}")
        catalog.set(instance.key, instance, number)
        catalog.set(instance.key, None, number)
        bench.advance(DELTA_RETENTION // 2)
    assert [key.id for key in applications._changes] == ["web-8", "web-9"]


def test_lookup_by_id_agrees_with_a_search_of_all_instances() -> None:
    bench, random = Bench(), Random(1)
    applications, catalog = bench.applications, bench.catalog
    for index in range(300):
        service, id_, node = map(random.choice, (("web", "Web", "db"), ("c", "b:c", "a:b:c"), ("a", "a:b")))
        instance = Instance(service, id_, node, source=random.choice(("consul", "curator")))
        catalog.set(instance.key, random.choice((instance, None, None)), index)
        for app, eureka_id in product(("WEB", "DB"), ("c", "a:c", "b:c", "a:b:c")):
            anywhere = [one for one in catalog.all().values() if one.unique_id == eureka_id]
            in_app = [one for one in anywhere if one.service.upper() == app]
            for found, expected in (
                (applications.with_id(eureka_id), anywhere),
                (applications.find((app, eureka_id)), in_app),
            ):
                assert found.instance in expected if found else not expected
    for key in list(catalog.all()):
        catalog.set(key, None, 300)
    assert (applications._by_id, applications._by_app, applications._names) == ({}, {}, {})

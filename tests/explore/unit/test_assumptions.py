"""An experiment that breaks an assumption is planned only where the application depends on the mechanism."""

from collections.abc import Sequence
from pathlib import Path

import pytest

from quorate.explore.application.workload import AppTraits, Point, Step, Workload
from quorate.explore.common.footprints import named_footprint
from quorate.explore.plan import order
from quorate.explore.scenario import load
from quorate.explore.services.traits import SentRecord

APPS = {"web": AppTraits(), "stock": AppTraits(), "worker": AppTraits(is_web_app=False, works_in_background=True)}


def read(name: str) -> Step:
    return Step(Point("web", "redis", "GET", name), 1, named_footprint("redis", [name], []))


def write(name: str, operation: str = "SET", app: str = "web", service: str = "redis") -> Step:
    footprint = named_footprint(service, [], [name])
    return Step(Point(app, service, operation, name), 1, footprint, is_effect=True, in_request=app != "worker")


def send(topic: str, key: bytes | None, value: bytes) -> list[Step]:
    produce = write(topic, "Produce", service="kafka")._replace(messages=(SentRecord.of(topic, key, value),))
    return [produce, write("orders", app="worker")._replace(in_session=True)]


def planned(folder: Path, label: str, *actions: Sequence[Step], settings: str = "") -> list[tuple[str, str]]:
    """Return the step's resources and the competitor of each experiment in the action ``a``."""
    path = folder / "shop.toml"
    path.write_text(f"services = ['kafka']\n{settings}\napps.web = 'serve $PORT'\nactions = {{a = 'a', b = 'b'}}")
    workloads = [Workload((name,), steps) for name, steps in zip("ab", actions, strict=False)]
    experiments = order.experiments(workloads, APPS, races=True, scenario=load(path), has_live_clocks=True)
    own = [each for each in experiments if each.kind.label == label and each.schedule == ("a",)]
    return [(each.step.point.resources, each.competitor) for each in own]


def test_a_long_pause_comes_before_each_write_under_a_lock(tmp_path: Path) -> None:
    lock = write("lock")._replace(may_take_key=True)
    locked = [write("log"), lock, read("stock"), write("stock"), write("lock", "DEL"), write("mail")]
    assert planned(tmp_path, "long pause", locked, locked) == [("stock", "a"), ("stock", "b")]
    assert planned(tmp_path, "long pause", locked, [write("stock")]) == [("stock", "a")]
    assert planned(tmp_path, "long pause", [write("cache"), write("stock"), write("cache", "DEL")]) == []


def test_a_worker_is_paused_up_to_the_end_of_its_job(tmp_path: Path) -> None:
    job = [write("jobs", app="worker"), write("stock", app="worker"), write("jobs", "DEL", app="worker")]
    assert planned(tmp_path, "long pause", job) == [("stock", ""), ("jobs", "")]


def test_a_read_fails_only_if_a_write_follows(tmp_path: Path) -> None:
    assert planned(tmp_path, "failed read", [read("limit"), write("stock"), read("total")]) == [("limit", "")]


def test_only_a_call_to_another_app_is_late(tmp_path: Path) -> None:
    reserve, charge = (write(path, "POST", service="http") for path in ("/reserve", "/charge"))
    assert planned(tmp_path, "late request", [write("items", app="stock"), reserve, charge]) == [("/reserve", "")]


def test_a_replica_lags_behind_the_commits_that_it_is_asked_for(tmp_path: Path) -> None:
    reader = [read("bans")._replace(replica="copy"), read("log")]
    assert planned(tmp_path, "replica lag", [write("log"), write("bans")], reader) == [("bans", "b")]


@pytest.mark.parametrize(
    ("keys", "topic", "value", "settings", "is_planned"),
    [
        ((None, None), "events", b'{"id": 7}', "", True),
        ((b"x", b"y"), "events", b'{"id": 7}', "", True),
        ((b"7", b"7"), "others", b'{"id": 7}', "", True),
        ((b"7", b"7"), "events", b'{"id": 7}', "", False),
        ((None, None), "events", b'{"id": 8}', "", False),
        ((None, None), "events", b'{"id": 7}', "topics = ['events:1']", False),
    ],
)
def test_a_record_is_late_only_if_a_related_one_can_overtake_it(
    tmp_path: Path, keys: tuple[bytes | None, bytes | None], topic: str, value: bytes, settings: str, is_planned: bool
) -> None:
    actions = send("events", keys[0], b'{"id": 7}'), send(topic, keys[1], value)
    assert planned(tmp_path, "late record", *actions, settings=settings) == [("events", "b")] * is_planned


@pytest.mark.parametrize(("unordered", "expected"), [("['a', 'b']", [("state", "b")]), ("['a']", []), ("[]", [])])
def test_only_unordered_requests_are_late(tmp_path: Path, unordered: str, expected: list[tuple[str, str]]) -> None:
    actions = [write("state")], [write("state")]
    assert planned(tmp_path, "late delivery", *actions, settings=f"unordered = {unordered}") == expected

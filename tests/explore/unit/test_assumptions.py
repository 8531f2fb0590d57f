"""An experiment that breaks an assumption is planned only where the application depends on the mechanism."""

from collections.abc import Sequence
from pathlib import Path

import pytest

from quorate.explore.application.workload import AppTraits, Point, Step, Workload
from quorate.explore.common.footprints import named_footprint
from quorate.explore.plan import order
from quorate.explore.scenario import load
from quorate.explore.services import traits_of
from quorate.explore.services.traits import SentRecord
from quorate.faults.protocols.postgres import OPERATIONS, PostgresRequest
from quorate.faults.protocols.sql import analyze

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


def test_a_worker_that_holds_a_lock_also_meets_the_next_job(tmp_path: Path) -> None:
    take, lock = (write(name, app="worker")._replace(may_take_key=True) for name in ("jobs", "lock"))
    work = [write("stock", app="worker"), write("lock", "DEL", app="worker")]
    assert ("stock", "a") in planned(tmp_path, "long pause", [write("jobs"), take, lock, *work])
    unlocked = [write("jobs"), take, work[0], write("jobs", "DEL", app="worker")]
    assert planned(tmp_path, "long pause", unlocked) == [("stock", ""), ("jobs", "")]


def test_an_earlier_key_does_not_hide_a_lock(tmp_path: Path) -> None:
    key, lock = (write(name)._replace(may_take_key=True) for name in ("key", "lock"))
    locked = [lock, write("stock"), write("lock", "DEL")]
    assert ("stock", "b") in planned(tmp_path, "long pause", [key, *locked, write("key", "DEL")], locked)


@pytest.mark.parametrize(
    ("statement", "is_claim"),
    [
        ("UPDATE shelves SET busy_till = $1 WHERE busy_till IS NULL OR busy_till < now()", True),
        ('UPDATE shelves SET "taken_at" = now() WHERE "shelves"."taken_at" + interval \'9 s\' <= now()', True),
        ("UPDATE shelves s SET busy_till = $1 WHERE now() > s.busy_till", True),
        ("UPDATE stock SET amount = amount - 1 WHERE amount >= 1", False),
        ("UPDATE orders SET status = $1 WHERE status <> $1 AND due < now()", False),
    ],
)
def test_a_lease_in_a_row_may_have_any_name(statement: str, *, is_claim: bool) -> None:
    script = analyze(statement)
    request = PostgresRequest("", {}, statements=script.statements)
    request.describe([script], (), OPERATIONS)
    assert traits_of("postgres").may_take_key(request) is is_claim


def test_a_read_fails_in_an_action_that_writes_nothing(tmp_path: Path) -> None:
    assert planned(tmp_path, "failed read", [read("bans")]) == [("bans", "")]


def test_a_read_fails_also_when_its_statement_is_sent_again(tmp_path: Path) -> None:
    steps = [read("user"), read("user")._replace(occurrence=2), write("stock")]
    assert planned(tmp_path, "failed read", steps) == [("user", "")] * 2


def test_each_check_of_a_repeated_request_fails() -> None:
    steps = [read("account"), read("bonus"), write("bonus"), write("account")]
    experiments = order.experiments([Workload(("a",), steps)], APPS, races=False)
    assert [each.step for each in experiments if each.schedule == ("a", "a")] == steps[:2]


def test_a_read_after_the_last_write_does_not_fail(tmp_path: Path) -> None:
    assert planned(tmp_path, "failed read", [read("limit"), write("stock"), read("total")]) == [("limit", "")]


def test_the_read_of_a_service_fails_before_its_callers_write(tmp_path: Path) -> None:
    check = read("bans")._replace(point=Point("stock", "redis", "GET", "bans"), in_request=True)
    assert planned(tmp_path, "failed read", [check, write("orders")]) == [("bans", "")]


def test_each_replica_lags(tmp_path: Path) -> None:
    reader = [read("bans")._replace(replica=name) for name in ("east", "west")]
    assert planned(tmp_path, "replica lag", [write("bans")], reader) == [("bans", "b")] * 2


def test_the_record_of_a_second_app_is_late_too(tmp_path: Path) -> None:
    (first, work), (second, _) = send("orders", None, b"7 new"), send("stock", None, b"7 taken")
    steps = [first, second._replace(point=second.point._replace(app="stock")), work]
    assert planned(tmp_path, "late record", steps) == [("orders", ""), ("stock", "")]


def test_only_a_call_to_another_app_is_late(tmp_path: Path) -> None:
    reserve, charge = (write(path, "POST", service="http") for path in ("/reserve", "/charge"))
    late = planned(tmp_path, "late request", [write("items", app="stock"), reserve, write("orders"), charge])
    assert late == [("/reserve", "")] * 2  # The second waits for the worker.


def test_each_of_two_parallel_calls_is_late(tmp_path: Path) -> None:
    calls = [write(path, "POST", service="http") for path in ("/reserve", "/charge")]
    late = planned(tmp_path, "late request", [write("items", app="stock"), write("cards", app="stock"), *calls])
    assert {call for call, _ in late} == {"/reserve", "/charge"}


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


def test_each_record_of_one_request_is_late_once(tmp_path: Path) -> None:
    produce, work = send("events", None, b"7 new")
    records = tuple(SentRecord.of("events", None, value) for value in (b"7 new", b"7 paid", b"7 sent"))
    assert len(planned(tmp_path, "late record", [produce._replace(messages=records), work])) == 3


def test_binary_records_without_a_key_may_be_related(tmp_path: Path) -> None:
    actions = send("events", None, b"\x08\x07\x12\x04paid"), send("events", None, b"\x08\x07\x12\x04sent")
    assert planned(tmp_path, "late record", *actions) == [("events", "b")]


@pytest.mark.parametrize(("unordered", "expected"), [("['a', 'b']", [("state", "b")]), ("['a']", []), ("[]", [])])
def test_only_unordered_requests_are_late(tmp_path: Path, unordered: str, expected: list[tuple[str, str]]) -> None:
    actions = [write("state")], [write("state")]
    assert planned(tmp_path, "late delivery", *actions, settings=f"unordered = {unordered}") == expected

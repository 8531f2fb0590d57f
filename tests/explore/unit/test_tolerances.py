"""Each tolerance excuses one difference, and leaves a similar one wrong."""

from dataclasses import replace

import pytest
from tests.explore.support.observations import A, B, C, D, excuses, key, row, run, signature, trained

from quorate.explore.common.data import ActionResult, DataEntry, EntryKind, Observation
from quorate.explore.judge.comparison import Checker
from quorate.explore.judge.tolerances import Tolerance
from quorate.explore.services.messages import call, publication

NEW, PAID = row("orders", id=1, paid=0), row("orders", id=1, paid=1)
POST = call("POST", "/ship", None, b"")
PRICE, OLD_PRICE = key("price", ttl=60, value=2), key("price", ttl=60, value=1)
PAY = trained([NEW], [run("pay", PAID)])


def record(**fields: str) -> DataEntry:
    return DataEntry(EntryKind.RECORD, "bills", {name.replace("_", ".", 1): value for name, value in fields.items()})


def answer(status: int, name: str = "pay", *, has_written: bool = True, **body: str) -> ActionResult:
    fields = {"status": str(status)} | {f"body.{field}": value for field, value in body.items()}
    return ActionResult(name, status < 400, DataEntry(EntryKind.RESPONSE, "response", fields), has_written)


def cached(*runs: Observation, is_guessed: bool = False) -> Checker:
    checker = trained([NEW], runs)
    checker.noise.caches.add("price")
    checker.noise.guessed_caches.update(["price"] if is_guessed else [])
    return checker


def read(observation: Observation, price: int) -> Observation:
    return observation._replace(later_reads=[answer(200, "read", price=str(price))])


def pushed(members: str) -> list[DataEntry]:
    return [replace(key("prices", member=member), is_ordered=True) for member in members]


def login(token: str, user: str) -> DataEntry:
    return row("sessions", id=token * 32, expires="2040-01-01T00:00:00", user=user)


def seen(time: str) -> DataEntry:
    return row("users", id=1, seen=f"2030-01-01T00:00:{time}")


def edits(*shown: str) -> Observation:
    """Return a run in which ``edit`` and ``pin`` have responded with the given states of both fields."""
    actions = [answer(200, name, text=text, pin=pin) for name, text, pin in map(str.split, shown)]
    return Observation(actions, [PAID])


def held(began: int, until: int) -> Observation:
    """Return a run of one second that has reserved a seat. Both times are seconds after the first run."""
    return run("hold", row("seats", id=1, until=1_800_000_000 + until))._replace(period=(began, began + 1))


HOLD = trained([], [held(began, until=began + 900) for began in (0, 5)])
GONE = answer(404, has_written=False)
CONFIRMED, TOO_LATE = answer(200, "confirm"), GONE._replace(name="cancel", deletion=b"/holds/1")
SHOWN = ActionResult("show", True, is_safe=True)
EDITS = [edits("edit new no", "pin new yes"), edits("pin old yes", "edit new yes")]
BACKLOG = run("pay pay", PAID, POST)._replace(is_backlog=True)
CASES: dict[Tolerance, tuple[Checker, Observation, Observation]] = {
    Tolerance.REPEATED_MESSAGE: (
        trained([], [run("pay", record(headers_id=A)), run("pay", record(headers_id=B))]),
        run("pay", record(headers_id=A), record(headers_id=A)),
        run("pay", record(headers_id=A), record(headers_id=B)),
    ),
    Tolerance.REPEATED_DELETION: (
        replace(trained([NEW], [Observation([answer(204), GONE], [])], is_race=True), deletions=["pay"]),
        Observation([answer(204), answer(204)], []),
        Observation([answer(204), answer(204)], [NEW]),
    ),
    Tolerance.CACHE: (
        cached(Observation([SHOWN], [NEW, key("price", value=2)])),
        Observation([SHOWN], [NEW]),
        Observation([SHOWN], [NEW, key("price", value=1)]),
    ),
    Tolerance.LATER_DATE: (
        replace(trained([], [run("pay", row("bills", id=1, day="01-05"))]), true_dates={"01-06": "01-05"}),
        run("pay", row("bills", id=1, day="01-06")),
        run("pay", row("bills", id=1, day="01-07")),
    ),
    Tolerance.UNUSUAL_RESPONSE: (
        trained([NEW], [Observation([answer(200, code="0")], [PAID])]),
        Observation([answer(200, code="500", has_written=False)], [NEW]),
        Observation([answer(200, code="0", has_written=False)], [NEW]),
    ),
    Tolerance.FAILED_COMMAND: (replace(PAY, is_race=True), run("pay! pay", PAID), run("pay! pay", NEW)),
    Tolerance.MIXED_RESPONSE: (
        trained([NEW], EDITS, is_race=True),
        edits("edit new yes", "pin new yes"),
        edits("edit other yes", "pin new yes"),
    ),
    Tolerance.LATE_DELETION: (
        replace(trained([NEW], [Observation([CONFIRMED, TOO_LATE], [PAID])], is_race=True), deletions=["cancel"]),
        Observation([CONFIRMED, answer(204, "cancel")], [PAID]),
        Observation([CONFIRMED, answer(204, "cancel")], []),
    ),
    Tolerance.REPEATED_CALL: (trained([], [run("pay", POST, POST)]), run("pay", POST, POST, POST), run("pay", POST)),
    Tolerance.CORRELATION_ID: (
        trained([], [run("pay", record(key="1", headers_correlation_id=value)) for value in (A, B)]),
        run("pay", record(key="1", headers_correlation_id=A), record(key="1", headers_correlation_id=B)),
        run("pay", record(key="1", headers_correlation_id=A), record(key="2", headers_correlation_id=B)),
    ),
    Tolerance.UNREAD_CACHE: (cached(run("pay", PAID)), run("pay", PAID, PRICE), run("pay", PAID, key("cart", value=1))),
    Tolerance.POSSIBLE_CACHE: (
        cached(run("pay", PAID, PRICE), is_guessed=True),
        run("pay", PAID),
        run("pay", PAID, PRICE, PRICE),
    ),
    Tolerance.STALE_CACHE: (
        cached(read(run("pay", PAID, OLD_PRICE), 2)),
        read(run("pay", PAID, OLD_PRICE), 1),
        read(run("pay", PAID, replace(OLD_PRICE, ttl=86400)), 1),
    ),
    Tolerance.EXPIRING_KEY: (PAY, run("pay", PAID, key("lock", ttl=60)), run("pay", PAID, key("lock"))),
    Tolerance.SESSION: (
        replace(trained([], [run("login", login(token, "ann")) for token in "ab"]), unix_time=1.8e9),
        run("login!", login("c", "")),
        run("login", login("c", "")),
    ),
    Tolerance.BOOKKEEPING: (
        trained([NEW], [run("pay", PAID, row("log", id=1))], bookkeeping=["log"]),
        run("pay", PAID),
        run("pay", NEW),
    ),
    Tolerance.NEARBY_TIME: (HOLD, held(100, until=100 + 1800), held(100, until=100 + 3600)),
    Tolerance.ACCESS_TIME: (
        trained([NEW, seen("00")], [run("pay", PAID, seen(time)) for time in ("01", "02")]),
        run("pay!", NEW, seen("03")),
        run("pay", PAID, seen("00")),
    ),
    Tolerance.ATTEMPTS: (
        replace(trained([], [run("pay", row("jobs", id=1, attempts=1, state="done"))]), has_workers=True),
        run("pay", row("jobs", id=1, attempts=2, state="done")),
        run("pay", row("jobs", id=1, attempts=2, state="dead")),
    ),
    Tolerance.PUSH_ORDER: (
        trained(pushed("1"), [run("pay", *pushed("123"))]),
        run("pay", *pushed("132")),
        run("pay", *pushed("13")),
    ),
    Tolerance.SIGNAL: (
        trained([NEW], [run("pay", PAID, publication("paid", "1"), publication("jobs", "", is_signal=True))]),
        run("pay", PAID, publication("paid", "1")),
        run("pay", PAID, publication("jobs", "", is_signal=True)),
    ),
    Tolerance.MERGED_JOBS: (
        Checker(PAY.noise, [NEW], [run("pay pay", PAID, POST, POST), BACKLOG], is_race=True),
        run("pay pay", PAID, POST),
        run("pay pay", PAID),
    ),
    Tolerance.QUEUE: (
        replace(PAY, queues=["jobs", "orders"]),
        run("pay", PAID, row("jobs", id=1)),
        run("pay", NEW, row("jobs", id=1)),
    ),
    Tolerance.LIBRARY: (
        replace(PAY, library_data=["log"]),
        run("pay", PAID, row("log", id=1)),
        run("pay", NEW, row("log", id=1)),
    ),
}


@pytest.mark.parametrize("tolerance", Tolerance, ids=lambda tolerance: tolerance.name)
def test_both_sides_of_a_tolerance(tolerance: Tolerance) -> None:
    checker, excused, wrong = CASES[tolerance]
    assert excuses(checker, excused) == [tolerance]
    assert excuses(checker, wrong) is None


def test_a_time_that_keeps_its_distance_from_the_run_needs_no_guess() -> None:
    assert excuses(HOLD, held(7200, until=7200 + 900)) == []
    assert excuses(HOLD, held(100, until=100 + 890)) == [Tolerance.NEARBY_TIME]


def test_a_time_of_the_seed_may_stay_only_if_it_has_stayed_in_a_fault_free_run() -> None:
    seed, stale = held(0, until=-600).data, held(100, until=-600)
    assert excuses(trained(seed, [held(0, until=-600), held(5, until=905)]), stale) == []
    assert excuses(trained(seed, [held(0, until=-600), held(5, until=905)]), held(100, until=1000)) == []
    assert excuses(trained(seed, [held(0, until=900), held(0, until=900), held(5, until=905)]), stale) is None


def test_only_the_cache_of_a_safe_request_may_be_filled_twice() -> None:
    checker, twice = cached(run("pay", PAID, PRICE)), run("pay", PAID, PRICE, PRICE)
    assert excuses(checker, twice) == [Tolerance.CACHE]
    checker.noise.guessed_caches.add("price")
    assert excuses(checker, twice) is None


@pytest.mark.parametrize(("is_guessed", "tolerance"), [(False, Tolerance.CACHE), (True, Tolerance.POSSIBLE_CACHE)])
def test_a_guessed_cache_stays_a_guess_after_mere_reads_and_in_another_case(
    is_guessed: bool, tolerance: Tolerance
) -> None:
    reads = [answer(200)._replace(is_safe=True)]
    checker = trained([NEW], [Observation(reads, [NEW, PRICE])])
    checker.noise.adopt(cached(run("pay", PAID), is_guessed=is_guessed).noise)
    assert excuses(checker, Observation(reads, [NEW])) == [tolerance]


def test_fault_free_runs_may_differ_in_their_number_of_signals() -> None:
    sent = [publication("paid", "1"), publication("jobs", "", is_signal=True)]
    assert PAY.noise.uneven(sent, sent * 2) == {"paid": (1, 2)}


def test_only_the_named_column_is_bookkeeping() -> None:
    checker = trained([], [run("pay", row("users", id=1, visits=1, credit=1))], bookkeeping=["users.visits"])
    assert excuses(checker, run("pay", row("users", id=1, visits=2, credit=1))) == [Tolerance.BOOKKEEPING]
    assert excuses(checker, run("pay", row("users", id=1, visits=2, credit=2))) is None


def test_a_rejection_that_a_serial_run_has_too_needs_no_guess() -> None:
    both = Observation([answer(200, code="0"), answer(200, code="409", has_written=False)], [PAID])
    assert excuses(trained([NEW], [Observation(both.actions[:1], [PAID]), both], is_race=True), both) == []


def test_a_dropped_edit_whose_response_shows_the_row_is_no_rejection() -> None:
    pinned = Observation([answer(200, "pin", text="old", pin="yes")], [NEW])
    checker = trained([], [pinned, *EDITS], is_race=True)
    dropped = answer(200, "edit", has_written=False, text="old", pin="yes")
    assert signature(checker, Observation([dropped, *pinned.actions], [NEW])) == "changed orders.paid"


def test_a_retry_hides_no_server_error_in_a_race() -> None:
    checker = trained([NEW], [Observation([answer(200)], [PAID])])
    retried = answer(200)._replace(is_response_ordered=False, retried_error=answer(500).response)
    assert signature(checker, Observation([retried], [PAID])) is None
    assert signature(replace(checker, is_race=True), Observation([retried], [PAID])) == "changed response.status"


def test_other_damage_does_not_hide_a_wrong_time() -> None:
    wrong = held(100, until=100 + 3600)
    assert signature(HOLD, wrong._replace(data=[*wrong.data, row("log", id=1)])) == "changed seats.until, extra log"


def test_a_lost_field_with_an_empty_value_is_no_later_date() -> None:
    checker = replace(trained([], [run("block", key("blocked", ann="", bob=""))]), true_dates={"01-06": "01-05"})
    assert signature(checker, run("block", key("blocked", ann=""))) == "changed blocked.bob"


def test_a_date_that_was_wrong_before_the_clock_advanced_is_no_later_date() -> None:
    wrong = run("pay", row("bills", id=1, day="01-06"))
    checker = replace(trained([], [run("pay", row("bills", id=1, day="01-05"))]), true_dates={"01-06": "01-05"})
    assert signature(replace(checker, before_recovery=wrong.data), wrong) == "changed bills.day"


def test_an_excused_row_is_no_wrong_reference() -> None:
    def job(id_: str, events: int) -> Observation:
        return run("pay", row("jobs", id=id_), *[row("events", id=1, job=id_)] * events)

    checker = replace(trained([], [job(A, 1), job(B, 1)]), queues=["events"])
    assert excuses(checker, job(C, 2)) == [Tolerance.QUEUE]


def test_other_damage_does_not_hide_a_wrong_reference() -> None:
    def orders(one: str, other: str, *owners: str) -> list[DataEntry]:
        return [row("orders", id=one), row("orders", id=other), *(row("lines", order=owner) for owner in owners)]

    checker = trained([], [run("pay", *orders(*ids, *ids)) for ids in ((A, B), (C, D))])
    assert signature(checker, run("pay", *orders(A, C, A, C), row("log", id=1))) == "extra log"
    assert signature(checker, run("pay", *orders(A, C, A, A), row("log", id=1))) == "changed lines.order, extra log"

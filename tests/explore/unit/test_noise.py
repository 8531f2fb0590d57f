"""A value is masked only if fault-free runs disagree about it, and then as narrowly as possible."""

import time
from dataclasses import replace

import pytest
from tests.explore.support.observations import A, B, C, D, key, row, run, signature, trained

from quorate.explore.common.data import DataEntry, EntryKind, Observation
from quorate.explore.judge.noise import Noise, stored_times
from quorate.explore.services.messages import call

NEW, PAID = row("orders", id=1, paid=0), row("orders", id=1, paid=1)


@pytest.mark.parametrize(
    ("first", "second", "right", "wrong"),
    [
        pytest.param("1700000000", "1700000000", "1700000000", "1700000100", id="amount"),
        pytest.param(*["2027-01-01T10:00"] * 3, "2027-01-02T10:00", id="constant time"),
        pytest.param("order-900000001", "order-900000002", "order-900000777", "bill-900000777", id="sequence"),
        pytest.param(B, C, D, A, id="id of the seed"),
        pytest.param("2027-01-01T10:00:00Z", "2027-01-01T10:00:01Z", "2027-01-01 10:02:00.25Z", "null", id="time"),
        pytest.param("1798790000.5", "1798790001.5", "1798790200123", "1798797200.5", id="Unix time"),
        pytest.param("1798790000.5", "1798790001.5", "1.7987902001867951e+9", "1.7987972005e+9", id="Redis score"),
        pytest.param("1.7987900005E12", "1.7987900015E12", "1.7987902E12", "1.7987972005E12", id="Java double"),
        pytest.param(f"{B} 1700000000", f"{C} 1700000000", f"{D} 1700000000", f"{D} 1700000100", id="id and amount"),
        pytest.param("paid 5 xQz", "paid 5 pLm", "paid 5 abc", "paid 10 abc", id="random suffix"),
        pytest.param("host:71:0a1b", "host:802:ffee", "host:9:1234", "null", id="process"),
        pytest.param("one", "two words", "even more words", "null", id="free text"),
    ],
)
def test_a_field_gets_the_narrowest_mask(first: str, second: str, right: str, wrong: str) -> None:
    checker = trained([row("users", id=A)], [run("add", row("t", value=value)) for value in (first, second)])
    assert signature(checker, run("add", row("t", value=right))) is None
    assert signature(checker, run("add", row("t", value=wrong))) == "changed t.value"


def test_a_generated_time_may_follow_an_advanced_clock() -> None:
    checker = trained([], [run("add", row("t", at=f"2027-01-01T10:00:0{second}Z")) for second in (1, 2)])
    later = run("add", row("t", at="2027-01-01T15:00:00Z"))
    assert signature(checker, later) == "changed t.at"
    assert signature(replace(checker, clock_shift=5 * 3600), later) is None


def test_a_reference_to_the_wrong_new_row_is_not_masked() -> None:
    def ordered(first: str, second: str, *lines: str) -> Observation:
        return run("add", row("orders", id=first), row("orders", id=second), *(row("lines", of=id) for id in lines))

    checker = trained([], [ordered(A, B, A, B), ordered(C, D, C, D)])
    assert signature(checker, ordered(A, D, D, A)) is None
    assert signature(checker, ordered(A, D, D, D)) == "changed lines.of"


def test_a_generated_id_may_sort_before_or_after_a_constant_one() -> None:
    def listed(new: str) -> list[DataEntry]:
        return [DataEntry(EntryKind.RESPONSE, "GET /items", {"body.0.id": B, "body.1.id": new})]

    noise = Noise()
    noise.learn_seed([row("items", id=B)])
    noise.learn("list", listed(C))
    noise.learn("list", listed(D))
    assert noise.apply(listed(A)) == noise.apply(listed(C))


def test_random_fields_and_names_are_learned() -> None:
    checker = trained([], [run("add", key(f"cart:{token}", token=token, items=1)) for token in ("xQz", "pLm")])
    assert signature(checker, run("add", key("cart:abc", token="abc", items=2))) == "changed cart:<id>.items"
    assert any("cart:<id>.token" in locations for locations in checker.noise.not_compared.values())


def test_the_references_to_a_masked_id_of_the_seed_are_still_checked() -> None:
    noise = trained([row("users", id=A)], [run("pick", row("picks", id=1, user=user)) for user in (A, B)]).noise
    assert [value.text for value in noise.hidden_values(row("picks", id=1, user=A))] == [A]


def test_a_stored_time_without_a_zone_may_be_local_or_in_utc(monkeypatch: pytest.MonkeyPatch) -> None:
    try:
        with monkeypatch.context() as patch:
            patch.setenv("TZ", "CST-8")
            time.tzset()
            assert stored_times([row("jobs", id=1, due="2030-01-01 08:00")]) == {1893456000, 1893456000 + 8 * 3600}
    finally:
        time.tzset()


def test_a_varying_number_of_rows_is_not_noise() -> None:
    noise = trained([], [run("add", row("log", text="a")), run("add")]).noise
    assert noise.uneven([row("log", text="a")], []) == {"log": (1, 0)}
    assert not any(noise.not_compared.values())


def test_a_random_number_hides_no_other_difference() -> None:
    checker = trained([], [run("add", row("dice", value=value), row("sum", value=1)) for value in (1, 2)])
    assert signature(checker, run("add", row("dice", value=3), row("sum", value=2))) == "changed sum.value"


def test_what_a_mere_restart_leaves_is_no_difference() -> None:
    first, second, third = (row("workers", id=id, state="idle") for id in (A, B, C))
    checker = trained([first, NEW], [run("pay", first, PAID)], restart=([first, NEW], [first, second, NEW]))
    assert signature(checker, run("pay", second, third, PAID)) is None
    assert signature(checker, run("pay", third, NEW)) == "stale orders.paid"
    assert checker.noise.process_resources == {"workers"}


def test_the_announcement_of_a_start_may_have_another_pid() -> None:
    first, second, other = (call("POST", "/events", None, body) for body in (b"up=71", b"up=802", b"paid=71"))
    checker = trained([], [run("pay", PAID)], restart=([], [first]))
    assert signature(checker, run("pay", PAID, second)) is None
    assert signature(checker, run("pay", PAID, other)) == "extra POST /events"


def test_what_an_action_writes_is_compared_even_if_a_restart_writes_the_like() -> None:
    earlier, charge = (call("POST", "/charges", None, body) for body in (b"order=1", b"order=2"))
    checker = trained([], [run("pay", charge)], restart=([], [earlier]))
    assert signature(checker, run("pay")) == "missing POST /charges"
    assert signature(checker, run("pay", earlier, charge)) == "extra POST /charges"


def test_it_does_not_matter_which_process_did_the_work() -> None:
    checker = trained([], [run("add", row("jobs", worker=worker, state="done")) for worker in (1, 1, 2)])
    assert signature(checker, run("add", row("jobs", worker=3, state="done"))) is None
    assert signature(checker, run("add", row("jobs", worker=3, state="taken"))) == "changed jobs.state"


def test_a_table_with_other_data_is_no_registry() -> None:
    one, two, three, four = (row("entries", id=number) for number in range(4))
    written_by_action = trained([one], [run("add", one, three)], restart=([one], [one, two]))
    assert signature(written_by_action, run("add", one)) == "missing entries"
    seeded = trained([one, four], [run("add", one, four)], restart=([one, four], [one, two, four]))
    assert signature(seeded, run("add", one)) == "missing entries"

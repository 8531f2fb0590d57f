"""The verdict on the data and the responses of a run."""

from dataclasses import replace

import pytest
from tests.explore.support.observations import A, B, C, D, key, row, run, signature, trained

from quorate.explore.data import ActionResult, DataEntry, EntryKind, Observation
from quorate.explore.stores.messages import call, mail

NEW, PAID, MAIL = row("orders", id=1, paid=0), row("orders", id=1, paid=1), call("POST", "/mail", A, b"to=ann")


@pytest.mark.parametrize(
    ("observation", "expected"),
    [
        (run("pay", PAID, MAIL), None),
        (run("pay!", PAID, MAIL), None),
        (run("pay!", NEW), None),
        (run("pay! pay", PAID, MAIL), None),
        (run("pay", PAID, MAIL, MAIL), None),
        (run("pay", PAID, MAIL, call("POST", "/mail", B, b"to=ann")), "doubled POST /mail"),
        (run("pay", NEW), "missing POST /mail, stale orders.paid"),
        (run("pay!", PAID), "missing POST /mail"),
        (run("pay", row("orders", id=1, paid=2), MAIL), "changed orders.paid"),
        (run("pay!", NEW, row("refunds", id=1)), "extra refunds"),
        (run("pay pay", PAID, MAIL), "success of pay and pay"),
    ],
)
def test_the_data_must_be_that_of_a_serial_run(observation: Observation, expected: str | None) -> None:
    checker = trained(
        [NEW],
        [run("pay", PAID, MAIL), run("pay", PAID, call("POST", "/mail", C, b"to=ann")), run("pay pay!", PAID, MAIL)],
    )
    assert signature(checker, observation) == expected


def test_ignore_takes_resources_columns_and_payloads() -> None:
    checker = trained([NEW], [run("pay", PAID, MAIL)], ignore=["log_*", "orders.paid", "POST /mail.body"])
    assert signature(checker, run("pay", NEW, row("log_1"), call("POST", "/mail", A, b"to=bob"))) is None


@pytest.mark.parametrize(
    ("field", "expected"),
    [("headers.correlation_id", None), ("headers.id", "doubled bills"), ("value.correlation_id", "doubled bills")],
)
def test_a_copy_may_differ_only_in_its_correlation_header(field: str, expected: str | None) -> None:
    one, other = (DataEntry(EntryKind.RECORD, "bills", {"key": "o1", field: id}) for id in (A, B))
    checker = trained([], [run("one", one), run("one", other), run("both", one, other)])
    assert signature(checker, run("one", one, other)) == expected
    assert signature(checker, run("both", one)) == "missing bills"


def answered(status: int, *, has_written: bool = True, **body: str) -> ActionResult:
    fields = {"status": str(status)} | {f"body.{name}": value for name, value in body.items()}
    return ActionResult("add", status < 400, DataEntry(EntryKind.RESPONSE, "response", fields), has_written)


def counted(total: int, *actions: ActionResult) -> Observation:
    return Observation(actions, [row("counter", total=total)])


FIRST, SECOND = answered(200, code="ok", number="1"), answered(200, code="ok", number="2")


@pytest.mark.parametrize(
    ("observation", "in_race", "after_failure"),
    [
        pytest.param(counted(2, SECOND, FIRST), None, None, id="either order"),
        pytest.param(counted(1, FIRST, answered(500)), "extra response", None, id="server error"),
        pytest.param(counted(1, FIRST, answered(409)), None, None, id="conflict"),
        pytest.param(counted(2, FIRST, answered(409)), "changed response.status", None, id="conflict with a write"),
        pytest.param(counted(1, FIRST, answered(200, code="busy")), None, None, id="error with status 200"),
        pytest.param(counted(2, FIRST, FIRST), "changed response.body.number", None, id="wrong response"),
        pytest.param(counted(2, FIRST, FIRST._replace(is_response_ordered=False)), None, None, id="retried"),
        pytest.param(counted(1, FIRST, FIRST), "changed counter.total", "changed counter.total", id="lost update"),
    ],
)
def test_a_race_is_also_judged_by_its_responses(
    observation: Observation, in_race: str | None, after_failure: str | None
) -> None:
    checker = trained(counted(0).data, [counted(1, FIRST), counted(2, FIRST, SECOND)])
    assert signature(checker, observation) == after_failure
    assert signature(replace(checker, is_race=True), observation) == in_race


@pytest.mark.parametrize(("status", "expected"), [(404, "changed response.status"), (429, None)])
def test_a_reader_may_be_told_to_retry_but_must_not_miss_its_data(status: int, expected: str | None) -> None:
    checker = trained(counted(0).data, [counted(0, answered(200, has_written=False))], is_race=True)
    assert signature(checker, counted(0, answered(status))) == expected


def test_two_callers_must_not_get_the_same_generated_id() -> None:
    a, b, c, d = (answered(200, id=value) for value in (A, B, C, D))
    checker = trained([], [counted(2, a, b), counted(2, c, d)], is_race=True)
    assert signature(checker, counted(2, a, d)) is None
    assert signature(checker, counted(2, a, a)) == "changed response.body.id"


@pytest.mark.parametrize(
    ("message", "in_race"),
    [
        (call("POST", "/charges", None, b"sum=5"), "doubled POST /charges"),
        (mail(["ann@example.com"], b"Subject: Paid\n\nThanks"), "doubled mail"),
        (call("POST", "/charges", "order-1", b"sum=5"), None),
        (call("POST", "/charges", None, b"sum=5&idempotency_key=1"), None),
        (call("PUT", "/charges/1", None, b"sum=5"), None),
    ],
)
def test_a_race_may_repeat_only_an_idempotent_call(message: DataEntry, in_race: str | None) -> None:
    checker, twice = trained([], [run("pay", message)]), run("pay", message, message)
    assert signature(checker, twice) is None
    assert [tolerated.location for tolerated in checker.compare(twice).tolerated] == [message.resource]
    assert signature(replace(checker, is_race=True), twice) == in_race


CART = key("cart", ttl=60, value=1)


def test_a_cache_in_front_of_a_database_may_drop_a_key() -> None:
    assert signature(trained([NEW], [run("pay", PAID, CART)], is_race=True), run("pay", PAID)) is None


def test_a_cache_may_drop_a_key_after_the_last_row_is_deleted() -> None:
    assert signature(trained([NEW], [run("delete", CART)], is_race=True), run("delete")) is None


@pytest.mark.parametrize(
    ("observation", "is_race", "expected"),
    [
        (run("add"), True, "missing cart"),
        (run("add", key("cart", ttl=59, value=1)), True, None),
        (run("add", key("cart", ttl=60, value=2)), True, "changed cart.value"),
        (run("add", key("cart", ttl=60, value=2)), False, "changed cart.value"),
        (run("add", CART, key("lock", ttl=60)), True, "extra lock"),
        (run("add", CART, key("lock", ttl=60)), False, None),
        (run("add", CART, key("lock", ttl=86400)), False, "extra lock"),
    ],
)
def test_a_key_with_a_ttl_is_compared(observation: Observation, is_race: bool, expected: str | None) -> None:
    assert signature(trained([], [run("add", CART)], is_race=is_race), observation) == expected

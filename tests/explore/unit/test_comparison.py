"""The verdict on the data and the responses of a run."""

from dataclasses import replace

import pytest
from tests.explore.support.observations import A, B, C, D, excuses, key, row, run, signature, trained

from quorate.explore.common.data import ActionResult, DataEntry, EntryKind, Observation
from quorate.explore.judge.tolerances import Tolerance
from quorate.explore.services.messages import call, mail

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


def test_the_order_of_a_list_counts_if_the_application_rearranges_it() -> None:
    def songs(order: str) -> list[DataEntry]:
        return [replace(key("songs", member=song), is_ordered=True) for song in order]

    checker = trained(songs("bac"), [run("move", *songs("abc"))])
    assert signature(checker, run("move", *songs("abc"))) is None
    assert signature(checker, run("move", *songs("acb"))) == "changed songs.member"
    # Taking a member from one end, and adding one at the other, rearranges nothing.
    assert signature(trained(songs("xab"), [run("move", *songs("abc"))]), run("move", *songs("acb"))) is None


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


@pytest.mark.parametrize(
    ("edit", "pin", "has_written", "is_wrong"),
    [
        pytest.param("new yes", "new yes", True, False, id="both show both changes"),
        pytest.param("new no", "old yes", True, False, id="each shows its own change"),
        pytest.param("other yes", "new yes", True, True, id="a value of no serial order"),
        pytest.param("new no", "old no", True, True, id="a response without its own change"),
        pytest.param("new yes", "new yes", False, True, id="readers"),
    ],
)
def test_a_write_may_or_may_not_show_a_concurrent_one(edit: str, pin: str, has_written: bool, is_wrong: bool) -> None:
    def notes(**shown: str) -> Observation:
        actions = [
            answered(200, has_written=has_written, text=note.split()[0], pinned=note.split()[1])._replace(name=name)
            for name, note in shown.items()
        ]
        return Observation(actions, [row("notes", id=1, is_edited="edit" in shown, is_pinned="pin" in shown)])

    alone = [notes(edit="new no"), notes(pin="old yes")]
    both = [notes(edit="new no", pin="new yes"), notes(pin="old yes", edit="new yes")]
    checker = trained(notes().data, [*alone, *both], is_race=True)
    assert bool(signature(checker, notes(edit=edit, pin=pin))) == is_wrong


def test_a_value_that_one_order_omits_is_not_personal() -> None:
    def result(*shown: tuple[str, str]) -> Observation:
        actions = [
            answered(200, has_written=True, **({"of.text": text} if text else {"of": "[]"}))._replace(name=name)
            for name, text in shown
        ]
        return Observation(actions, [row("notes", id=1, changes=len(shown))])

    runs = [result(("edit", ""), ("reply", "new")), result(("reply", "old"), ("edit", "new"))]
    checker = trained(result().data, runs, is_race=True)
    assert signature(checker, result(("edit", "new"), ("reply", "new"))) is None


def test_a_rejection_with_status_200_is_a_failure_although_it_writes_a_log() -> None:
    added, rejected = answered(200, code="200", msg="ok"), answered(200, code="500", msg="the name exists")
    checker = trained([], [counted(1, added), counted(1, added, rejected)], is_race=True)
    assert signature(checker, counted(1, added, answered(200, code="500", msg="the key exists"))) is None
    assert "success of add and add" in str(signature(checker, counted(1, added, added)))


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
    assert excuses(checker, twice) == [Tolerance.REPEATED_CALL if in_race else Tolerance.REPEATED_MESSAGE]
    assert signature(replace(checker, is_race=True), twice) == in_race


CART = key("cart", ttl=60, value=1)


def test_only_a_learned_cache_may_drop_a_key() -> None:
    checker = trained([NEW], [run("pay", PAID, CART)], is_race=True)
    assert signature(checker, run("pay", PAID)) == "missing cart"
    checker.noise.caches.add("cart")
    assert excuses(checker, run("pay", PAID)) == [Tolerance.POSSIBLE_CACHE]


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


def test_a_wrong_value_in_the_response_to_a_write_is_no_failure() -> None:
    checker = trained(counted(0).data, [counted(1, answered(200, total="1"))], is_race=True)
    assert not checker.has_failed(answered(200, total="-1"))
    assert checker.has_failed(answered(200, total="-1", has_written=False))
    assert checker.has_failed(answered(200, error="sold out"))


def test_an_empty_response_after_a_failed_write_is_a_finding() -> None:
    checker = trained(counted(0).data, [counted(1, FIRST)])
    assert signature(checker, counted(0, answered(200, has_written=False))) == "stale counter.total"


@pytest.mark.parametrize(
    ("deletions", "expected"), [(["add"], None), ([], "changed response.status, success of add and add")]
)
def test_only_the_deletion_of_a_named_row_may_succeed_twice(deletions: list[str], expected: str | None) -> None:
    done, gone = answered(204), answered(404, has_written=False)
    checker = trained([NEW], [Observation([done], []), Observation([done, gone], [])], is_race=True)
    assert signature(replace(checker, deletions=deletions), Observation([done, done], [])) == expected


def session(token: str, expires: str = "2040-01-01T00:00:00") -> DataEntry:
    return row("sessions", id=token, expires=expires)


TOKENS = [digit * 32 for digit in "abc"]


@pytest.mark.parametrize(
    ("tokens", "expires", "expected"),
    [
        (TOKENS, "2040-01-01T00:00:00", None),
        (TOKENS, "2020-01-01T00:00:00", "changed sessions.user"),
        ([A, B, C], "2040-01-01T00:00:00", "changed sessions.user"),
    ],
    ids=["a session", "no expiry", "an ordinary id"],
)
def test_a_failed_login_may_leave_an_empty_session(tokens: list[str], expires: str, expected: str | None) -> None:
    first, second, empty = (session(token, expires) for token in tokens)
    logins = [run("login", replace(each, fields={**each.fields, "user": "ann"})) for each in (first, second)]
    checker = replace(trained([], logins), unix_time=1.8e9)
    assert signature(checker, run("login!", empty)) == expected
    assert signature(checker, run("login")) == "missing sessions"


def test_a_row_that_was_paid_for_is_no_session() -> None:
    runs = [run("subscribe", PAID, session(token)) for token in TOKENS]
    assert signature(replace(trained([NEW], runs), unix_time=1.8e9), run("subscribe!", PAID)) == "missing sessions"


def after_read(observation: Observation, price: int) -> Observation:
    response = DataEntry(EntryKind.RESPONSE, "response", {"status": "200", "body": str(price)})
    return observation._replace(later_reads=[ActionResult("read", True, response)])


@pytest.mark.parametrize(
    ("cached", "read", "expected"),
    [(20, 20, None), (10, 20, None), (10, 10, "changed later response.body"), (20, 10, "changed later response.body")],
)
def test_a_cache_is_judged_by_the_next_read(cached: int, read: int, expected: str | None) -> None:
    old, new = (key("price:1", ttl=60, value=value) for value in (10, 20))
    runs = [after_read(run("read", NEW, old), 10), after_read(run("read pay", PAID), 20)]
    checker = trained([NEW], [*runs, after_read(run("pay read", PAID, new), 20)], is_race=True)
    checker.noise.caches.add("price:*")
    observation = after_read(run("read pay", PAID, key("price:1", ttl=60, value=cached)), read)
    assert signature(checker, observation) == expected


@pytest.mark.parametrize("has_reader", [True, False])
def test_a_cache_must_fit_the_same_order_as_the_data(has_reader: bool) -> None:
    def result(actions: str, stored: int, cached: int | None) -> Observation:
        cache = [key("price:1", ttl=60, value=cached)] if cached else []
        observation = run(actions, row("items", id=1, price=stored), *cache)
        return after_read(observation, cached or stored) if has_reader else observation

    checker = trained([], [result("raise sale", 5, None), result("sale raise", 20, 20)], is_race=True)
    checker.noise.caches.add("price:*")
    assert signature(checker, result("raise sale", 5, 20))
    assert signature(checker, result("raise sale", 20, None)) is None


@pytest.mark.parametrize("entry", [key("price:2", ttl=60, value=5), key("lock", ttl=86400, value=1)])
def test_a_later_read_excuses_only_its_own_keys(entry: DataEntry) -> None:
    other, cached = key("price:2", ttl=60, value=6), key("price:1", ttl=60, value=10)
    runs = [after_read(run("read", NEW, other, cached), 10), after_read(run("read pay", PAID, other), 20)]
    checker = trained([NEW, other], runs, is_race=True)
    checker.noise.caches.add("price:*")
    data = {each.resource: each for each in (PAID, other, entry)}
    assert signature(checker, after_read(run("read pay", *data.values()), 20))


def test_a_server_error_that_a_serial_run_has_too_is_not_compared() -> None:
    checker = trained([], [counted(1, FIRST), counted(1, FIRST, answered(500, trace="a"))], is_race=True)
    assert signature(checker, counted(1, FIRST, answered(500, trace="b"))) is None

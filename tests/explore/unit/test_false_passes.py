"""Each condition of a tolerance or a mask has a bug that would be excused without it. ``make mutants`` finds more."""

from dataclasses import replace

import pytest
from tests.explore.support.observations import A, B, C, D, excuses, key, row, run, signature, trained

from quorate.explore.common.data import ActionResult, DataEntry, EntryKind, Observation
from quorate.explore.judge.comparison import Checker
from quorate.explore.judge.noise import Noise
from quorate.explore.judge.tolerances import Tolerance

NEW, PAID = row("orders", id=1, paid=0), row("orders", id=1, paid=1)
LATER = "2040-01-01T00:00:00"


def answer(status: int, name: str = "pay", *, has_written: bool = True, **body: str) -> ActionResult:
    fields = {"status": str(status)} | {f"body.{field}": value for field, value in body.items()}
    return ActionResult(name, status < 400, DataEntry(EntryKind.RESPONSE, "response", fields), has_written)


def refusal(status: int, name: str = "pay", **body: str) -> ActionResult:
    return answer(status, name, has_written=False, **body)


def paid(*actions: ActionResult) -> Observation:
    return Observation(actions, [PAID])


def racing(*serial_runs: Observation) -> Checker:
    return trained([NEW], serial_runs, is_race=True)


# ---- Whether an action has failed

OK = answer(200, code="0", text="paid")
PLAIN = answer(200, text="paid")
SHOWN = refusal(200, text="paid")


@pytest.mark.parametrize(
    ("serial", "action", "has_failed"),
    [
        # The command may exit with 0 whatever the status is.
        ([OK._replace(response=None)], answer(500)._replace(succeeded=True), True),
        ([SHOWN], refusal(404, text="paid")._replace(succeeded=True), True),
        # Only the action's own successes show what its success looks like.
        ([OK._replace(name="other")], answer(200, code="7"), False),
        ([SHOWN, answer(200, "other", error="none")], refusal(200, error="sold out"), True),
        ([SHOWN, refusal(409, error="sold out")], refusal(200, error="sold out"), True),
        ([OK, OK._replace(response=None)], refusal(200, code="7"), True),
        ([OK._replace(response=None)], answer(200, code="7"), False),
        ([OK], OK._replace(response=None), False),
        # An empty body means success only with a usual status.
        ([PLAIN], refusal(204), True),
        # A new field or value means failure only without other evidence.
        ([OK], answer(200, code="0", text="paid", hint="new"), False),
        ([OK], refusal(200, code="0", text="other"), False),
        ([PLAIN], answer(202, text="queued"), True),
        ([answer(302, text="paid")], answer(302, text="login"), True),
        ([PLAIN, answer(200, "other", text="queued")], refusal(202, text="queued"), True),
        ([PLAIN], refusal(200, text="paid", hint="new"), False),
        ([PLAIN, refusal(200, "other", text="no")], refusal(200, text="no"), True),
        ([PLAIN, answer(409, "other", text="no")], refusal(200, text="no"), True),
        ([PLAIN, SHOWN._replace(name="other")], refusal(200, text="no"), True),
        ([SHOWN, answer(200, text="paid")], refusal(200, text="other"), False),
    ],
)
def test_what_counts_as_a_failure(serial: list[ActionResult], action: ActionResult, has_failed: bool) -> None:
    checker = Checker(Noise(), [], [Observation([each], []) for each in serial])
    assert checker.has_failed(action) == has_failed


def test_a_value_that_depends_on_the_order_shows_no_failure() -> None:
    checker = Checker(Noise(), [], [paid(PLAIN), paid(answer(200, "other"), answer(200, text="paid again"))])
    assert not checker.has_failed(refusal(200, text="dropped"))


def test_a_new_header_shows_no_failure() -> None:
    assert PLAIN.response
    moved = PLAIN._replace(response=replace(PLAIN.response, fields={**PLAIN.response.fields, "location": "/"}))
    assert not Checker(Noise(), [], [paid(PLAIN)]).has_failed(moved)


def test_a_rejection_in_a_serial_run_does_not_allow_a_second_success() -> None:
    checker = trained([NEW], [paid(PLAIN), paid(PLAIN, refusal(200, text="sold out"))])
    assert signature(checker, paid(PLAIN, PLAIN)) == "success of pay and pay"


def test_a_command_that_fails_in_a_race_after_all_its_writes_is_a_doubt() -> None:
    assert excuses(racing(run("pay", PAID)), run("pay!", PAID)) == [Tolerance.FAILED_COMMAND]


def test_an_unusual_response_is_a_doubt_although_a_serial_run_has_another_rejection() -> None:
    checker = trained([NEW], [paid(OK), paid(OK, refusal(409))])
    assert excuses(checker, paid(OK, refusal(200, code="7"))) == [Tolerance.UNUSUAL_RESPONSE]


# ---- Responses in a race


def test_a_repeated_deletion_must_not_fail_with_a_server_error() -> None:
    checker = replace(racing(paid(answer(204)), paid(answer(204), refusal(404))), deletions=["pay"])
    assert excuses(checker, paid(answer(204), refusal(500))) is None


def test_a_deletion_that_a_payment_forbids_must_not_succeed() -> None:
    deleted, refused = (result._replace(name="delete", deletion=b"/orders/1") for result in (answer(204), refusal(409)))
    checker = replace(racing(paid(OK), Observation([deleted], []), paid(OK, refused)), deletions=["delete"])
    assert excuses(checker, paid(OK, deleted)) is None


@pytest.mark.parametrize("status", [401, 404])
@pytest.mark.parametrize("other", [[], [paid(refusal(404, "other"))]])
def test_what_every_serial_run_finds_must_be_found(other: list[Observation], status: int) -> None:
    assert excuses(racing(paid(OK), paid(OK, OK), *other), paid(OK, refusal(status))) is None


@pytest.mark.parametrize(
    ("seen", "is_conflict"),
    [
        (refusal(409, "show"), True),
        (refusal(403, "show"), False),
        (refusal(200, "show", **{"0.error": "x"}), False),
    ],
)
def test_a_reader_may_only_be_asked_to_try_again(seen: ActionResult, is_conflict: bool) -> None:
    show = refusal(200, "show", text="paid")
    checker = racing(paid(OK), paid(show), paid(OK, show), paid(show, OK))
    assert (excuses(checker, paid(OK, seen)) is not None) == is_conflict


def test_an_action_that_only_fills_a_cache_is_a_reader() -> None:
    show = answer(200, "show", text="paid")
    runs = [each._replace(later_reads=[show]) for each in (paid(OK), paid(show), paid(OK, show), paid(show, OK))]
    assert excuses(racing(*runs), paid(OK, refusal(403, "show"))) is None


def edit(text: str, pin: str, status: int = 200) -> ActionResult:
    return answer(status, "edit", text=text, pin=pin)


PIN = answer(200, "pin")


@pytest.mark.parametrize(
    ("first", "mixed", "is_excused"),
    [
        (edit("a", "no"), edit("a", "yes"), True),
        (edit("a", "no"), edit("a", "yes")._replace(has_written=False), False),
        (edit("a", "no")._replace(has_written=False), edit("a", "yes"), False),
        (edit("a", "no"), answer(200, "edit", text="a"), False),
        (edit("a", "no"), edit("a", "yes", 202), False),
        (edit("a", "no"), edit("a", "yes")._replace(retried_error=answer(500).response), False),
    ],
    ids=["write", "dropped write", "reader", "missing field", "other status", "retried"],
)
def test_only_a_complete_write_may_mix_two_orders(first: ActionResult, mixed: ActionResult, is_excused: bool) -> None:
    checker = racing(paid(first, PIN), paid(PIN, edit("b", "yes")))
    assert excuses(checker, paid(mixed, PIN)) == ([Tolerance.MIXED_RESPONSE] if is_excused else None)


# ---- Caches


def price(value: int, ttl: float | None = None) -> DataEntry:
    return key("price", ttl, value=value)


def with_cache(*serial_runs: Observation) -> Checker:
    checker = trained([NEW], serial_runs)
    checker.noise.caches.add("price")
    return checker


def then_read(observation: Observation, value: int) -> Observation:
    return observation._replace(later_reads=[answer(200, "show", value=str(value))])


def test_a_table_with_the_name_of_a_cache_is_data() -> None:
    assert signature(with_cache(run("pay", PAID, row("price", id=1))), run("pay", PAID)) == "missing price"


@pytest.mark.parametrize("order", [NEW, PAID], ids=["only write", "beside another write"])
def test_a_write_to_a_cache_is_not_proven_to_be_dispensable(order: DataEntry) -> None:
    assert excuses(with_cache(run("edit", order, price(2))), run("edit", order)) == [Tolerance.POSSIBLE_CACHE]


def test_a_key_that_every_run_has_is_no_versioned_cache_entry() -> None:
    checker = with_cache(run("pay", PAID, key("shop:total", value=1)))
    checker.noise.cache_prefixes.add("shop:")
    assert signature(checker, run("pay", PAID)) == "missing shop:total"
    assert excuses(checker, run("pay", PAID, key("shop:total", value=1), key("shop:page"))) == [Tolerance.UNREAD_CACHE]


FILLED, UNFILLED = then_read(run("show", NEW, price(1)), 1), then_read(run("show", NEW), 1)
WRONG_PRICE = run("pay", PAID, price(9))


@pytest.mark.parametrize(
    ("shown", "read_after_pay", "observation", "is_judged"),
    [
        (FILLED, 2, then_read(WRONG_PRICE, 2), True),
        (FILLED, 2, WRONG_PRICE, False),
        (FILLED, 1, then_read(WRONG_PRICE, 1), False),
        (UNFILLED, 2, then_read(WRONG_PRICE, 2), False),
    ],
    ids=["read", "not read", "read shows no effect", "read fills another key"],
)
def test_a_read_judges_only_its_own_keys(
    shown: Observation, read_after_pay: int, observation: Observation, is_judged: bool
) -> None:
    checker = with_cache(shown, then_read(run("pay", PAID, price(2)), read_after_pay))
    assert excuses(checker, observation) == ([Tolerance.CACHE] if is_judged else None)


def test_two_cache_entries_must_come_from_one_order() -> None:
    def prices(actions: str, first: int, second: int) -> Observation:
        return run(actions, PAID, key("price:1", value=first), key("price:2", value=second))

    checker = with_cache(prices("pay pin", 1, 1), prices("pin pay", 2, 2))
    checker.noise.caches.add("price:*")
    assert excuses(checker, prices("pay pin", 1, 2)) is None


def test_a_stale_entry_that_never_expires_is_wrong() -> None:
    checker = with_cache(then_read(run("pay", PAID, price(1)), 2))
    assert excuses(checker, then_read(run("pay", PAID, price(1)), 1)) is None


# ---- Keys that expire


@pytest.mark.parametrize(
    ("found", "has_workers"),
    [
        ([key("cart", 1, value=2)], False),
        ([key("cart", 1, value=2)], True),
        ([key("cart", 60_000, value=1)] * 2, True),
    ],
)
def test_a_race_must_not_change_a_key_that_expires(found: list[DataEntry], has_workers: bool) -> None:
    checker = replace(racing(run("pay", PAID, key("cart", found[0].ttl, value=1))), has_workers=has_workers)
    assert excuses(checker, run("pay", PAID, *found)) is None


def test_a_masked_key_keeps_its_own_lifetime() -> None:
    checker = trained([], [run("pay", key("lock", 5, owner=owner, kind=1)) for owner in (A, B)])
    assert excuses(checker, run("pay!", key("lock", 5, owner=C, kind=2))) == [Tolerance.EXPIRING_KEY]
    assert excuses(checker, run("pay!", key("lock", 10**7, owner=C, kind=2))) is None


# ---- Sessions, times and attempts


def session(token: str, user: str = "ann") -> DataEntry:
    return row("sessions", id=token, expires=LATER, user=user)


TOKENS = [letter * 32 for letter in "abc"]


def logins(sessions: list[DataEntry], *seed: DataEntry) -> Checker:
    return replace(trained(seed, [run("login", *seed, each) for each in sessions]), unix_time=1.8e9)


@pytest.mark.parametrize(
    "sessions",
    [
        [session(TOKENS[0])] * 3,
        [session(str(900_000_000 + number)) for number in range(3)],
        [replace(session(token), kind=EntryKind.ZNODE) for token in TOKENS],
        [replace(session(token), identity=("id", "user")) for token in TOKENS],
    ],
    ids=["constant", "serial number", "no row", "two columns"],
)
def test_only_a_row_with_a_random_token_is_a_session(sessions: list[DataEntry]) -> None:
    *usual, last = sessions
    assert excuses(logins(usual), run("login!", replace(last, fields={**last.fields, "user": ""}))) is None


def test_a_failed_login_must_not_delete_an_older_session() -> None:
    checker = logins(list(map(session, TOKENS[:2])), session("d" * 32, "bob"))
    assert excuses(checker, run("login!")) is None


def seen(second: int, text: str = "") -> DataEntry:
    return row("users", id=1, seen=f"{text}2030-01-01T00:00:0{second}")


def test_only_a_failure_excuses_the_time_of_an_access() -> None:
    checker = trained([NEW, seen(0)], [run("pay", PAID, seen(second)) for second in (1, 2)])
    assert excuses(checker, run("pay!", NEW, seen(3))) == [Tolerance.ACCESS_TIME]
    assert excuses(replace(checker, is_race=True), run("pay!", NEW, seen(3))) is None


@pytest.mark.parametrize("found", ["null", "2031-01-01T00:00:00 by bob"])
def test_a_failure_must_not_replace_a_time_by_something_else(found: str) -> None:
    checker = trained([], [run("pay", seen(second)) for second in (1, 2)])
    assert excuses(checker, run("pay!", row("users", id=1, seen=found))) is None


def test_a_failure_must_not_change_a_date_that_the_user_has_chosen() -> None:
    assert excuses(trained([seen(0)], [run("pay", seen(1))]), run("pay!", seen(2))) is None


def job(attempts: int, kind: EntryKind = EntryKind.ROW) -> DataEntry:
    return replace(row("jobs", id=1, attempts=attempts), kind=kind)


@pytest.mark.parametrize(
    ("checker", "found"),
    [
        (trained([], [run("pay", job(1))]), job(2)),
        (replace(trained([], [run("pay", job(1))], is_race=True), has_workers=True), job(2)),
        (replace(trained([job(0)], [run("pay", job(1))]), has_workers=True), job(2)),
        (replace(trained([], [run("pay", job(1, EntryKind.RECORD))]), has_workers=True), job(2, EntryKind.RECORD)),
    ],
    ids=["no worker", "race", "older row", "message"],
)
def test_only_a_new_job_may_count_its_attempts(checker: Checker, found: DataEntry) -> None:
    assert excuses(checker, run("pay", found)) is None


# ---- Messages


def test_a_race_must_not_double_a_mail_that_has_an_id() -> None:
    mail = DataEntry(EntryKind.MAIL, "mail", {"id": "1"}, ("id",))
    assert signature(racing(run("pay", mail)), run("pay", mail, mail)) == "doubled mail"


def test_only_a_record_may_be_repeated_with_another_correlation_id() -> None:
    one, other = (DataEntry(EntryKind.CALL, "POST /pay", {"headers.correlation_id": id_}) for id_ in (A, B))
    assert signature(trained([], [run("pay", one), run("pay", other)]), run("pay", one, other)) == "doubled POST /pay"


def test_a_row_with_another_key_is_another_row() -> None:
    checker = trained([], [run("pay", PAID)])
    assert signature(checker, run("pay", row("orders", id=2, paid=1))) == "extra orders, missing orders"


# ---- Masks


def test_the_order_of_a_stored_list_matters() -> None:
    def ranking(*names: str) -> DataEntry:
        return key("ranking", None, **{f"value.{at}": name for at, name in enumerate(names)})

    assert signature(trained([], [run("pay", ranking("ann", "bob"))]), run("pay", ranking("bob", "ann")))


def test_the_order_of_lines_matters_beside_a_masked_id() -> None:
    checker = trained([], [run("pay", row("notes", id=id_, text="a\nb")) for id_ in (A, B)])
    assert signature(checker, run("pay", row("notes", id=C, text="b\na"))) == "changed notes.text"


def test_a_field_that_never_varies_is_not_masked_beside_one_that_does() -> None:
    repeated = [run("pay", row("notes", id=id_, owner="nobody")) for id_ in (A, B)]
    checker = trained([], [*repeated, run("give", row("notes", id=A, owner=C))])
    assert signature(checker, run("give", row("notes", id=A, owner=D))) == "changed notes.owner"


@pytest.mark.parametrize("is_adopted", [False, True])
def test_an_id_of_a_seed_stays_visible_although_a_mask_is_older(is_adopted: bool) -> None:
    noise, other = trained([], [run("pay", row("notes", id=1, owner=id_)) for id_ in (A, B)]).noise, Noise()
    one, another = (row("notes", id=1, owner=id_) for id_ in (C, D))
    assert noise.mask(one) == noise.mask(another)
    (other if is_adopted else noise).learn_seed([row("users", id=C)])
    if is_adopted:
        noise.adopt(other)
    assert noise.mask(one) != noise.mask(another)


def test_an_id_becomes_visible_once_it_has_been_repeated() -> None:
    noise = trained([], [run("pay", row("notes", id=1, owner=id_)) for id_ in (A, B)]).noise
    one, another = (row("notes", id=1, owner=id_) for id_ in (C, D))
    assert noise.mask(one) == noise.mask(another)
    for _ in range(2):
        noise.learn("give", [one])
    assert noise.mask(one) != noise.mask(another)


@pytest.mark.parametrize(
    ("first", "second", "wrong"),
    [
        (key("abc"), key("xyz"), key("bad")),
        (key("queue:17"), key("queue:18"), key("queue:no")),
        (key("a:x:1"), key("b:x:2"), key("c:x:1")),
        (key("a:x"), key("b:x:2"), key("c:x")),
        (row("shop.one"), row("shop.two"), row("shop.bad")),
        (row(f"orders_{A}"), row(f"orders_{B}"), row(f"orders_{C}")),
    ],
)
def test_only_one_segment_of_a_key_can_be_random(first: DataEntry, second: DataEntry, wrong: DataEntry) -> None:
    assert signature(trained([], [run("pay", first), run("pay", second)]), run("pay", wrong))


def test_a_table_whose_rows_a_restart_updates_is_still_compared() -> None:
    before, after = (row("orders", id=1, paid=0, boot=id_) for id_ in (A, B))
    checker = trained([before], [run("pay", row("orders", id=1, paid=1, boot=A))], restart=([before], [after]))
    assert signature(checker, run("pay", after)) == "stale orders.paid"

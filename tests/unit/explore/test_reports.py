"""The grouping of wrong outcomes, their advice, and the three reports."""

import tomllib
from dataclasses import replace
from xml.etree import ElementTree

import pytest

from quorate.explore.advice import Diagnosis, diagnose
from quorate.explore.data import Change, ChangeKind, DataEntry, Difference, EntryKind
from quorate.explore.findings import ANY_APP, ActionResult, Event, Result, Trial, Verdict
from quorate.explore.reports import html, junit, text

pytestmark = pytest.mark.slow

ORDER = DataEntry(EntryKind.ROW, "orders", {"id": "1", "paid": "false"}, ("id",))
STALE = Change(ChangeKind.STALE, ORDER, replace(ORDER, fields={"id": "1", "paid": "true"}))
DOUBLED = Change(ChangeKind.DOUBLED, ORDER)
UNSENT = Change(ChangeKind.MISSING, DataEntry(EntryKind.RECORD, "events", {}))
LOGGED = Change(ChangeKind.EXTRA, DataEntry(EntryKind.ROW, "errors", {}))
MARKED = Change(ChangeKind.DOUBLED, DataEntry(EntryKind.ROW, "processed", {"id": "<id>", "at": "<time>"}))
EVENTS = [Event("pay", "", "starts"), Event("web", "postgres", "COMMIT <script>\x1b\udcff", "response lost")]


def wrong(*changes: Change, succeeded: bool = True, race: bool = False) -> Trial:
    actions, difference = [ActionResult("pay", succeeded)], Difference(changes, ("pay",))
    return Trial(
        "lost response", "web: COMMIT", Verdict.WRONG, actions, race=race, difference=difference, events=EVENTS
    )


@pytest.mark.parametrize(
    ("trial", "expected"),
    [
        (wrong(UNSENT), Diagnosis.LOST_MESSAGE),
        (wrong(DOUBLED), Diagnosis.DUPLICATE),
        (wrong(MARKED), Diagnosis.DUPLICATE),
        (wrong(MARKED, LOGGED, replace(STALE, kind=ChangeKind.CHANGED)), Diagnosis.WRONG_VALUE),
        (wrong(STALE), Diagnosis.LOST_WORK),
        (wrong(STALE, succeeded=False), Diagnosis.PARTIAL),
        (wrong(STALE, race=True), Diagnosis.LOST_UPDATE),
        (wrong(replace(STALE, kind=ChangeKind.CHANGED), succeeded=False, race=True), Diagnosis.LOST_RACE),
        (wrong(DOUBLED, race=True), Diagnosis.CHECK_THEN_ACT),
    ],
)
def test_the_advice_follows_from_the_difference(trial: Trial, expected: Diagnosis) -> None:
    assert diagnose(trial) is expected


def test_one_finding_for_each_cause() -> None:
    result = Result("shop")
    assert result.add(wrong(UNSENT))
    assert not result.add(replace(wrong(UNSENT), fault="refusal", point="web: Produce"))
    assert result.add(wrong(STALE))
    assert result.add(wrong(STALE, race=True))
    assert result.add(wrong(DOUBLED))


@pytest.mark.parametrize("order", [1, -1])
def test_a_finding_explains_an_outcome_that_was_not_repeated(order: int) -> None:
    similar, unrelated = (replace(wrong(change), verdict=Verdict.UNCONFIRMED) for change in (STALE, DOUBLED))
    result = Result("shop")
    for trial in [similar, unrelated, wrong(STALE)][::order]:
        result.add(trial)
    result.explain_unconfirmed()
    assert [finding.trials for finding in result.findings] == [[wrong(STALE)] * 2]
    assert result.having(Verdict.UNCONFIRMED) == [unrelated]
    assert len(result.trials) == 3


def test_an_error_handler_that_all_actions_share_is_one_cause() -> None:
    logged = wrong(LOGGED)
    result = Result("shop")
    assert result.add(logged)
    assert not result.add(replace(logged, actions=[ActionResult("cancel", False)], point="web: UPDATE"))


def test_a_finding_about_bookkeeping_hides_no_damage() -> None:
    counted = Change(ChangeKind.CHANGED, ORDER, replace(ORDER, fields={**ORDER.fields, "attempts": "0"}))
    result = Result("shop")
    assert result.add(wrong(LOGGED))
    assert result.add(wrong(counted))
    assert result.add(wrong(LOGGED, STALE))
    assert result.add(wrong(counted, race=True))
    assert result.add(wrong(STALE, race=True))


def test_a_race_between_two_processes_is_one_cause_for_each_kind_of_damage() -> None:
    result = Result("shop")
    assert result.add(wrong(STALE, race=True))
    assert not result.add(replace(wrong(STALE, race=True), process="worker", point="worker: UPDATE"))
    assert result.add(replace(wrong(Change(ChangeKind.MISSING, ORDER), race=True), point="web: INSERT"))


def test_each_step_before_a_lost_webhook_has_the_same_cause() -> None:
    result = Result("shop")
    assert result.add(wrong(UNSENT, Change(ChangeKind.MISSING, ORDER)))
    assert not result.add(replace(wrong(UNSENT, STALE), process=ANY_APP, point="an app: POST"))


def test_a_stale_write_is_one_cause_whatever_it_undoes() -> None:
    def undone(column: str) -> Trial:
        change = Change(ChangeKind.STALE, ORDER, replace(ORDER, fields={**ORDER.fields, column: "new"}))
        return replace(wrong(change, race=True), actions=[ActionResult(column, True), ActionResult("save", True)])

    result = Result("shop")
    assert result.add(undone("name"))
    assert not result.add(undone("address"))
    # If the commit is held instead of the update, the other action of the pair loses.
    assert not result.add(replace(undone("paid"), actions=undone("name").actions, point="web: UPDATE"))


def test_a_half_done_action_is_one_cause_wherever_it_stops() -> None:
    result = Result("shop")
    assert result.add(wrong(LOGGED, succeeded=False))
    assert result.add(wrong(STALE, succeeded=False))
    assert not result.add(replace(wrong(UNSENT, succeeded=False), process="payment", point="payment: SET"))


def test_the_reports() -> None:
    result = Result("shop")
    for trial in (wrong(STALE), wrong(STALE), Trial("refusal", "web: COMMIT", Verdict.NOT_REACHED)):
        result.add(trial)
    report = text.render(result)
    assert "stale row orders (id=1): paid is false, expected true" in report
    assert report.endswith("shop: incomplete: 1 finding from 2 faults in 0 s, 1 not reached")
    assert report.replace("\n", "").isprintable()
    assert tomllib.loads("\n".join(text.acceptance(result.findings[0]))) == {"accept": ["stale orders.paid"]}

    (suite,) = ElementTree.fromstring(junit.render([result]))
    assert [suite.get(name) for name in ("failures", "errors", "skipped")] == ["1", "0", "2"]

    page = html.render([result]).encode()
    assert b'aria-label="web to postgres"' in page
    assert b"<script" not in page


@pytest.mark.parametrize(
    ("verdict", "untried", "errors"),
    [(Verdict.PASSED, 5, 0), (Verdict.NOT_REACHED, 0, 0), (Verdict.UNCONFIRMED, 0, 0), (Verdict.UNDECIDED, 0, 1)],
)
def test_a_partial_search_does_not_read_as_a_complete_one(verdict: Verdict, untried: int, errors: int) -> None:
    result = Result("shop", [Trial("refusal", "web: COMMIT", verdict)], untried=untried)
    assert text.summary(result).startswith("shop: incomplete: 0 findings")
    (suite,) = ElementTree.fromstring(junit.render([result]))
    assert suite.find("testcase[@name='the search']/skipped") is not None
    assert suite.get("errors") == str(errors)
    assert "summary bad" in html.render([result])


def test_an_error_is_never_a_clean_result() -> None:
    result = Result("shop", error="web did not start")
    assert text.render(result) == "shop: not searched: web did not start"
    assert 'errors="1"' in junit.render([result])

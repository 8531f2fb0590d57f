"""The grouping of wrong outcomes, their advice, and the reports."""

import io
import json
import tomllib
from dataclasses import replace
from xml.etree import ElementTree

import pytest
from tests.support.processes import ROOT

from quorate.cli.commands.explore import exit_status
from quorate.explore.data import ActionResult, Change, ChangeKind, DataEntry, Difference, EntryKind
from quorate.explore.reports import html, json_report, junit, text
from quorate.explore.reports.diagram import diagram_of
from quorate.explore.reports.terminal import TerminalReport
from quorate.explore.verdict.advice import Diagnosis, diagnose
from quorate.explore.verdict.findings import ANY_APP, Event, ExperimentOutcome, Finding, Result, Severity, Verdict

pytestmark = pytest.mark.slow

ORDER = DataEntry(EntryKind.ROW, "orders", {"id": "1", "paid": "false"}, ("id",))
STALE = Change(ChangeKind.STALE, ORDER, replace(ORDER, fields={"id": "1", "paid": "true"}))
DOUBLED = Change(ChangeKind.DOUBLED, ORDER)
UNSENT = Change(ChangeKind.MISSING, DataEntry(EntryKind.RECORD, "events", {}))
LOGGED = Change(ChangeKind.EXTRA, DataEntry(EntryKind.ROW, "errors", {}))
MARKED = Change(ChangeKind.DOUBLED, DataEntry(EntryKind.ROW, "processed", {"id": "<id>", "at": "<time>"}))
EVENTS = [Event("pay", "", "starts"), Event("web", "postgres", "COMMIT <script>\x1b\udcff", "response lost")]


def is_new(result: Result, outcome: ExperimentOutcome) -> bool:
    """Add an outcome, and return whether it has become a finding of its own."""
    result.add(outcome)
    return result.findings[-1].outcome is outcome


def wrong(*changes: Change, succeeded: bool = True, race: bool = False) -> ExperimentOutcome:
    actions, difference = [ActionResult("pay", succeeded)], Difference(changes, ("pay",))
    return ExperimentOutcome(
        "lost response", "web: COMMIT", Verdict.WRONG, actions, race=race, difference=difference, events=EVENTS
    )


@pytest.mark.parametrize(
    ("outcome", "expected"),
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
def test_the_advice_follows_from_the_difference(outcome: ExperimentOutcome, expected: Diagnosis) -> None:
    assert diagnose(outcome) is expected


def test_one_finding_for_each_cause() -> None:
    result = Result("shop")
    assert is_new(result, wrong(UNSENT))
    assert not is_new(result, replace(wrong(UNSENT), fault="refusal", point="web: Produce"))
    assert is_new(result, wrong(STALE))
    assert is_new(result, wrong(STALE, race=True))
    assert is_new(result, wrong(DOUBLED))


def test_a_finding_explains_an_outcome_that_was_not_repeated() -> None:
    similar, unrelated = (replace(wrong(change), verdict=Verdict.UNCONFIRMED) for change in (STALE, DOUBLED))
    result = Result("shop")
    result.add(wrong(STALE))
    assert result.finding_for(similar) is result.findings[0]
    assert result.finding_for(unrelated) is None


def test_an_error_handler_that_all_actions_share_is_one_cause() -> None:
    logged = wrong(LOGGED)
    result = Result("shop")
    assert is_new(result, logged)
    assert not is_new(result, replace(logged, actions=[ActionResult("cancel", False)], point="web: UPDATE"))


def test_a_finding_about_bookkeeping_hides_no_damage() -> None:
    counted = Change(ChangeKind.CHANGED, ORDER, replace(ORDER, fields={**ORDER.fields, "attempts": "0"}))
    result = Result("shop")
    assert is_new(result, wrong(LOGGED))
    assert is_new(result, wrong(counted))
    assert is_new(result, wrong(LOGGED, STALE))
    assert is_new(result, wrong(counted, race=True))
    assert is_new(result, wrong(STALE, race=True))


def test_a_race_between_two_processes_is_one_cause_for_each_kind_of_damage() -> None:
    result = Result("shop")
    assert is_new(result, wrong(STALE, race=True))
    assert not is_new(result, replace(wrong(STALE, race=True), app="worker", point="worker: UPDATE"))
    assert is_new(result, replace(wrong(Change(ChangeKind.MISSING, ORDER), race=True), point="web: INSERT"))


def test_each_step_before_a_lost_webhook_has_the_same_cause() -> None:
    result = Result("shop")
    assert is_new(result, wrong(UNSENT, Change(ChangeKind.MISSING, ORDER)))
    assert not is_new(result, replace(wrong(UNSENT, STALE), app=ANY_APP, point="an app: POST"))


def test_a_stale_write_is_one_cause_whatever_it_undoes() -> None:
    def undone(column: str) -> ExperimentOutcome:
        change = Change(ChangeKind.STALE, ORDER, replace(ORDER, fields={**ORDER.fields, column: "new"}))
        return replace(wrong(change, race=True), actions=[ActionResult(column, True), ActionResult("save", True)])

    result = Result("shop")
    assert is_new(result, undone("name"))
    assert not is_new(result, undone("address"))
    # If the commit is held instead of the update, the other action of the pair loses.
    assert not is_new(result, replace(undone("paid"), actions=undone("name").actions, point="web: UPDATE"))


def test_a_half_done_action_is_one_cause_wherever_it_stops() -> None:
    result = Result("shop")
    assert is_new(result, wrong(LOGGED, succeeded=False))
    assert is_new(result, wrong(STALE, succeeded=False))
    assert not is_new(result, replace(wrong(UNSENT, succeeded=False), app="payment", point="payment: SET"))


def test_the_reports() -> None:
    result = Result("shop")
    for outcome in (wrong(STALE), wrong(STALE), ExperimentOutcome("refusal", "web: COMMIT", Verdict.NOT_TESTED)):
        result.add(outcome)
    report = text.finding(result.findings[0]) + text.closing(result)
    assert "stale row orders (id=1): paid is false, expected true" in report
    assert report.endswith("shop: incomplete: 1 finding from 0 races and 2 faults in 0 s, 1 not tested")
    assert report.replace("\n", "").isprintable()
    assert tomllib.loads("\n".join(text.acceptance(result.findings[0]))) == {"accept": ["stale orders.paid"]}

    (suite,) = ElementTree.fromstring(junit.render([result]))
    assert [suite.get(name) for name in ("failures", "errors", "skipped")] == ["1", "0", "2"]

    page = html.render([result]).encode()
    assert b'aria-label="web to postgres"' in page
    assert b"<script" not in page


@pytest.mark.parametrize(
    ("verdict", "untried", "errors"),
    [(Verdict.PASSED, 5, 0), (Verdict.NOT_TESTED, 0, 0), (Verdict.UNCONFIRMED, 0, 0), (Verdict.UNDECIDED, 0, 1)],
)
def test_a_partial_search_does_not_read_as_a_complete_one(verdict: Verdict, untried: int, errors: int) -> None:
    result = Result("shop", [ExperimentOutcome("refusal", "web: COMMIT", verdict)], untried=untried)
    assert text.summary(result).startswith("shop: incomplete: 0 findings")
    (suite,) = ElementTree.fromstring(junit.render([result]))
    assert suite.find("testcase[@name='the search']/skipped") is not None
    assert suite.get("errors") == str(errors)
    assert "summary bad" in html.render([result])


@pytest.mark.parametrize(
    ("result", "verdict", "strict", "partial"),
    [
        (Result("shop", limits=["by design"]), Verdict.PASSED, 0, 0),
        (Result("shop"), Verdict.ACCEPTED, 0, 0),
        (Result("shop", untried=1), Verdict.PASSED, 3, 0),
        (Result("shop", gaps=["timers"]), Verdict.PASSED, 3, 3),
        (Result("shop"), Verdict.NOT_TESTED, 3, 3),
        (Result("shop"), Verdict.UNCONFIRMED, 3, 3),
        (Result("shop"), Verdict.UNDECIDED, 3, 3),
        (Result("shop", error="web died"), Verdict.PASSED, 3, 3),
        (Result("shop", error="web died"), Verdict.WRONG, 1, 1),
    ],
)
def test_allow_partial_excuses_only_the_experiments_beyond_the_budget(
    result: Result, verdict: Verdict, strict: int, partial: int
) -> None:
    result.add(ExperimentOutcome("refusal", "web: COMMIT", verdict))
    assert exit_status(result, allows_partial=False) == strict
    assert exit_status(result, allows_partial=True) == partial


def test_an_error_is_never_a_clean_result() -> None:
    result = Result("shop", error="web did not start")
    assert text.closing(result) == "shop: not searched: web did not start"
    assert 'errors="1"' in junit.render([result])


def test_each_request_and_the_missing_record_have_lanes() -> None:
    events = [Event("pay", "", "starts", request=request) for request in "AB"]
    events += [Event("web", "postgres", "COMMIT", request=request) for request in "BA"]
    unsent = replace(UNSENT, entry=replace(UNSENT.entry, fields={"value": "paid"}))
    lanes, rows, missing = diagram_of(replace(wrong(unsent), events=events))
    assert [lane.request or lane.name for lane in lanes] == ["A", "postgres", "kafka", "B"]
    assert [row.sender for row in rows[2:]] == [lanes[3], lanes[0]]
    assert missing == [(lanes[2], "missing record events: value=paid")]


def test_the_summary_counts_known_outcomes_but_no_skipped_kills() -> None:
    result = Result(
        "shop", [ExperimentOutcome("kill", "web: COMMIT", verdict) for verdict in (Verdict.KNOWN, Verdict.EQUIVALENT)]
    )
    assert text.summary(result) == "shop: 0 findings from 0 races and 1 fault in 0 s, 1 known"


def test_only_the_terminal_abridges_a_large_result() -> None:
    result = Result(
        "shop", [ExperimentOutcome("refusal", f"web: UPDATE t{number}", Verdict.PASSED) for number in range(100)]
    )
    result.findings = [Finding(0, replace(wrong(STALE), severity=Severity(rank))) for rank in (1, 2, 3, 3, 3)]
    for name, change in (("PUT /a #1", STALE), ("PUT /a #2", LOGGED), ("PUT /b", UNSENT)):
        result.add(replace(wrong(change), actions=[ActionResult(name, False)], app="api", severity=Severity.NOT_ATOMIC))
    stream = io.StringIO()
    TerminalReport(stream, print).finish(result)
    assert stream.getvalue().count("  Steps") == 2
    assert "Routes    PUT /a: errors, orders\n            PUT /b: events\n" in stream.getvalue()
    assert "UPDATE t99" not in stream.getvalue()
    assert "UPDATE t99" in html.render([result])
    assert "UPDATE t99" in json_report.render(result)


@pytest.mark.parametrize(("is_terminal", "no_color"), [(True, ""), (True, "1"), (False, "")])
def test_only_a_terminal_gets_colours(is_terminal: bool, no_color: str, monkeypatch: pytest.MonkeyPatch) -> None:
    stream = io.StringIO()
    monkeypatch.setattr(stream, "isatty", lambda: is_terminal)
    monkeypatch.setenv("NO_COLOR", no_color)
    monkeypatch.setenv("TERM", "xterm")
    TerminalReport(stream, print).finish(Result("shop", findings=[Finding(1, wrong(STALE))]))
    assert ("\x1b" in stream.getvalue()) == (is_terminal and not no_color)


def test_each_field_of_the_json_is_documented() -> None:
    report = json.loads(json_report.render(Result("shop", findings=[Finding(1, wrong(STALE))])))
    (finding,) = report["findings"]
    (change,) = finding["changes"]
    assert (change["expected"]["paid"], change["actual"]["paid"]) == ("true", "false")
    page = (ROOT / "docs/testing/findings.md").read_text()
    names = [*report, *report["counts"], *finding, *change, *finding["outcome"], *finding["steps"][0]]
    assert [name for name in names if f"`{name}`" not in page] == []

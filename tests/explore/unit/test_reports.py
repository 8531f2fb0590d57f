"""The grouping of wrong outcomes, their advice, and the reports."""

import io
import json
import re
import tomllib
from contextvars import Context
from dataclasses import replace
from xml.etree import ElementTree

import pytest
from tests.support.processes import ROOT

from quorate.cli.commands.explore import exit_status
from quorate.explore.application.events import Event, Operation, Role
from quorate.explore.application.workload import Point
from quorate.explore.common.data import ActionResult, Change, ChangeKind, DataEntry, Difference, EntryKind
from quorate.explore.common.language import LANGUAGE
from quorate.explore.explain.advice import fix_for, recipe_for
from quorate.explore.explain.causes import Anomaly, Assumption, Cause
from quorate.explore.explain.findings import ExperimentOutcome, Finding, Result, Severity, Verdict
from quorate.explore.explain.known_findings import Known, lines_of
from quorate.explore.judge.tolerances import Excuse, Tolerance
from quorate.explore.reports import html, json_report, junit, recipes, sarif, text
from quorate.explore.reports.diagram import diagram_of
from quorate.explore.reports.terminal import TerminalReport
from quorate.explore.stacks.frames import CallSite, Frame, Framework
from quorate.faults.request import Request

pytestmark = pytest.mark.slow

ORDER = DataEntry(EntryKind.ROW, "orders", {"id": "1", "paid": "false"}, ("id",))
STALE = Change(ChangeKind.STALE, ORDER, replace(ORDER, fields={"id": "1", "paid": "true"}))
UNSENT = Change(ChangeKind.MISSING, DataEntry(EntryKind.RECORD, "events", {}))
LOGGED = Change(ChangeKind.EXTRA, DataEntry(EntryKind.ROW, "errors", {}))
FRAMES = (
    Frame("shop/pay.py", 7, "pay", ((6, "def pay():"), (7, "    order.save()"))),
    Frame("shop/urls.py", 3, "view"),
)
SITE = CallSite(FRAMES, frozenset([Framework.DJANGO]))
COMMIT = Event(
    "web", "postgres", "COMMIT <script>\x1b\udcff", "response lost", role=Role.FAULT, is_blamed=True, site=SITE
)
EVENTS = [Event("pay", "", "starts"), COMMIT]
CAUSE = Cause(Anomaly.LOST_UPDATE, "UPDATE orders", "0a1b2c", "UPDATE orders")


def other_cause(name: str) -> Cause:
    return CAUSE._replace(id=name, statement=name)


def wrong(*changes: Change) -> ExperimentOutcome:
    actions, difference = [ActionResult("pay", True)], Difference(changes, ("pay",))
    return ExperimentOutcome(
        "lost response", "web: COMMIT", Verdict.WRONG, actions, difference=difference, cause=CAUSE, events=EVENTS
    )


def test_outcomes_are_grouped_by_their_cause_and_the_worst_is_shown() -> None:
    result = Result("shop")
    mild, other = replace(wrong(STALE), severity=Severity.NOT_ATOMIC), other_cause("ffffff")
    outcomes = [mild, replace(mild, cause=other), wrong(STALE, UNSENT), wrong(UNSENT)]
    for outcome in outcomes:
        result.add(outcome)
    assert [found.outcomes for found in result.findings] == [[outcomes[2], mild, outcomes[3]], [outcomes[1]]]
    result.add(replace(wrong(STALE), cause=other_cause("eeeeee")))
    assert len(result.findings) == 3


@pytest.mark.parametrize(("lines", "count"), [((7, 7), 1), ((7, 8), 2), ((0, 0), 2)])
def test_two_routes_share_a_finding_only_if_one_line_sends_their_statement(lines: tuple[int, int], count: int) -> None:
    result = Result("shop")
    for route, line in zip("ab", lines, strict=True):
        site = CallSite((Frame("pay.py", line, "pay"),)) if line else None
        operation = Operation(Point("web", "postgres", "UPDATE", "orders"), Request("UPDATE", {}), site=site)
        events = [replace(COMMIT, request="A", operation=operation)]
        result.add(replace(wrong(STALE), cause=CAUSE._replace(id=route), events=events))
    assert len(result.findings) == count


@pytest.mark.parametrize(("read_lines", "count"), [((5, 0), 1), ((0, 5), 1), ((5, 6), 2)])
def test_a_read_without_a_line_does_not_split_a_finding(read_lines: tuple[int, int], count: int) -> None:
    def event(verb: str, line: int) -> Event:
        site = CallSite((Frame("pay.py", line, "pay"),)) if line else None
        operation = Operation(Point("web", "postgres", verb, "orders"), Request(verb, {}), site=site)
        return replace(COMMIT, request="A", operation=operation)

    result = Result("shop")
    for route, line in zip("ab", read_lines, strict=True):
        events = [replace(event("SELECT", line), role=Role.READ, is_blamed=False), event("UPDATE", 7)]
        result.add(replace(wrong(STALE), cause=CAUSE._replace(id=route), events=events))
    assert len(result.findings) == count


def test_a_finding_shows_its_line_and_the_fix_for_its_framework() -> None:
    result = Result("shop", findings=[Finding(1, wrong(STALE))])
    report = text.finding(result.findings[0])
    assert "  Code      shop/pay.py:7 in pay\n" in report
    assert "order.save()\n                called from shop/urls.py:3 in view" in report
    assert "select_for_update()" in fix_for(wrong(STALE))
    assert "Django" not in fix_for(replace(wrong(STALE), events=[replace(COMMIT, receiver="redis")]))
    assert '<span class="here"><i>7</i>    order.save()</span>' in html.render([result])
    (reported,) = json.loads(sarif.render(result))["runs"][0]["results"]
    location = {"artifactLocation": {"uri": "shop/pay.py"}, "region": {"startLine": 7}}
    assert (reported["ruleId"], reported["locations"]) == ("lost_update", [{"physicalLocation": location}])
    log = json.loads(sarif.render(result))
    (rule,) = log["runs"][0]["tool"]["driver"]["rules"]
    assert log["$schema"].endswith("/sarif-2.1.0.json")
    assert (rule["fullDescription"]["text"][:11], rule["help"]["text"][:12]) == ("lost update", "Lock the row")


@pytest.mark.parametrize("frame", [FRAMES[0], Frame("Sql.java", 7, "org.jobs.Sql.update")], ids=["source", "jar"])
def test_a_line_in_a_package_is_marked_and_is_no_location(frame: Frame) -> None:
    def result_with(site: CallSite) -> Result:
        return Result("shop", findings=[Finding(1, replace(wrong(STALE), events=[replace(COMMIT, site=site)]))])

    result = result_with(CallSite((), package_frames=(frame,)))
    place = f"{frame.path}:7 in {frame.function} (installed package)"
    assert text.finding(result.findings[0]).count(place) == 2
    assert f"  Code      {place}\n" in text.finding(result.findings[0])
    assert place in html.render([result])
    [finding] = json.loads(json_report.render(result))["findings"]
    assert (finding["location"], finding["package_location"]["path"]) == (None, frame.path)
    assert (finding["steps"][0]["stack"], finding["steps"][0]["package_stack"]) == ([], [finding["package_location"]])
    assert sarif.render(result) == sarif.render(result_with(CallSite(())))
    assert result.findings[0].outcome.faulty_frames == []


@pytest.mark.parametrize(("label", "recipe"), [("A", "an-idempotency-key"), ("", "a-record-processed-twice")])
def test_a_repeated_request_gets_the_recipe_for_idempotency_keys(label: str, recipe: str) -> None:
    cause = CAUSE._replace(anomaly=Anomaly.DUPLICATE_WRITE)
    assert recipe_for(replace(wrong(STALE), cause=cause, events=[replace(COMMIT, request=label)])) == recipe


def test_each_report_leads_to_the_recipe_without_the_manual() -> None:
    result = Result("shop", findings=[Finding(1, wrong(STALE))])
    assert "  Recipe    quorate explore --recipe a-lost-update\n" in text.finding(result.findings[0])
    assert "quorate explore --recipe a-lost-update" in sarif.render(result)
    assert json.loads(json_report.render(result))["findings"][0]["recipe"] == "a-lost-update"
    page = html.render([result])
    assert "<code>findLockedById</code>" in page
    assert "post.likes++;</pre>" in page
    assert "examples/recipes/sql_stale_row_saved.py" in page


@pytest.mark.parametrize("name", recipes.sections())
def test_a_recipe_has_no_markup_and_refers_to_what_exists(name: str) -> None:
    *body, references = recipes.paragraphs(name)
    assert [text for text, is_code in body if not is_code and re.search(r"\]\(|```|\*\*|\| ---", text)] == []
    commands = set(map(recipes.command, recipes.sections()))
    for line in references.text.splitlines():
        assert line in commands or (ROOT / line.partition("#")[0]).exists()


def test_the_steps_without_a_part_in_the_bug_are_folded() -> None:
    reads = [Event("web", "postgres", "SELECT 1")] * 5
    steps = text.excerpt([COMMIT, *reads, replace(COMMIT, fault="")])
    assert [event.text for event in steps] == [COMMIT.text, "… 5 more steps", COMMIT.text]


def test_the_reports_can_be_chinese() -> None:
    result, context = Result("shop", findings=[Finding(1, wrong(STALE))]), Context()
    context.run(LANGUAGE.set, "zh")
    assert "  代码      shop/pay.py:7" in context.run(text.finding, result.findings[0])
    assert "丢失更新" in context.run(html.render, [result])
    assert json.loads(context.run(json_report.render, result))["findings"][0]["anomaly"] == "lost_update"


def test_the_reports() -> None:
    result = Result("shop")
    for outcome in (wrong(STALE), wrong(STALE), ExperimentOutcome("refusal", "web: COMMIT", Verdict.NOT_TESTED)):
        result.add(outcome)
    report = text.finding(result.findings[0]) + text.closing(result)
    assert "stale row orders (id=1): paid is false, expected true" in report
    assert report.endswith("shop: incomplete: 1 finding from 0 races and 2 faults in 0 s, 1 not tested")
    assert report.replace("\n", "").isprintable()
    assert tomllib.loads("\n".join(text.acceptance(result.findings[0]))) == {
        "accept": ["rank 1 at UPDATE orders #0a1b2c | stale orders.paid"]
    }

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
        result.add(
            replace(
                wrong(change),
                actions=[ActionResult(name, False)],
                app="api",
                severity=Severity.NOT_ATOMIC,
                cause=other_cause(name),
            )
        )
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


@pytest.mark.parametrize(("language", "sentence"), [("en", "lock:a never pauses for 10 s"), ("zh", "从不停顿 10 秒")])
def test_every_report_states_the_assumption_and_names_the_lesson(language: str, sentence: str) -> None:
    broken = Assumption(Anomaly.EXPIRED_LEASE, "lock:a", 10)
    found = Finding(1, replace(wrong(STALE), assumption=broken, cause=CAUSE._replace(anomaly=broken.anomaly)))
    result, context = Result("shop", findings=[found]), Context()
    context.run(LANGUAGE.set, language)
    data = [str(json.loads(context.run(report.render, result))) for report in (json_report, sarif)]
    for report in context.run(text.finding, found), context.run(html.render, [result]), *data:
        assert sentence in report
        assert "demo optimistic" in " ".join(report.split())
    assert text.acceptance(found) == ['accept = ["assume | expired_lease | lock:a | 10 s"]']


def test_the_json_has_both_versions_of_a_stale_row() -> None:
    report = json.loads(json_report.render(Result("shop", findings=[Finding(1, wrong(STALE))])))
    (finding,) = report["findings"]
    (change,) = finding["changes"]
    assert (change["expected"]["paid"], change["actual"]["paid"]) == ("true", "false")


DOUBTFUL = ExperimentOutcome(
    "refusal", "web: COMMIT", Verdict.DOUBTFUL, excuses=[Excuse(Tolerance.QUEUE, LOGGED)], replay="explore --replay 1f"
)
DOUBT_LINE = "doubt | queue | extra errors"


def test_equal_doubts_are_one_in_every_report() -> None:
    result = Result("shop", [DOUBTFUL, replace(DOUBTFUL, fault="lost response")])
    assert exit_status(result, allows_partial=True) == 3
    closing = text.closing(result)
    assert closing.count("DOUBT") == 1
    assert all(part in closing for part in ("extra row errors", "--replay 1f", f'accept = ["{DOUBT_LINE}"]'))
    assert closing.endswith(", 1 doubt")
    report = json.loads(json_report.render(result))
    assert (report["complete"], report["gaps"], report["findings"]) == (True, [], [])
    assert [(doubt["accept"], len(doubt["others"])) for doubt in report["doubts"]] == [([DOUBT_LINE], 1)]
    (note,) = json.loads(sarif.render(result))["runs"][0]["results"]
    assert (note["ruleId"], note["level"]) == ("doubt/queue", "note")
    assert len(ElementTree.fromstring(junit.render([result])).findall(".//error[@type='doubt']")) == 1
    context = Context()
    context.run(LANGUAGE.set, "zh")
    assert "疑点 1：空闲 worker" in context.run(html.render, [result])


@pytest.mark.parametrize(
    ("known", "verdict"),
    [
        (Known(accepted=[DOUBT_LINE]), Verdict.ACCEPTED),
        (Known(baseline=[DOUBT_LINE]), Verdict.KNOWN),
        (Known(accepted=["doubt | queue | extra orders", "doubt | session | extra errors"]), Verdict.DOUBTFUL),
    ],
)
def test_only_its_own_line_settles_a_doubt(known: Known, verdict: Verdict) -> None:
    assert known.judge(DOUBTFUL).verdict is verdict


def test_an_accepted_finding_covers_no_other_damage_and_no_guess() -> None:
    judge = Known(text.accept_lines(Finding(1, wrong(UNSENT)))).judge
    assert judge(wrong(UNSENT)).verdict is Verdict.ACCEPTED
    assert judge(wrong(UNSENT, STALE)).verdict is Verdict.WRONG
    assert judge(replace(wrong(UNSENT), failure="the check has failed")).verdict is Verdict.WRONG
    assert judge(replace(wrong(UNSENT), excuses=DOUBTFUL.excuses)).verdict is Verdict.DOUBTFUL


def test_further_damage_is_a_finding_of_its_own() -> None:
    result = Result("shop")
    for outcome in (wrong(UNSENT), wrong(UNSENT, STALE)):
        result.add(outcome)
    assert [found.outcome.damaged for found in result.findings] == [{"events"}, {"events", "orders"}]


def test_the_routes_that_meet_one_deletion_share_a_finding() -> None:
    result = Result("shop")
    for route, table in ("a", "users"), ("b", "users"), ("c", "teams"):
        operation = Operation(Point("web", "postgres", "DELETE", table), Request("DELETE", {}))
        deletion = Event("web", "postgres", "DELETE", request="B", operation=operation, role=Role.DELETE)
        result.add(replace(wrong(), cause=other_cause(route)._replace(anomaly=Anomaly.DELETED_ROW), events=[deletion]))
    assert [len(found.outcomes) for found in result.findings] == [2, 1]


def test_outdated_lines_get_replacements_that_match() -> None:
    old_accept = "rank 1 at UPDATE orders #0a1b2c"
    (old_known,) = lines_of(replace(wrong(STALE), severity=Severity.WRONG_DATA))
    finding = Finding(1, Known([old_accept], [old_known]).judge(wrong(STALE)))
    assert f'"{old_accept}" no longer matches' in text.finding(finding)
    new = text.replacements(finding)
    assert Known(accepted=new[old_accept]).judge(wrong(STALE)).verdict is Verdict.ACCEPTED
    assert Known(baseline=new[old_known]).judge(wrong(STALE)).verdict is Verdict.KNOWN

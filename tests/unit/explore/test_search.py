"""The plan, the replays and the report of a search, for tests whose runs are given."""

import re
import threading
from collections.abc import Callable, Sequence
from pathlib import Path
from xml.etree import ElementTree

import pytest

from quorate.explore import plan, report
from quorate.explore.plan import Fault, Kind, Target
from quorate.explore.search import Options, Result, search
from quorate.explore.state import State
from quorate.explore.subject import Ending, RuleFields, Run
from quorate.faults.request_log import LoggedRequest

TEST, WORKER = 10, 11


def request(operation: str, path: str, outcome: str = "", pid: int = TEST) -> LoggedRequest:
    write = not operation.startswith("get")
    return LoggedRequest(0, "zookeeper", "zookeeper/1", pid, "", operation, {"path": [path]}, write, outcome, "")


def planned(
    *recordings: Sequence[LoggedRequest], kind: Kind = Kind.LOST_RESPONSE, everything: bool = False
) -> list[str]:
    runs = [Run(Ending.PASSED, requests=requests, pid=TEST) for requests in recordings]
    faults = plan.faults(runs, all_requests=everything, late=1)
    return [str(fault).partition("zookeeper ")[2] for fault in faults if fault.kind is kind]


def test_the_first_and_the_last_write_that_every_recording_has_get_faults() -> None:
    read, write = request("getData", "/a"), request("setData", "/a")
    assert planned([read, *[write] * 9], [read, *[write] * 7]) == ["setData path=/a #1", "setData path=/a #7"]
    assert len(planned([read, write, write, write], everything=True)) == 4


def test_a_rejected_write_gets_no_fault_but_counts_for_skip() -> None:
    assert planned([request("create", "/a", "NO_NODE"), request("create", "/a")]) == ["create path=/a #2"]


def test_random_and_numbered_names_become_patterns() -> None:
    def recording(word: str) -> list[LoggedRequest]:
        paths = [f"/run-{word}/x", "/v2/[a]", "/seat-1", "/seat-2", "/seat-3", "/lock-0000000000"]
        return [request("create", path) for path in paths]

    assert [text.removeprefix("create path=") for text in planned(recording("qzx"), recording("k3f"))] == [
        "/run-*/x #1",
        "/v2/[[]a] #1",
        "/seat-* #1",
        "/seat-* #3",
        "/lock-* #1",
    ]


def test_a_random_token_may_have_hyphens() -> None:
    assert planned([request("create", "/t/qz-x_k")], [request("create", "/t/k3f")]) == ["create path=/t/* #1"]


def test_a_pattern_can_be_printed_and_pasted() -> None:
    assert planned([request("create", "/a\t\udcff\0b")]) == ["create path=/a???b #1"]


def test_only_workers_are_killed_and_counted() -> None:
    requests = [request("setData", "/a"), request("setData", "/a", pid=WORKER), request("setData", "/b", pid=0)]
    assert planned(requests, kind=Kind.KILL_BEFORE) == ["setData path=/a #1"]
    assert "setData path=/a #2" in planned(requests)


def test_only_a_sender_with_a_session_gets_an_expiry() -> None:
    def put(**names: list[str]) -> LoggedRequest:
        return request("PUT", "")._replace(service="consul", names=names)

    run = Run(Ending.PASSED, requests=[put(key=["a"]), put(key=["lock"], query=["acquire"]), put(key=["a"])], pid=TEST)
    faults = [fault for fault in plan.faults([run], all_requests=False, late=1) if fault.kind is Kind.EXPIRY]
    assert [(fault.rule["key"], fault.skip) for fault in faults] == [("a", 0), ("lock", 0)]


class Scripted:
    """A test with four writes. ``behavior`` gets each rule, and returns the outcome, or None if it does not fire."""

    name = "a test"

    def __init__(self, behavior: Callable[[RuleFields], Ending | None], pid: int = TEST) -> None:
        self.behavior = behavior
        self.requests = [request("setData", "/a", pid=pid)] * 4
        self.rules: list[RuleFields] = []

    def run(self, rule: RuleFields | None, limit: float) -> Run:
        self.rules.append(rule or {})
        outcome = self.behavior(rule or {})
        fired = bool(rule and outcome)
        return Run(outcome or Ending.PASSED, "AssertionError: \x1b<4>", self.requests, fired, 0.1, None, TEST)


def searched(subject: Scripted, options: Options | None = None) -> Result:
    return search(subject, options or Options(), lambda line: None)


def fails_at(*actions: str, outcome: Ending = Ending.ASSERTION_FAILED) -> Callable[[RuleFields], Ending]:
    return lambda rule: outcome if rule.get("action") in actions else Ending.PASSED


def test_faults_with_one_cause_are_one_finding_whose_rule_was_replayed() -> None:
    result = searched(subject := Scripted(fails_at("drop_response", "delay_response")))
    (finding,) = result.findings
    assert len(finding.others) == 2
    assert subject.rules[-2:] == [finding.trial.fault.rule, {}]
    assert ' zk.faults.drop_response("setData", path="/a"' in report.render(result, {"zookeeper": "zk"})
    suite = ElementTree.fromstring(report.junit(result))[0]
    assert (suite.get("failures"), suite.get("errors"), suite.get("skipped")) == ("3", "0", "0")


@pytest.mark.parametrize(
    ("outcome", "heading"),
    [(Ending.ERROR, "Not retried"), (Ending.STALLED, "Stalled"), (Ending.UNCLASSIFIED, "could not be classified")],
)
def test_other_failures_are_listed_but_are_no_finding(outcome: Ending, heading: str) -> None:
    result = searched(Scripted(fails_at("drop_response", outcome=outcome)))
    assert not result.findings
    assert heading in report.render(result)


def test_a_producer_is_killed_at_its_writes_and_not_at_its_start() -> None:
    start = request("InitProducerId", "", pid=WORKER)._replace(service="kafka", names={})
    run = Run(Ending.PASSED, requests=[start, start._replace(operation="EndTxn")], pid=TEST)
    kills = [fault for fault in plan.faults([run], all_requests=False, late=1) if fault.kind in plan.KILLS]
    assert {fault.target.operation for fault in kills} == {"EndTxn"}


def test_a_failure_that_is_not_classified_is_no_clean_result() -> None:
    result = searched(Scripted(fails_at("drop_response", outcome=Ending.UNCLASSIFIED)))
    assert "No wrong outcome" not in report.render(result)
    assert ElementTree.fromstring(report.junit(result))[0].get("errors") == "2"


class Retrying:
    """A test that retries after each second. It has one outcome if a response outlasts all retries, and one if not."""

    name = "test"

    def __init__(self, held: Ending, released: Ending) -> None:
        self.held, self.released = held, released

    def run(self, rule: RuleFields | None, limit: float) -> Run:
        first = request("setData", "/a")
        if not rule or "ms" not in rule:
            return Run(Ending.PASSED, "", [first], bool(rule), pid=TEST)
        requests = [first._replace(fault="delay_response"), first._replace(time=1), first._replace(time=2)]
        return Run(self.held if int(str(rule["ms"])) > 3000 else self.released, "", requests, True)


def test_a_late_response_that_outlasts_all_retries_is_tried_until_the_first() -> None:
    (finding,) = search(Retrying(Ending.ERROR, Ending.ASSERTION_FAILED), Options(), print).findings
    assert finding.trial.fault.rule["ms"] == 1100


def test_a_shorter_delay_hides_no_failure_that_is_not_classified() -> None:
    assert search(Retrying(Ending.UNCLASSIFIED, Ending.PASSED), Options(), print).status == 3


def test_a_failure_that_does_not_recur_is_no_finding() -> None:
    outcomes = iter([Ending.PASSED, Ending.PASSED, Ending.ASSERTION_FAILED])
    result = searched(Scripted(lambda rule: next(outcomes, Ending.PASSED)))
    assert (len(result.findings), len(result.unconfirmed)) == (0, 1)


@pytest.mark.parametrize(("passes", "error"), [(0, "fails without any fault"), (1, "passed once"), (3, "no longer")])
def test_a_test_that_fails_without_faults_is_an_error(passes: int, error: str) -> None:
    outcomes = iter([Ending.PASSED] * passes)
    result = searched(Scripted(lambda rule: next(outcomes, Ending.ASSERTION_FAILED)))
    assert error in result.error
    assert not result.findings


def test_the_report_of_an_error_expands_the_tabs_of_the_failure() -> None:
    result = searched(Scripted(lambda rule: Ending.ASSERTION_FAILED))
    result.error += "\nFAIL\tshop"
    assert report.render(result).endswith("    FAIL    shop\n")


def test_a_test_that_fails_before_any_write_gets_a_hint() -> None:
    subject = Scripted(lambda rule: Ending.STALLED)
    assert "TLS" not in searched(subject).error
    subject.requests = []
    assert "TLS" in searched(subject).error


def test_a_test_without_requests_is_an_error() -> None:
    subject = Scripted(fails_at())
    subject.requests = []
    assert "sends no request" in searched(subject).error


def test_a_fault_that_is_not_reached_moves_to_an_earlier_request_and_never_passes() -> None:
    result = searched(Scripted(lambda rule: None if rule.get("skip") == 3 or "ms" in rule else Ending.PASSED))
    assert [trial.fault.skip for trial in result.trials if trial.fault.kind is Kind.LOST_RESPONSE] == [0, 2]
    assert result.trials[-1].verdict == "not reached"
    assert f"under {len(result.trials) - 1} of {len(result.trials)} faults" in report.summary(result)


def test_a_search_that_reaches_no_fault_is_an_error() -> None:
    assert "None of the" in searched(Scripted(lambda rule: None)).error


def test_runs_that_collide_fall_back_to_one_job() -> None:
    caller = threading.current_thread()
    subject = Scripted(lambda rule: Ending.PASSED if threading.current_thread() is caller else Ending.ASSERTION_FAILED)
    result = searched(subject, Options(jobs=4))
    assert {trial.verdict for trial in result.trials} == {"passed"}
    assert "one ran at a time" in result.notes[0]


def test_a_budget_that_leaves_no_fault_is_an_error() -> None:
    result = searched(Scripted(fails_at()), Options(budget=1e-9))
    assert (result.runs, result.trials) == (2, [])
    assert "time budget" in result.error


@pytest.mark.parametrize("action", ["error", "delay_response"])
def test_the_runs_before_an_interruption_are_kept(action: str) -> None:
    interrupted = threading.Event()

    def behavior(rule: RuleFields) -> Ending:
        if rule.get("action") == action:
            interrupted.set()
            raise OSError("Ctrl-C has also stopped the cluster")
        return Ending.PASSED

    result = searched(Scripted(behavior), Options(stopped=interrupted.is_set))
    assert {trial.verdict for trial in result.trials} == {"passed"}
    assert "The search was interrupted." in report.render(result)


@pytest.mark.parametrize(
    ("outcome", "sender", "verdict"),
    [
        (Ending.ERROR, WORKER, "not restarted"),
        (Ending.ERROR, WORKER + 1, "error surfaced"),
        (Ending.UNCLASSIFIED, WORKER, "not classified"),  # After a dual write, the new worker has nothing to send.
    ],
)
def test_a_kill_that_ends_the_test_prevents_no_other_kill(outcome: Ending, sender: int, verdict: str) -> None:
    def behavior(rule: RuleFields) -> Ending:
        if rule.get("action") != "kill_client":
            return Ending.PASSED
        return Ending.ASSERTION_FAILED if rule.get("skip") else outcome

    subject = Scripted(behavior, pid=WORKER)
    subject.requests = [subject.requests[0]._replace(fault="kill_client"), request("setData", "/a", pid=sender)]
    result = searched(subject)
    assert result.findings
    assert {trial.verdict for trial in result.trials} == {"passed", "wrong outcome", verdict}


def test_each_recipe_exists() -> None:
    headings = re.findall(
        r"^## (.*)", (Path(__file__).parents[3] / "docs/testing/recipes.md").read_text(), re.MULTILINE
    )
    kafka = [Target("kafka", operation, ()) for operation in ("Produce", "OffsetCommit", "EndTxn")]
    for target in (*kafka, Target("zookeeper", "create", ()), Target("redis", "SET", ())):
        for kind in Kind:
            assert set(report.recipes(Fault(kind, target, {}, 0))) <= set(headings)


def test_a_state_that_could_not_be_read_after_a_fault_is_reported() -> None:
    class Unreadable:
        name = "test"

        def run(self, rule: RuleFields | None, limit: float) -> Run:
            final = State(unread=[("kafka", "it is down")] if rule else [])
            return Run(Ending.PASSED, "", [request("setData", "/a")], bool(rule), state=final, pid=TEST)

    text = report.render(search(Unreadable(), Options(), print))
    assert "The final state of kafka was not compared (after lost response at zookeeper setData" in text

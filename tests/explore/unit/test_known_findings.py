"""A line of ``accept`` or of the baseline covers its own finding, and nothing else."""

from dataclasses import replace
from pathlib import Path

import pytest
from tests.explore.support.observations import row, trained

from quorate.errors import UsageError
from quorate.explore.common.data import ActionResult, Change, ChangeKind, DataEntry, Difference, EntryKind, Observation
from quorate.explore.explain import known_findings
from quorate.explore.explain.causes import Anomaly, Assumption, Cause
from quorate.explore.explain.findings import ExperimentOutcome, Result, Severity, Verdict
from quorate.explore.explain.known_findings import Known, accept_line, doubt_lines, lines_of
from quorate.explore.judge.tolerances import Excuse, Tolerance
from quorate.explore.secrets import MASK

MISSING = Change(ChangeKind.MISSING, row("orders", id=1))
LOST = ExperimentOutcome(
    "refusal",
    "web: COMMIT",
    Verdict.WRONG,
    [ActionResult("pay", True)],
    difference=Difference((MISSING,), ("pay",)),
    cause=Cause(Anomaly.LOST_WORK, "web: COMMIT", "abc123"),
)


def verdict(outcome: ExperimentOutcome, *accepted: str) -> Verdict:
    return Known(accepted).judge(outcome).verdict


def test_accept_covers_no_other_cause() -> None:
    line = accept_line([LOST])
    assert verdict(LOST, line) is Verdict.ACCEPTED
    assert verdict(LOST, line.replace(LOST.cause.id, "000000")) is Verdict.WRONG


def paused(lock: str, seconds: int = 10) -> ExperimentOutcome:
    return replace(LOST, assumption=Assumption(Anomaly.EXPIRED_LEASE, lock, seconds))


def test_an_assumption_covers_no_other_lock_no_shorter_lease_and_no_other_experiment() -> None:
    line = accept_line([paused("lock:a")])
    assert line == "assume | expired_lease | lock:a | 10 s"
    for known, covered in (Known([line]), Verdict.ACCEPTED), (Known(baseline=[line]), Verdict.KNOWN):
        assert {known.judge(paused("lock:a", seconds)).verdict for seconds in (10, 30)} == {covered}
        assert {known.judge(one).verdict for one in (paused("lock:b"), paused("lock:a", 9), LOST)} == {Verdict.WRONG}


def test_each_assumption_has_one_finding_which_hides_no_other() -> None:
    elsewhere = replace(paused("lock:a"), cause=LOST.cause._replace(id="000000"))
    result = Result("shop")
    for outcome in paused("lock:a"), elsewhere, paused("lock:b"), LOST:
        result.add(outcome)
    assert [len(found.outcomes) for found in result.findings] == [2, 1, 1]


def test_a_harmless_failed_read_covers_no_other_damage() -> None:
    harmless = replace(LOST, assumption=Assumption(Anomaly.FAILED_READ, "users"))
    harmful = replace(harmless, difference=Difference((Change(ChangeKind.EXTRA, row("payouts", id=1)),), ("pay",)))
    assert accept_line([harmless]) == "assume | failed_read | users | missing orders"
    assert [verdict(one, accept_line([harmless])) for one in (harmless, harmful)] == [Verdict.ACCEPTED, Verdict.WRONG]
    assert {verdict(one, accept_line([harmless, harmful])) for one in (harmless, harmful)} == {Verdict.ACCEPTED}
    baseline = Known(baseline=lines_of(harmless))
    assert [baseline.judge(one).verdict for one in (harmless, harmful)] == [Verdict.KNOWN, Verdict.WRONG]
    result = Result("shop")
    for outcome in harmless, harmful:
        result.add(outcome)
    assert len(result.findings) == 2


def test_accept_covers_no_worse_rank() -> None:
    milder = replace(LOST, severity=Severity.WRONG_DATA)
    assert verdict(milder, accept_line([LOST])) is Verdict.ACCEPTED
    assert verdict(LOST, accept_line([milder])) is Verdict.WRONG


def test_a_failed_check_is_never_accepted_and_needs_its_own_baseline_line() -> None:
    failed = replace(LOST, failure="the total is wrong")
    assert verdict(failed, accept_line([failed])) is Verdict.WRONG
    assert Known(baseline=lines_of(LOST)).judge(failed).verdict is Verdict.WRONG
    assert Known(baseline=lines_of(failed)).judge(failed).verdict is Verdict.KNOWN


def test_the_line_of_a_wrong_response_covers_no_wrong_data() -> None:
    response = Change(ChangeKind.EXTRA, DataEntry(EntryKind.RESPONSE, "response to pay", {"status": "500"}))
    known = lines_of(replace(LOST, difference=Difference((response,), ())))
    assert known == {"lost or doubled data | fault in pay | responses"}
    assert Known(baseline=known).judge(LOST).verdict is Verdict.WRONG


def test_a_masked_secret_stands_for_one_word() -> None:
    known = Known(baseline=[f"lost or doubled data | fault in {MASK} | missing orders"])
    assert known.judge(LOST).verdict is Verdict.KNOWN
    assert known.judge(replace(LOST, actions=[ActionResult("pay twice", True)])).verdict is Verdict.WRONG


def test_only_the_unlisted_guesses_remain() -> None:
    listed, unlisted = (Excuse(tolerance, MISSING) for tolerance in (Tolerance.QUEUE, Tolerance.SESSION))
    outcome = replace(LOST, verdict=Verdict.PASSED, difference=None, excuses=[listed, unlisted])
    judged = Known(doubt_lines([listed])).judge(outcome)
    assert (judged.verdict, judged.guesses) == (Verdict.DOUBTFUL, [unlisted])


def test_a_baseline_keeps_its_comments_and_lines(tmp_path: Path) -> None:
    path, doubt = tmp_path / "known.txt", "doubt | queue | extra jobs"
    known_findings.add(path, [doubt])
    path.write_text(f"{path.read_text()}\n# {min(lines_of(LOST))}\n")
    assert known_findings.read(path) == {doubt}
    known_findings.add(path, lines_of(LOST))
    assert known_findings.read(path) == {doubt, *lines_of(LOST)}


def test_a_bad_baseline_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "known.txt"
    with pytest.raises(UsageError, match="add --update-baseline"):
        known_findings.read(path)
    with pytest.raises(UsageError, match="--baseline"):
        known_findings.add(path / "missing", [])
    path.write_text("\nanything\n")
    with pytest.raises(UsageError, match=r"known\.txt:2: expected a comment"):
        known_findings.read(path)


def answer(name: str, number: int, status: int = 200) -> ActionResult:
    fields = {"status": str(status), "body": str(number)}
    return ActionResult(name, status < 400, DataEntry(EntryKind.RESPONSE, f"response to {name}", fields))


SERIAL = Observation([answer("pay", 1), answer("ship", 2)], [], [answer("show", 2)])
LOGGED = SERIAL._replace(data=[row("log", id=1)])


@pytest.mark.parametrize(
    ("worse", "item"),
    [
        (LOGGED._replace(actions=[answer("pay", 1), answer("ship", 1)]), "wrong response to ship"),
        (LOGGED._replace(actions=[answer("pay", 1), answer("ship", 2, 500)]), "server error"),
        (LOGGED._replace(later_reads=[answer("show", 1)]), "wrong later response to show"),
    ],
)
def test_accepted_data_covers_no_wrong_response_of_its_race(worse: Observation, item: str) -> None:
    checker = trained([], [SERIAL], is_race=True)
    harmless, harmful = (replace(LOST, difference=checker.compare(each).difference) for each in (LOGGED, worse))
    assert verdict(harmful, accept_line([harmless])) is Verdict.WRONG
    assert accept_line([harmful]) == f"{accept_line([harmless])} | {item}"
    assert verdict(harmful, accept_line([harmful])) is Verdict.ACCEPTED


def test_accepted_data_covers_no_impossible_success() -> None:
    both = replace(LOST, difference=Difference((MISSING,), ("pay", "pay"), impossible=("pay", "pay")))
    assert verdict(both, accept_line([LOST])) is Verdict.WRONG

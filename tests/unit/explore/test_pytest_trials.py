"""The rules and the verdicts in the search of a pytest test."""

from collections.abc import Iterable
from itertools import chain, repeat

import pytest

from quorate.explore.findings import Result, Verdict
from quorate.explore.plan import Kind
from quorate.explore.under_pytest.endings import Ending
from quorate.explore.under_pytest.rules import PytestRun, RuleFields, rules
from quorate.explore.under_pytest.single_run import ending_of
from quorate.explore.under_pytest.trials import PytestOptions, PytestSearch
from quorate.faults.request_log import LoggedRequest

pytestmark = pytest.mark.slow

POP = LoggedRequest(0, "redis", "redis/1", 1, "", "LPOP", {"key": ["jobs"]}, True, "", "")
PASSED = PytestRun(Ending.PASSED, requests=[POP], fired=True, pid=1)
FAILED = PASSED._replace(ending=Ending.ASSERTION_FAILED, failure="AssertionError: 2")


def planned(kind: Kind, field: str, *requests: LoggedRequest) -> list[object]:
    run = PASSED._replace(requests=requests)
    return [rule[field] for experiment, rule in rules(run, run).items() if experiment.kind is kind]


def test_a_write_without_effect_gets_no_fault_but_counts_for_skip() -> None:
    assert planned(Kind.LOST_RESPONSE, "skip", POP._replace(ineffective=True), POP._replace(outcome="ERR"), POP) == [2]


def test_only_child_processes_are_killed_and_counted() -> None:
    assert planned(Kind.KILL_BEFORE, "skip", POP, POP._replace(pid=2)) == [0]


def test_a_pattern_matches_in_every_run_and_can_be_pasted() -> None:
    assert planned(Kind.LOST_RESPONSE, "key", POP._replace(names={"key": ["[job]\n:17"]})) == ["[[]job]?:*"]


class Scripted:
    """A test whose runs end as given, and then pass."""

    name = "test"

    def __init__(self, plain: Iterable[PytestRun], faulty: Iterable[PytestRun]) -> None:
        self.fixture_of = {"redis": "redis"}
        self._plain, self._faulty = chain(plain, repeat(PASSED)), chain(faulty, repeat(PASSED))

    def run(self, rule: RuleFields | None, limit: float) -> PytestRun:
        return next(self._faulty if rule else self._plain)


def search(plain: Iterable[PytestRun] = (), faulty: Iterable[PytestRun] = (), jobs: int = 1) -> Result:
    return PytestSearch(Scripted(plain, faulty), PytestOptions(jobs), lambda _: None).run()


def test_faults_with_one_cause_are_one_finding() -> None:
    (finding,) = search(faulty=repeat(FAILED)).findings
    assert finding.trial.replay == 'redis.faults.drop_response("LPOP", key="jobs", application=True)'
    assert finding.others


def test_a_failure_that_does_not_recur_is_no_finding() -> None:
    result = search(faulty=[FAILED])
    assert result.having(Verdict.UNCONFIRMED)
    assert not result.findings


@pytest.mark.parametrize("passes", [0, 1, 2])
def test_a_test_that_fails_without_faults_is_an_error(passes: int) -> None:
    result = search([PASSED] * passes + [FAILED], repeat(FAILED))
    assert FAILED.failure in result.error
    assert not result.findings


def test_a_fault_at_an_empty_poll_is_not_reached() -> None:
    missed = PASSED._replace(requests=[POP._replace(ineffective=True, fault="drop_response"), POP])
    assert search(faulty=repeat(missed)).error == "no fault was reached"


def test_runs_that_collide_fall_back_to_one_job() -> None:
    result = search([PASSED, FAILED], jobs=2)
    assert "one ran at a time" in result.notes[0]
    assert not result.error


@pytest.mark.parametrize(
    ("code", "phase", "expected"),
    [
        ("raise OSError('AssertionError: no')", "call", Ending.ERROR),
        ("assert 1 == 2", "call", Ending.ASSERTION_FAILED),
        ("assert 1 == 2", "setup", Ending.UNKNOWN),
        ("pytest.fail('twice')", "call", Ending.ASSERTION_FAILED),
        ("pytest.fail('Timeout >1s')", "call", Ending.UNKNOWN),
        ("raise ExceptionGroup('', [AssertionError()])", "call", Ending.ASSERTION_FAILED),
        ("raise ExceptionGroup('', [OSError(), AssertionError()])", "call", Ending.UNKNOWN),
        ("try: 1 / 0\nexcept Exception: pytest.fail('x')", "call", Ending.UNKNOWN),
        ("exec(compile('assert False', '/site-packages/kafka/conn.py', 'exec'))", "call", Ending.ERROR),
    ],
)
def test_the_ending_comes_from_the_exception(code: str, phase: str, expected: Ending) -> None:
    with pytest.raises((Exception, pytest.fail.Exception)) as raised:
        exec(code)
    assert ending_of(raised.value, phase)[0] is expected

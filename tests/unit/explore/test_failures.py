"""The verdicts on the output of test frameworks.

The files in ``outputs`` are real, apart from paths and log lines. In many, a worker fails first, in the other way.
"""

from pathlib import Path

import pytest

from quorate.explore import failures
from quorate.explore.subject import Ending

OUTPUTS = sorted((Path(__file__).parent / "outputs").iterdir())


def classify(output: str, alone: bool = True) -> tuple[Ending, str]:
    return failures.read("/nonexistent", 0, output, clients={0} if alone else {0, 1}) or (Ending.UNCLASSIFIED, "")


@pytest.mark.parametrize("path", OUTPUTS, ids=[path.stem for path in OUTPUTS])
def test_real_output(path: Path) -> None:
    endings = {".assertion": Ending.ASSERTION_FAILED, ".error": Ending.ERROR, ".unknown": Ending.UNCLASSIFIED}
    outcome, text = classify(path.read_text("utf-8"))
    assert outcome is endings[path.suffixes[0]], text
    assert "worker" not in text


@pytest.mark.parametrize(
    "output",
    [
        "",
        "retrying after AssertionError\n",
        "  ● pays\n\n    expect(received).resolves.toBe()\n\n    Received promise rejected instead of resolved\n",
        "--- FAIL: TestPay (0.00s)\n    pay_test.go:9: kafka: broker not available\nFAIL\n",
        "--- FAIL: TestPay (0.00s)\n    pay_test.go:9: Pay() = EOF, want nil\nFAIL\n",
        "--- FAIL: TestPay (0.00s)\n    pay_test.go:8: got 1 of expected 3\n    pay_test.go:9: EOF\nFAIL\n",
        "--- FAIL: TestPay (0.00s)\n    a_test.go:8: Pay: EOF\n    a_test.go:9:\n        \tError:  \tNot equal:\n",
        "--- FAIL: TestPay (0.00s)\n    a_test.go:9:\n        \tError:  \tCondition never satisfied\n",
        "T > pays FAILED\n    org.mockito.exceptions.verification.NeverWantedButInvoked:\n        at T.a(T.java:2)\n",
        "T > pays FAILED\n    java.lang.AssertionError at T.java:2\n\n1 test completed, 1 failed\n",
        "1) pays(T)\norg.a.TimeoutException\n\tat T.a(T.java:2)\nCaused by: java.lang.AssertionError\n",
        "1) pays(T)\njava.lang.AssertionError: lost\n\tat org.junit.Assert.fail(Assert.java:89)\n\tat T.a(T.java:2)\n",
        'Exception in thread "main" java.lang.AssertionError\n\tat T.main(T.java:2)\nCaused by: java.io.IOException\n',
    ],
)
def test_what_could_be_either_is_not_classified(output: str) -> None:
    assert classify(output)[0] is Ending.UNCLASSIFIED


@pytest.mark.parametrize("framework", ["node-tap", "node-spec", "jest", "mocha", "vitest", "junit", "pytest", "cargo"])
def test_an_assertion_after_another_tests_error_proves_nothing(framework: str) -> None:
    assertion, error = (path.read_text("utf-8") for path in OUTPUTS if path.name.startswith(f"{framework}."))
    assert classify(error + assertion)[0] is Ending.UNCLASSIFIED
    assert classify(assertion + error)[0] is Ending.ASSERTION_FAILED


@pytest.mark.parametrize(
    ("message", "expected"),
    [
        ("assertion failed: total == 60", Ending.ASSERTION_FAILED),
        ("assertion failed: pay().is_ok()", Ending.UNCLASSIFIED),
        ("assertion `left == right` failed\n  left: Err(Lost)\n right: Ok(60)", Ending.UNCLASSIFIED),
        ("called `Result::unwrap()` on an `Err` value: Any { .. }", Ending.UNCLASSIFIED),
        ("the message of assert! or of expect", Ending.UNCLASSIFIED),
    ],
)
def test_a_panic_in_rust(message: str, expected: Ending) -> None:
    start = "---- pays stdout ----\nError: only logged\n"
    assert classify(f"{start}\nthread 'pays' panicked at t.rs:2:4:\n{message}\n")[0] is expected
    assert classify(f"{start}\n\nfailures:\n")[0] is Ending.ERROR


def test_an_unexpected_error_in_go_has_surfaced() -> None:
    output = "--- FAIL: TestPay (0.27s)\n    pay_test.go:35: unexpected error: kafka server: Message was too large\n"
    assert classify(output) == (Ending.ERROR, "unexpected error: kafka server: Message was too large")
    assert classify(output + "    pay_test.go:38: got 2, want 1\n")[0] is Ending.UNCLASSIFIED


def test_a_java_message_of_several_lines_is_shown_and_hides_no_cause() -> None:
    (output,) = (path.read_text("utf-8") for path in OUTPUTS if path.name.startswith("maven-assertj"))
    assert "to contain only once" in classify(output)[1]
    with_cause = output.replace("\n\tat ", "\n\tat T.a(T.java:1)\nCaused by: java.io.IOException\n\tat ", 1)
    assert classify(with_cause)[0] is Ending.UNCLASSIFIED


def test_surefire_knows_the_subclasses_of_an_assertion() -> None:
    output = "[ERROR] T.a -- Time elapsed: 1 s <<< {}!\norg.shop.PaidTwice: 2\n\tat T.a(T.java:2)\n"
    assert [classify(output.format(kind))[0] for kind in ("FAILURE", "ERROR")] == [
        Ending.ASSERTION_FAILED,
        Ending.ERROR,
    ]


@pytest.mark.parametrize(
    ("output", "expected"),
    [
        ("AssertionError: 70\n", Ending.UNCLASSIFIED),
        ("✖ pays (2ms)\n", Ending.UNCLASSIFIED),
        ("..F", Ending.UNCLASSIFIED),
        ("retrying\n", Ending.STALLED),
    ],
)
def test_a_failure_that_keeps_the_process_alive_is_no_stall(output: str, expected: Ending) -> None:
    assert failures.verdict(None, output, None, 30)[0] is expected


def test_a_java_stack_trace_may_be_that_of_a_worker() -> None:
    assert classify('Exception in thread "main" java.lang.AssertionError\n', alone=False)[0] is Ending.UNCLASSIFIED


@pytest.mark.parametrize(
    ("status", "output"),
    [
        (137, ""),
        (-9, ""),
        (1, "signal: killed\nFAIL\tpay\t0.011s\n"),
        (1, "  exitCode: ~\n  signal: 'SIGKILL'\n  error: 'test failed'\n"),
        (1, "test at a.test.mjs:1:1\n✖ a.test.mjs (419.714241ms)\n  'test failed'\n"),
        (1, "Caused by: Error: Worker exited unexpectedly\n"),
        (101, "  process didn't exit successfully: `pay-1f` (signal: 9, SIGKILL: kill)\n"),
        (1, "[ERROR] Process Exit Code: 137\n"),
        (2, "make: *** [Makefile:2: test] Killed\n"),
        (2, "make: *** [Makefile:4: test] Error 137\n"),
    ],
)
def test_a_launcher_reports_that_the_test_was_killed(status: int, output: str) -> None:
    assert failures.reports_a_kill(status, output)


@pytest.mark.parametrize(
    "output", ["Killed\n", "signal: killed\n--- FAIL: TestPay (0.00s)\n", "worker: SIGKILL, 137\n"]
)
def test_a_killed_worker_is_no_killed_test(output: str) -> None:
    assert not failures.reports_a_kill(1, output)

"""The verdicts on the output of test frameworks.

The files in ``outputs`` are real. In most, a worker fails first, and in the other way than the test.
"""

from pathlib import Path

import pytest

from quorate.explore.failures import classify
from quorate.explore.subject import Ending

OUTPUTS = sorted((Path(__file__).parent / "outputs").iterdir())


@pytest.mark.parametrize("path", OUTPUTS, ids=[path.stem for path in OUTPUTS])
def test_real_output(path: Path) -> None:
    expected = Ending.ASSERTION_FAILED if ".assertion" in path.name else Ending.ERROR
    outcome, text = classify(path.read_text("utf-8"))
    assert outcome is (Ending.UNCLASSIFIED if path.stem == "go.error" else expected), text
    assert "worker" not in text


@pytest.mark.parametrize(
    "output",
    [
        "",
        "retrying after AssertionError\n",
        "--- FAIL: TestPay (0.00s)\n    pay_test.go:9: kafka: broker not available\nFAIL\n",
        "--- FAIL: TestPay (0.00s)\n    pay_test.go:9: Pay() = EOF, want nil\nFAIL\n",
        "thread 'pays' panicked at src/lib.rs:3:5:\nthe balance is 70\n",
    ],
)
def test_what_could_be_either_is_not_classified(output: str) -> None:
    assert classify(output)[0] is Ending.UNCLASSIFIED


@pytest.mark.parametrize("framework", ["node-tap", "node-spec", "jest", "junit", "pytest"])
def test_an_assertion_after_another_tests_error_proves_nothing(framework: str) -> None:
    assertion, error = (path.read_text("utf-8") for path in OUTPUTS if path.name.startswith(f"{framework}."))
    assert classify(error + assertion)[0] is Ending.ERROR
    assert classify(assertion + error)[0] is Ending.ASSERTION_FAILED


def test_an_assertion_in_a_library_is_an_error() -> None:
    output = 'Traceback (most recent call last):\n  File "/site-packages/client/io.py", line 1, in f\nAssertionError\n'
    assert classify(output)[0] is Ending.ERROR

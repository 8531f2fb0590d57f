"""Tells a failed assertion from another error, in the output of a test command that has failed.

The output also has the tracebacks of workers that the test has restarted. So a test framework's own report decides, and
without one, only the last uncaught exception does. What is not recognized stays unclassified.
"""

import re
from textwrap import dedent
from typing import Final

from quorate.explore.subject import Ending

_LINES: Final = 8
_COLOR: Final = re.compile(r"\x1b\[[0-9;]*[A-Za-z]|\r")
_JAVA: Final = r"(?:[a-z]\w*\.)+[A-Z][\w$]*"
_REPORTS: Final = (
    # pytest, without Quorate's plugin: the last "E" lines of a test, before its captured output
    r"^((?:E .*\n)+)(?:\n?(?:\S+:\d+: \w*\n))?(?=[-_=]{3,} |_ \S.* _$)",
    # unittest
    r"^(?:FAIL|ERROR): .*\n(?:.*\n)?-{70}\n(?:(?!={70}|-{70}).*\n)*  .*\n(\w.*\n(?:.+\n)*)",
    # node:test, with the reporters tap and spec
    r"^ *failureType: '(?!subtestsFailed)\w+'\n((?:(?! *(?:stack:|\.\.\.$)).*\n)+)",
    r"^test at .*\n✖ .*\n((?:(?! +at |test at ).*\n)+)",
    # Jest
    r"^  ● (?!Console).*\n\n((?:(?! +at |[ >]+\d+ \||  ● ).*\n)+)",
    # JUnit, under Maven, Gradle, its console launcher and JUnitCore
    rf"(?:<<< (?:FAILURE|ERROR)!\n| FAILED\n +|^ +=> |^\d+\) \S+\(\S+\)\n)({_JAVA}.*\n)",
    # Rust's test harness names the thread after the test
    r"^thread '(?!main'|<unnamed>|tokio-)[^']*'.* panicked at .*\n((?:(?!note: |stack backtrace).+\n)+)",
)
"""Each finds the failed tests in the report of one framework."""
_CRASHES: Final = (
    r"^(?:(Exception ignored|Exception in thread|future: |handle: ).*\n)?Traceback \(most recent call last\):\n"
    r"(?: .*\n)+(?P<text>\w.*\n)",
    # the first of an ExceptionGroup, after its causes
    r"^ +\+-+(?:\+-+)? 1 -+\n(?: +\|.*\n)* +\|  .*\n +\| (?P<text>\w.*\n)",
    r"^ *\^+\n\n?(?P<text>\w.*\n(?:(?! +at ).*\n){0,20})(?=(?:.*\n){1,200}?Node\.js v)",
    rf'^Exception in thread "main" (?P<text>{_JAVA}.*\n)',
    r"^thread 'main'.* panicked at .*\n(?P<text>(?:(?!note: |stack backtrace).+\n)+)",
    r"^(?P<text>panic: .*\n)",
)
"""Each finds the uncaught exceptions of one language. A first group marks one that did not end the process."""
_ASSERTION: Final = re.compile(
    r"\A(?:[\w.]+\.)?(?:Assertion(?:Failed)?Error|ComparisonFailure|MultipleFailuresError)\b"
    r"|\A(?:assert[ .(]|expect\(|assertion (?:`.*` )?failed)|^code: 'ERR_ASSERTION'",
    re.MULTILINE,
)
_ONLY_AN_ERROR: Final = re.compile(
    r"Unexpected exception thrown|Got unwanted (?:exception|rejection)|ifError got|\.not\.toThrow|\.is_ok\(\)"
    r"|Received promise rejected|Received unexpected error"
)
"""Assertions that only say that a call has failed."""
_DIED: Final = re.compile(r"^signal: 'SIG|\A'test failed'|worker process .* was terminated", re.MULTILINE)
"""The report of a test whose process has ended without a result."""
_RUST_ERROR: Final = re.compile(r"called `|.*: [A-Z]\w*(?: \{|\()")
_GO_MESSAGE: Final = re.compile(r"^ +\w+_test\.go:\d+: ?(.*\n(?: {8,}.*\n)*)", re.MULTILINE)
_GO_COMPARISON: Final = re.compile(r"\bgot\b.*\b(?:want|expected)|\b(?:want|expected).*\bgot\b| = .*[,;] want\b", re.S)
_GO_ERROR: Final = re.compile(r"\berr(?:or)?\b|\bnil\b|\bfailed\b", re.IGNORECASE)


def classify(output: str) -> tuple[Ending, str]:
    """Return the outcome of a command that has failed with this output, and the lines that show it."""
    if verdict := reported(output):
        return verdict
    output = _COLOR.sub("", output) + "\n"
    crashes = [match for crash in _CRASHES for match in re.finditer(crash, output, re.MULTILINE)]
    fatal = [match for match in crashes if match.re.groups == 1 or not match[1]]
    if not (last := max(fatal, key=re.Match.end, default=None)):
        return Ending.UNCLASSIFIED, tail(output)
    # An assertion inside a library is that library's error.
    frames = re.findall(r'File "(.*)", line', last[0])
    in_library = frames and re.search(r"-packages/(?!.*(?:test|assert))", frames[-1])
    return (Ending.ERROR, last["text"].strip()) if in_library else _verdict(last["text"], last.re.pattern)


def reported(output: str) -> tuple[Ending, str] | None:
    """Return the verdict on the first failure in a test framework's report. Later ones may be its consequences."""
    output = _COLOR.sub("", output) + "\n"
    if re.search(r"^ *--- FAIL: ", output, re.MULTILINE) and (verdict := _go(output)):
        return verdict
    for report in _REPORTS:
        if match := re.search(report, output, re.MULTILINE):
            return _verdict(match[1], report)
    return None


def tail(output: str) -> str:
    """Return the last lines that are not empty."""
    return "\n".join([line for line in _COLOR.sub("", output).splitlines() if line.strip()][-_LINES:])


def _verdict(text: str, source: str) -> tuple[Ending, str]:
    """Return the verdict on the failure that the expression ``source`` has found."""
    text = dedent(re.sub(r"(?m)^E ", "", text)).strip()
    if _ASSERTION.search(text):
        outcome = Ending.ERROR if _ONLY_AN_ERROR.search(text) else Ending.ASSERTION_FAILED
    elif _DIED.search(text) or ("panicked" in source and not _RUST_ERROR.match(text)):
        outcome = Ending.UNCLASSIFIED  # Rust prints the message of an assert! like that of any panic.
    else:
        outcome = Ending.ERROR
    return outcome, head(re.sub(r"\Aerror: (?:\|-\s+)?", "", text))


def head(text: str) -> str:
    """Return the first lines that are not empty."""
    return "\n".join([line for line in text.splitlines() if line.strip()][:_LINES])


def _go(output: str) -> tuple[Ending, str] | None:
    """Return the first failure. A Go test continues after one, so a later comparison may only be its consequence.

    ``t.Log``, ``t.Error(err)`` and ``t.Errorf`` print alike. So without testify, only the conventional "got …, want …"
    is taken for an assertion, and only if no other message precedes it.
    """
    for position, message in enumerate(_GO_MESSAGE.findall(output)):
        if testify := re.search(r"\tError: +\t(.*?)(?:\n\s*Test: |\Z)", message, re.DOTALL):
            text = head(re.sub(r"(?m)^\s+", "", testify[1]))
            is_error = _ONLY_AN_ERROR.search(text) or re.match(r"Expected nil, but got: .*(?i:err)", text)
            return Ending.ERROR if is_error else Ending.ASSERTION_FAILED, text
        if _GO_ERROR.search(message) or _GO_COMPARISON.search(message):
            is_certain = position == 0 and not _GO_ERROR.search(message)
            return Ending.ASSERTION_FAILED if is_certain else Ending.UNCLASSIFIED, head(message)
    return None

"""The verdict on a test command that has failed: only an assertion of the test itself is a wrong outcome.

The output also has the tracebacks of workers, so it does not say why the command has ended. The verdict comes from a
test framework's report, or from the command's script. Whatever else happens is not classified. A report can be
misread, so it shows a harmless error only if nothing in it looks like an assertion.
"""

import json
import os
import re
from collections.abc import Collection, Mapping
from pathlib import Path
from textwrap import dedent
from typing import Any, Final

from quorate.explore.startup import sitecustomize
from quorate.explore.subject import Ending

_LINES: Final = 8
_NODE_HOOK: Final = r"""if (process.env.QUORATE_EXPLORE_SCRIPT) return;
if (/\/(npm|npx|pnpm|yarn)(-cli)?(\.c?js)?$/.test(process.argv[1])) return;
const path = `${__dirname}/${process.pid}.${process.ppid}.uncaught`;
const report = (text) => { try { require("fs").writeFileSync(path, text); } catch {} };
process.env.QUORATE_EXPLORE_SCRIPT = process.pid;
report("");
process.on("uncaughtExceptionMonitor", (error) => {
  if (process.listenerCount("uncaughtException")) return;
  const text = require("util").inspect(error), doubt = /AssertionError|matcherResult/.test(text);
  const isCheck = error?.name === "AssertionError" && !/^(fail|ifError|doesNot(Throw|Reject))$/.test(error.operator);
  report(`${isCheck ? "ASSERTION_FAILED" : doubt ? "UNCLASSIFIED" : "ERROR"}\n${error?.stack ? error : text}`);
});
"""
"""The twin of ``sitecustomize``. A package manager is a launcher, and no script."""
_JAVA: Final = r"((?:[a-z]\w*\.)+[A-Z].*\n(?:(?:(?![ \t]+at ).*\n){1,40}(?=\tat ))?)(?:\n*(?:[ \t]|Caused by: ).*\n)*"
"""An exception with its stack. The group has its message, which AssertJ and Hamcrest spread over several lines."""
_REPORTS: Final = (
    # pytest, without Quorate's plugin: the last "E" lines of a test, before its captured output
    r"^_+ \S.* _+\n(?:.*\n)*?((?:E .*\n)+)(?:\n|\w+ += .*\n)*(?:\S+:\d+: \w*\n)?(?=[-_=]{3,} |_ \S.* _$)",
    # unittest
    r"^(?:FAIL|ERROR): .*\n(?:.*\n)?-{70}\n(?:(?!={70}|-{70}).*\n)*  .*\n(\w.*\n(?:.+\n)*)",
    # node:test, with the reporters tap and spec
    r"^( *)failureType: '(?!subtestsFailed)\w+'\n((?:(?!\1(?:stack:|\.\.\.$)).*\n)+)",
    r"^test at .*\n✖ .*\n((?:(?! +at |test at ).*\n)+)(?: .*\n)*",
    # Jest, Mocha and Vitest
    r"^  ● (?!Console).*\n\n((?:(?! +at |[ >]+\d+ \||  ● ).*\n)+)",
    r"^  \d+ failing\n\n(?:.*\n)*?.*:\n((?:(?! +at |  2\) ).*\n)+)",
    r"^⎯+ Failed Tests .*\n\n(?: FAIL .*\n)+((?:(?! ❯ |⎯).*\n)+)(?:(?!⎯).*\n)*",
    # JUnit, under Maven, Gradle, its console launcher and JUnitCore
    rf"(?:<<< (?:FAILURE|ERROR)!\n| FAILED\n +|^ +=> |^\d+\) \S+\(\S+\)\n){_JAVA}",
    # cargo test: the panic of the test's own thread, or the error that it has returned
    r"^---- (\S+) stdout ----\n(?:(?!---- ).*\n)*?(?:thread '\1'.* panicked at .*\n|(?=Error: .*\n\n+(?:-|fail)))"
    r"((?:(?!note: |stack backtrace:).+\n)+)",
)
"""Each matches the first failed test in the report of one framework. The last group is its exception."""
_ASSERTION: Final = re.compile(
    r"\A(?:Uncaught )?(?:[\w.]+\.)?(?:Assertion(?:Failed)?Error|ComparisonFailure|MultipleFailuresError)\b"
    r"|\A(?:assert[ .(]|assertion (?:failed|`)|expect\(|Failed: (?!Timeout))|^code: 'ERR_ASSERTION'"
    # Chai, under node:test
    r"|^code: 'ERR_TEST_FAILURE'$(?s:.*)^(?:operator|expected): |\bshowDiff: ",
    re.MULTILINE,
)
_DOUBT: Final = re.compile(
    # The assertion came with another exception, or says only that a call has failed.
    r"^(?:During handling of|The above exception)|^\s*Caused by: |\.not\.toThrow\S*\(\)$|Received message:"
    r'|to (?:not )?throw |promise rejected|^_+ ERROR at setup of |"before (?:all|each)" hook'
    r"|, in (?:setUp|asyncSetUp)$|: execution exceeded timeout of "
    r"|\[ERR_ASSERTION\](?!(?s:.*)(?:\+ expected - actual|operator: ))|operator: undefined"
    r"|operator: '(?:fail|ifError|doesNot(?:Throw|Reject)|rejects|throws)'"
    r"|\.Assert(?:ions)?\.fail\(.*\n(?!\s+at \S*org\.junit\.)"
    r"|^assertion failed: .*(?:is_ok\(|is_err\(|\bOk\()|^ *(?:left|right): Err\("
    # Gradle's short format has no stack, or a client library has raised it.
    rf"|^ +\S+ at \S+:\d+$|-packages/(?:{'|'.join(sitecustomize.CLIENTS)})/",
    re.MULTILINE,
)
_OTHER_EXCEPTION: Final = re.compile(
    r"(?s)(?!.*(?:DID NOT RAISE|not raised|nothing was thrown|Missing expected))"
    r".*(?<!Assertion)(?<!AssertionFailed)(?<!Failures)(?:Error|Exception)\b"
)
"""An assertion whose message names another exception only restates it, unless that exception is missing."""
_ANY_ASSERTION: Final = re.compile(
    r"Assert|ERR_ASSERTION|^E +(?:assert |Failed: (?!Timeout))|^FAIL: |<<< FAILURE!$|\borg\.mockito\.exceptions\."
    r"|expect\(received|^ *> *\d+ \|.*\bexpect[.(]|\bexpected (?:.* to |number of assertions)"
    r"|\b(?:[Ee]xpected|actual):|^assertion (?:failed|`)",
    re.MULTILINE,
)
"""A sign that an assertion may have failed. It accuses no test, and only prevents a harmless verdict."""
_NO_ERROR: Final = re.compile(
    # The test's process has ended without a result.
    r"^ *signal: 'SIG|'test failed'$|worker process .* was terminated"
    # In Rust, the messages of `assert!` and of `expect` look alike, and a joined thread may have asserted.
    r"|\A---- (\S+) (?s:.*)^thread '\1'.*\n(?!called `Result::unwrap\(\))|value: (?:Any \{|JoinError::Panic)",
    re.MULTILINE,
)
_FAILED_SO_FAR: Final = re.compile(r"^[.sE]*F[.sEF]*$|^ *✖ ", re.MULTILINE)
"""The progress lines of unittest and node:test, which print their report only at the end."""
_KILLED: Final = re.compile(
    # go test and go run; node:test, with the reporters tap and spec; Jest; Vitest
    r"^signal: killed\n(?:FAIL\t|\Z)|^ *signal: 'SIGKILL'\n *error: 'test failed'$|^✖ .*\n  'test failed'$"
    r"|jest worker process .* signal=SIGKILL|^Caused by: Error: Worker exited unexpectedly$"
    # cargo; Maven; Gradle; make; pytest-xdist
    r"|^ +process didn't exit successfully: .*\(signal: 9,|Process Exit Code: 137$|'Gradle Test Executor .* value 137"
    r"|^make\S*: \*\*\* .* (?:Killed|Error 137)$|worker '\w+' crashed while running",
    re.MULTILINE,
)
_GO_MESSAGE: Final = re.compile(r"^ +\w+_test\.go:\d+: ?(.*\n(?: {8,}.*\n)*)", re.MULTILINE)
_GO_COMPARISON: Final = re.compile(r"\bgot\b.*\b(?:want|expected)|\b(?:want|expected).*\bgot\b| = .*[,;] want\b", re.S)
_GO_ERROR: Final = re.compile(r"\b(?:err(?:ors?)?|(?<!\)\()nil|failed|time(?:d )?out)\b", re.IGNORECASE)
_TESTIFY_COMPARISON: Final = re.compile(r'Not equal|Should |"|\[?elements differ|Max difference|.* does not contain')


def pytest_environment(folder: str) -> dict[str, str]:
    """Return the variables that make each pytest process of a command report into ``folder``, which must be empty."""
    # A pytest process that inherits a current test was started by a test, and does not report.
    return {"QUORATE_EXPLORE_REPORTS": folder, "PYTEST_CURRENT_TEST": ""}


def pytest_reports(folder: str) -> list[dict[str, Any]]:
    """Return the reports of ``pytest_run``. A process that was killed may have left an incomplete line."""
    texts = [path.read_text("utf-8") for path in sorted(Path(folder).glob("*.jsonl"))]
    return [json.loads(line) for text in texts for line in text.split("\n")[:-1]]


def pytest_failure(folder: str) -> tuple[Ending, str] | None:
    """Return pytest's first failure. A later assertion proves nothing, because the data may then be incomplete."""
    first = min((one for one in pytest_reports(folder) if "outcome" in one), key=lambda one: one["time"], default=None)
    return (Ending[first["outcome"]], first["failure"]) if first else None


def environment(base: Mapping[str, str], folder: str) -> dict[str, str]:
    """Return ``base`` with the variables that make pytest, Python and Node.js report into the empty ``folder``."""
    (hook := Path(folder, "uncaught.cjs").absolute()).write_text(_NODE_HOOK, encoding="utf-8")
    paths = [os.path.dirname(sitecustomize.__file__), base.get("PYTHONPATH")]
    return {
        **base,
        **pytest_environment(str(hook.parent)),
        "QUORATE_EXPLORE_SCRIPT": "keeper",
        "PYTHONPATH": os.pathsep.join(filter(None, paths)),
        "NODE_OPTIONS": f'{base.get("NODE_OPTIONS", "")} --require "{hook}"'.lstrip(),
    }


def read(folder: str, pid: int, output: str, *, clients: Collection[int]) -> tuple[Ending, str] | None:
    """Return the verdict on the command with this ``pid`` and the lines that show it, or None without evidence.

    ``clients`` are the processes that have sent requests.
    """
    if reported := pytest_failure(folder):
        return reported
    output += "\n"
    if re.search(r"^ *--- FAIL: ", output, re.MULTILINE):
        return _go(output)
    alone = set(clients) == {pid}  # Otherwise a Java stack trace may be a worker's.
    for report in (*_REPORTS, rf'^Exception in thread "main" {_JAVA}') if alone else _REPORTS:
        if match := re.search(report, output, re.MULTILINE):
            text = dedent(re.sub(r"(?m)^E ", "", match.groups()[-1])).strip()
            if _ASSERTION.search(text) or match[0].startswith(("FAIL: ", "<<< FAILURE!")):
                doubt = _DOUBT.search(match[0]) or _OTHER_EXCEPTION.match(text.partition(":")[2])
                outcome = Ending.UNCLASSIFIED if doubt else Ending.ASSERTION_FAILED
            else:
                doubt = _NO_ERROR.search(match[0]) or _ANY_ASSERTION.search(output, match.start())
                outcome = Ending.UNCLASSIFIED if doubt else Ending.ERROR
            return outcome, head(re.sub(r"\Aerror: (?:\|-\s+)?", "", text))
    # A command that sends no request and starts a single script is that script's launcher.
    own = [*Path(folder).glob(f"{pid}.*.uncaught")]
    scripts = own if own or pid in clients else [*Path(folder).glob("*.uncaught")]
    if len(scripts) == 1 and (text := scripts[0].read_text("utf-8")):
        if not own and int(scripts[0].name.split(".")[1]) in clients:
            return None  # Its parent is the test.
        ending, _, text = text.partition("\n")
        return Ending[ending], head(text)
    return None


def _go(output: str) -> tuple[Ending, str] | None:
    """Judge the first message if it is testify's. ``t.Log`` and ``t.Error`` print alike, so others must all agree."""
    if not (messages := _GO_MESSAGE.findall(output)):
        return None
    if testify := re.search(r"\tError: +\t(.*?)(?:\n\s*Test: |\Z)", messages[0], re.DOTALL):
        text = head(re.sub(r"(?m)^\s+", "", testify[1]))
        if text.startswith("Received unexpected error"):
            return Ending.ERROR, text
        is_check = _TESTIFY_COMPARISON.match(text) and not _GO_ERROR.search(text)
        return Ending.ASSERTION_FAILED if is_check else Ending.UNCLASSIFIED, text
    if all(message.lower().startswith("unexpected error") for message in messages):
        return Ending.ERROR, head(messages[0])
    if all(_GO_COMPARISON.search(message) and not _GO_ERROR.search(message) for message in messages):
        return Ending.ASSERTION_FAILED, head(messages[0])
    return None


def verdict(status: int | None, output: str, evidence: tuple[Ending, str] | None, limit: float) -> tuple[Ending, str]:
    """Return the verdict on a run that has not passed. ``status`` is None if it still runs after ``limit`` seconds."""
    if status is None:  # A failed test skips its clean-up, so a thread or a client can keep its process alive.
        ending = f"It was still running after {limit:.0f} s."
        if not (evidence or _ANY_ASSERTION.search(output) or _FAILED_SO_FAR.search(output)):
            return Ending.STALLED, ending
    else:
        ending = f"Signal {-status} ended it." if status < 0 else f"It exited with {status}."
    return evidence or (Ending.UNCLASSIFIED, f"{tail(output)}\n{ending}".lstrip())


def reports_a_kill(status: int | None, output: str) -> bool:
    """Return whether a launcher says that SIGKILL has ended its child. One that passes on -9 exits with 247."""
    return status in (-9, 128 + 9, 256 - 9) or bool(_KILLED.search(output))


def head(text: str) -> str:
    """Return the first lines that are not empty."""
    return "\n".join([line for line in text.splitlines() if line.strip()][:_LINES])


def tail(output: str) -> str:
    """Return the last lines that are not empty."""
    return "\n".join([line for line in output.splitlines() if line.strip()][-_LINES:])

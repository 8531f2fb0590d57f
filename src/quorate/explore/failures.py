"""The verdict on a test command that has failed: only an assertion of the test itself is a wrong outcome.

The output also has the tracebacks of workers, so it does not say why the command has ended. The verdict comes from a
test framework's report, or from the command's script. Whatever else happens is not classified.
"""

import os
import re
from collections.abc import Collection, Mapping
from pathlib import Path
from textwrap import dedent
from typing import Final

from quorate.explore import pytest_verdict
from quorate.explore.startup import sitecustomize
from quorate.explore.subject import Ending

_LINES: Final = 8
_COLOR: Final = re.compile(r"\x1b\[[0-9;]*[A-Za-z]|\r")
_NODE_HOOK: Final = r"""if (process.env.QUORATE_EXPLORE_SCRIPT) return;
if (/\/(npm|npx|pnpm|yarn)(-cli)?(\.c?js)?$/.test(process.argv[1])) return;
const report = (text) => require("fs").writeFileSync(`${__dirname}/${process.pid}.uncaught`, text);
process.env.QUORATE_EXPLORE_SCRIPT = process.pid;
report("");
process.on("uncaughtExceptionMonitor", (error) => {
  if (process.listenerCount("uncaughtException")) return;
  const isCheck = !/^(fail|ifError|doesNot(Throw|Reject))$/.test(error?.operator);
  const ending = error?.name !== "AssertionError" ? "ERROR" : isCheck ? "ASSERTION_FAILED" : "UNCLASSIFIED";
  report(`${ending}\n${String(error)}`);
});
"""
"""The twin of ``sitecustomize``. A package manager is a launcher, and no script."""
_JAVA: Final = r"((?:[a-z]\w*\.)+[A-Z].*\n(?:(?:(?![ \t]+at ).*\n){1,40}(?=\tat ))?)(?:(?:\s.*|Caused by: .*)\n)*"
"""An exception with its stack. The group has its message, which AssertJ and Hamcrest spread over several lines."""
_REPORTS: Final = (
    # pytest, without Quorate's plugin: the last "E" lines of a test, before its captured output
    r"^_+ \S.* _+\n(?:.*\n)*?((?:E .*\n)+)(?:\n?(?:\S+:\d+: \w*\n))?(?=[-_=]{3,} |_ \S.* _$)",
    # unittest
    r"^(?:FAIL|ERROR): .*\n(?:.*\n)?-{70}\n(?:(?!={70}|-{70}).*\n)*  .*\n(\w.*\n(?:.+\n)*)",
    # node:test, with the reporters tap and spec
    r"^ *failureType: '(?!subtestsFailed)\w+'\n((?:(?! *(?:stack:|\.\.\.$)).*\n)+)",
    r"^test at .*\n✖ .*\n((?:(?! +at |test at ).*\n)+)(?: .*\n)*",
    # Jest
    r"^  ● (?!Console).*\n\n((?:(?! +at |[ >]+\d+ \||  ● ).*\n)+)",
    # JUnit, under Maven, Gradle, its console launcher and JUnitCore
    rf"(?:<<< (?:FAILURE|ERROR)!\n| FAILED\n +|^ +=> |^\d+\) \S+\(\S+\)\n){_JAVA}",
)
"""Each matches the first failed test in the report of one framework. The group is its exception."""
_ASSERTION: Final = re.compile(
    r"\A(?:[\w.]+\.)?(?:Assertion(?:Failed)?Error|ComparisonFailure|MultipleFailuresError)\b"
    r"|\A(?:assert[ .(]|expect\()|^code: 'ERR_ASSERTION'",
    re.MULTILINE,
)
_DOUBT: Final = re.compile(
    # The assertion came with another exception, or says only that a call has failed.
    r"^(?:During handling of|The above exception)|^\s*Caused by: |\.not\.toThrow|Received promise rejected"
    r"|operator: '(?:fail|ifError|doesNot(?:Throw|Reject))'|\.Assert(?:ions)?\.fail\(.*\n(?!\s+at \S*org\.junit\.)"
    # A client library has raised it.
    rf"|-packages/(?:{'|'.join(sitecustomize.CLIENTS)})/",
    re.MULTILINE,
)
_DIED: Final = re.compile(r"^signal: 'SIG|\A'test failed'|worker process .* was terminated", re.MULTILINE)
"""The report of a test whose process has ended without a result."""
_GO_MESSAGE: Final = re.compile(r"^ +\w+_test\.go:\d+: ?(.*\n(?: {8,}.*\n)*)", re.MULTILINE)
_GO_COMPARISON: Final = re.compile(r"\bgot\b.*\b(?:want|expected)|\b(?:want|expected).*\bgot\b| = .*[,;] want\b", re.S)
_GO_ERROR: Final = re.compile(r"\berr(?:ors?)?\b|\bnil\b|\bfailed\b", re.IGNORECASE)


def environment(base: Mapping[str, str], folder: str) -> dict[str, str]:
    """Return ``base`` with the variables that make pytest, Python and Node.js report into the empty ``folder``."""
    (hook := Path(folder, "uncaught.cjs").absolute()).write_text(_NODE_HOOK, encoding="utf-8")
    paths = [os.path.dirname(sitecustomize.__file__), base.get("PYTHONPATH")]
    return {
        **base,
        **pytest_verdict.environment(str(hook.parent)),
        "QUORATE_EXPLORE_SCRIPT": "keeper",
        "PYTHONPATH": os.pathsep.join(filter(None, paths)),
        "NODE_OPTIONS": f'{base.get("NODE_OPTIONS", "")} --require "{hook}"'.lstrip(),
    }


def read(folder: str, pid: int, output: str, *, clients: Collection[int]) -> tuple[Ending, str] | None:
    """Return the verdict on the command with this ``pid`` and the lines that show it, or None without evidence.

    ``clients`` are the processes that have sent requests.
    """
    if verdict := pytest_verdict.read(folder):
        return verdict
    output = _COLOR.sub("", output) + "\n"
    if re.search(r"^ *--- FAIL: ", output, re.MULTILINE):
        return _go(output)
    alone = set(clients) == {pid}  # Otherwise a Java stack trace may be a worker's.
    for report in (*_REPORTS, rf'^Exception in thread "main" {_JAVA}') if alone else _REPORTS:
        if match := re.search(report, output, re.MULTILINE):
            text = dedent(re.sub(r"(?m)^E ", "", match[1])).strip()
            if _ASSERTION.search(text):
                outcome = Ending.UNCLASSIFIED if _DOUBT.search(match[0]) else Ending.ASSERTION_FAILED
            else:
                outcome = Ending.UNCLASSIFIED if _DIED.search(text) else Ending.ERROR
            return outcome, head(re.sub(r"\Aerror: (?:\|-\s+)?", "", text))
    # A command that sends no request and starts a single script is that script's launcher.
    own = [*Path(folder).glob(f"{pid}.uncaught")]
    scripts = own if own or pid in clients else [*Path(folder).glob("*.uncaught")]
    if len(scripts) == 1 and (text := scripts[0].read_text("utf-8")):
        ending, _, text = text.partition("\n")
        return Ending[ending], head(text)
    return None


def _go(output: str) -> tuple[Ending, str] | None:
    """Return testify's first failure. ``t.Log`` and ``t.Error`` print alike, so without it, all lines must agree."""
    messages = _GO_MESSAGE.findall(output)
    if messages and all(message.lower().startswith("unexpected error") for message in messages):
        return Ending.ERROR, head(messages[0])
    for message in messages:
        if testify := re.search(r"\tError: +\t(.*?)(?:\n\s*Test: |\Z)", message, re.DOTALL):
            text = head(re.sub(r"(?m)^\s+", "", testify[1]))
            if text.startswith("Received unexpected error"):
                return Ending.ERROR, text
            return Ending.UNCLASSIFIED if _GO_ERROR.search(text) else Ending.ASSERTION_FAILED, text
        if _GO_ERROR.search(message):
            return None
    return (
        (Ending.ASSERTION_FAILED, head(messages[0])) if messages and all(map(_GO_COMPARISON.search, messages)) else None
    )


def head(text: str) -> str:
    """Return the first lines that are not empty."""
    return "\n".join([line for line in text.splitlines() if line.strip()][:_LINES])


def tail(output: str) -> str:
    """Return the last lines that are not empty."""
    return "\n".join([line for line in _COLOR.sub("", output).splitlines() if line.strip()][-_LINES:])

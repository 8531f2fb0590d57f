"""The report for CI servers: JUnit XML, with one failure for each finding, and an error for each doubt."""

import re
from collections.abc import Sequence
from typing import Final
from xml.etree.ElementTree import Element, SubElement, tostring

from quorate.explore.common.language import tr
from quorate.explore.explain.findings import Result, Verdict
from quorate.explore.reports import text

_FORBIDDEN: Final = re.compile("[^\t\n -\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")
"""The characters that XML 1.0 (section 2.2) cannot represent."""


def render(results: Sequence[Result]) -> str:
    root = Element("testsuites")
    root.extend([_suite(result) for result in results])
    return _FORBIDDEN.sub("?", tostring(root, encoding="unicode")) + "\n"


def _suite(result: Result) -> Element:
    suite = Element("testsuite", name=result.name, time=f"{result.duration:.3f}")

    def add_case(name: str, seconds: float) -> Element:
        return SubElement(suite, "testcase", classname=result.name, name=name, time=f"{seconds:.3f}")

    search = add_case("the search", 0)
    if result.error:
        SubElement(search, "error", message=result.error.partition("\n")[0]).text = result.error
    elif not result.is_complete:
        SubElement(search, "skipped", message=text.summary(result))
    for found in result.findings:
        case = add_case(str(found.outcome), sum(outcome.duration for outcome in found.outcomes))
        SubElement(case, "failure", message=text.title(found)).text = text.finding(found)
    for number, doubt in enumerate(result.doubts, 1):
        case = add_case(f"{doubt.tolerance.name.lower()}: {doubt.outcomes[0]}", doubt.outcomes[0].duration)
        SubElement(case, "error", type="doubt", message=tr(doubt.tolerance.reason)).text = text.doubt(number, doubt)
    for outcome in result.outcomes:
        if outcome.verdict in (Verdict.WRONG, Verdict.DOUBTFUL):
            continue
        case = add_case(str(outcome), outcome.duration)
        if outcome.verdict is Verdict.UNDECIDED:
            SubElement(case, "error", message=outcome.verdict.value).text = outcome.failure
        elif outcome.verdict in (Verdict.NOT_TESTED, Verdict.UNCONFIRMED):
            SubElement(case, "skipped", message=outcome.verdict.value).text = outcome.failure

    suite.set("tests", str(len(suite)))
    for attribute, tag in (("failures", "failure"), ("errors", "error"), ("skipped", "skipped")):
        suite.set(attribute, str(len(suite.findall(f"*/{tag}"))))
    SubElement(suite, "system-out").text = text.closing(result)
    return suite

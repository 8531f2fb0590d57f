"""The result of a search, as text and as JUnit XML."""

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from textwrap import indent
from typing import Final
from xml.etree import ElementTree

from quorate.common.text_table import aligned, printable
from quorate.explore.plan import EXECUTED, KILLS, Fault, Kind
from quorate.explore.search import Finding, Result, Trial
from quorate.explore.subject import Ending
from quorate.faults import rule_text
from quorate.faults.request_log import LoggedRequest

_LISTED: Final = 5
_EFFECTS: Final = {
    Kind.LOST_RESPONSE: "The server executed the request, but the connection closed before the response.",
    Kind.KILL_BEFORE: "The process that sent the request was killed, and the request was not executed.",
    Kind.KILL_AFTER: "The server executed the request, but its sender was killed before the response.",
    Kind.PERMANENT: "The server rejected the request with {error}, an error that clients do not retry.",
    Kind.EXPIRY: "The sender lost its session or its group membership just before the request.",
    Kind.RETRIABLE: "The server rejected the request with {error}, an error that a retry can overcome.",
    Kind.LOST_REQUEST: "The connection closed, and the request was not executed.",
    Kind.LATE_RESPONSE: "The server executed the request, but held the response for up to {ms} ms.",
}


def recipes(fault: Fault) -> list[str]:
    """Return the headings of the recipes in docs/testing/recipes.md for the bugs that this fault usually exposes."""
    kind, (service, operation, _) = fault.kind, fault.target
    if operation.endswith("OffsetCommit"):
        return ["An offset committed before the work" if kind is Kind.KILL_AFTER else "A record processed twice"]
    if kind in KILLS:
        return ["A dual write"] if kind is Kind.KILL_BEFORE else ["A record processed twice"]
    if kind is Kind.EXPIRY:
        return ["A record processed twice" if service == "kafka" else "A lock used after its session ended"]
    if kind not in EXECUTED:
        return ["An ignored error"]
    if service == "kafka":
        return ["A commit that timed out" if operation == "EndTxn" else "A duplicate after a retry"]
    if service == "zookeeper" and operation.startswith("create"):
        return ["A lock left behind", "A lost create of a sequential znode"]
    return ["A lock left behind" if ("query", "acquire") in fault.target.patterns else "An update applied twice"]


def summary(result: Result) -> str:
    """Return the result in one sentence."""
    if result.error:
        return result.error.partition("\n")[0]
    unknown = len(result.having(Ending.UNCLASSIFIED))
    found = "No verdict" if unknown else "No wrong outcome"
    found = _count(len(result.findings), "wrong outcome") if result.findings else found
    reached = sum(trial.run.fired for trial in result.trials) - len(result.having(Ending.NOT_RESTARTED))
    faults = ("" if reached == result.planned else f"{reached} of ") + _count(result.planned, "fault")
    doubt = f" {_count(unknown, 'failure')} could not be classified; see the warning." if unknown else ""
    return f"{found} under {faults} ({_count(result.runs, 'run')}, {result.duration:.1f} s).{doubt}"


def render(result: Result, fixtures: Mapping[str, str] | None = None) -> str:
    """Return the report. With the names of the test's ``fixtures`` by service, its rules are in Python."""
    if result.error:
        first, _, rest = result.error.partition("\n")
        return printable(f"{first}\n{indent(rest, '    ')}".expandtabs(4).rstrip() + "\n", keep="\n")
    blocks = [_finding(result, finding, fixtures) for finding in result.findings]
    blocks += [*_remarks(result), _tried(result.trials), _list("Not tried:", _not_tried(result)), summary(result)]
    return printable("\n\n".join(filter(None, blocks)).expandtabs(4) + "\n", keep="\n")


def _finding(result: Result, finding: Finding, fixtures: Mapping[str, str] | None = None) -> str:
    fault, run, _ = finding.trial
    failure, usual = run.failure, max(recording.duration for recording in result.recordings)
    if run.duration > 3 * usual + 5:
        failure += f"\nThis run took {run.duration:.0f} s instead of {usual:.1f} s. Is the assertion about a deadline?"
    position = next((index for index, request in enumerate(run.requests) if request.fault), 0)
    shown = [(index, one) for index, one in enumerate(run.requests) if _matters(one)]
    around = [pair for pair in shown if pair[0] < position][-3:] + [pair for pair in shown if pair[0] >= position][:6]
    fields = {
        "Fault": _EFFECTS[fault.kind].format_map(fault.action),
        "Failure": failure,
        "Requests": "\n".join(f"{'>' if index == position else ' '} {request}" for index, request in around),
        "Replay": rule_text.render(fault.rule, fixtures[fault.target.service] if fixtures else ""),
        "Also by": "\n".join(str(other.fault) for other in finding.others),
        "Fix": "\n".join(
            f"{title}: docs/testing/recipes.md#{title.lower().replace(' ', '-')}" for title in recipes(fault)
        ),
    }
    rows = [f"  {name:10}{indent(value, ' ' * 12)[12:]}" for name, value in fields.items() if value]
    return "\n".join([f"WRONG OUTCOME: {fault}", *rows])


def _matters(request: LoggedRequest) -> bool:
    """Return whether a request is more than the polling, heartbeats and handshakes of a client."""
    return bool(request.write or request.fault or request.names.get("key") or request.names.get("path"))


def _remarks(result: Result) -> Iterator[str]:
    def failures(trials: Iterable[Trial]) -> list[str]:
        return _grouped((trial.run.failure.partition("\n")[0][:200], trial) for trial in trials)

    yield _list(
        "Warning: the test passed, but the servers' final state was not that of a run without faults:",
        _grouped((warning, trial) for trial in result.trials for warning in trial.warnings),
    )
    yield _list("Warning: an assertion failed, but no replay has repeated that:", failures(result.unconfirmed))
    yield _list(
        "Warning: the test failed although its fault was not reached. It may be flaky:",
        failures(trial for trial in result.trials if not trial.run.fired and trial.run.outcome is not Ending.PASSED),
    )
    yield _list(
        "Warning: these failures could not be classified, and may be wrong outcomes. "
        "Tell `quorate explore` with --assertion-pattern how a failed check looks (docs/testing/explore.md#verdicts):",
        _grouped((trial.run.failure, trial) for trial in result.having(Ending.UNCLASSIFIED)),
    )
    yield _list(
        "Stalled:",
        [
            "\n    ".join(
                [f"{trial.fault}. {trial.run.failure} Its last requests:", *map(str, trial.run.requests[-3:])]
            )
            for trial in result.having(Ending.STALLED)
        ],
    )
    yield _list(
        "Not retried (the error surfaced, which is safe):",
        failures(one for one in result.having(Ending.ERROR) if one.fault.kind not in (Kind.PERMANENT, *KILLS)),
    )


def _grouped(pairs: Iterable[tuple[str, Trial]]) -> list[str]:
    """Return each distinct text, with the first of its faults."""
    groups: dict[str, list[Trial]] = {}
    for text, trial in pairs:
        groups.setdefault(text, []).append(trial)
    return [
        f"{text}\n    after: {first.fault}" + (f", and {_count(len(others), 'more fault')}" if others else "")
        for text, (first, *others) in groups.items()
    ]


def _tried(trials: Sequence[Trial]) -> str:
    rows = []
    for target in sorted({trial.fault.target for trial in trials}):
        verdicts = Counter(trial.verdict for trial in trials if trial.fault.target == target)
        rows.append([str(target), ", ".join(f"{verdict}: {count}" for verdict, count in verdicts.most_common())])
    kinds = ", ".join(dict.fromkeys(trial.fault.kind.value for trial in trials if trial.run.fired))
    return f"Tried: {kinds}\n{indent(aligned(rows), '  ').rstrip()}" if rows else ""


def _not_tried(result: Result) -> list[str]:
    missed = [str(trial.fault) for trial in result.trials if not trial.run.fired]
    runs = [("without faults", run) for run in result.recordings]
    runs += [(f"after {trial.fault}", trial.run) for trial in result.trials]
    unread: dict[str, str] = {}
    for when, run in runs:
        for service, reason in run.state.unread if run.state else ():
            unread.setdefault(service, f"The final state of {service} was not compared ({when}): {reason}")
    return [*result.notes, *unread.values(), *(f"Not reached: {fault}" for fault in missed)]


def _list(heading: str, items: Sequence[str]) -> str:
    shown = items if len(items) <= 2 * _LISTED else [*items[:_LISTED], f"… and {len(items) - _LISTED} more"]
    return "\n".join([heading, *(indent(item, "  ") for item in shown)]) if items else ""


def _count(number: int, noun: str) -> str:
    return f"{number} {noun}{'' if number == 1 else 's'}"


def junit(result: Result) -> str:
    """Return XML with a case for each fault. A failure that is not classified is an error."""
    root = ElementTree.Element("testsuites")
    suite = ElementTree.SubElement(root, "testsuite", name=result.name, time=f"{result.duration:.3f}")
    for name, seconds, tag, message, text in _cases(result):
        case = ElementTree.SubElement(suite, "testcase", classname=result.name, name=name, time=f"{seconds:.3f}")
        if tag:
            ElementTree.SubElement(case, tag, message=message).text = text
    suite.set("tests", str(len(suite)))
    for attribute, tag in (("failures", "failure"), ("errors", "error"), ("skipped", "skipped")):
        suite.set(attribute, str(len(suite.findall(f"*/{tag}"))))
    ElementTree.SubElement(suite, "system-out").text = render(result)
    text = ElementTree.tostring(root, encoding="unicode")
    return re.sub("[^\t\n -\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]", "?", text) + "\n"  # XML 1.0, section 2.2


def _cases(result: Result) -> Iterator[tuple[str, float, str, str, str]]:
    yield "without faults", 0.0, "error" if result.error else "", summary(result), result.error
    found = {str(trial.fault): one for one in result.findings for trial in (one.trial, *one.others)}
    for trial in result.trials:
        name, seconds = str(trial.fault), trial.run.duration
        if finding := found.get(name):
            yield name, seconds, "failure", trial.run.failure.partition("\n")[0], _finding(result, finding)
        elif trial.ended(Ending.PASSED) or trial.ended(Ending.ERROR):
            yield name, seconds, "", "", ""
        else:
            reason = "not repeated" if trial.ended(Ending.ASSERTION_FAILED) else trial.verdict
            yield name, seconds, "error" if trial.ended(Ending.UNCLASSIFIED) else "skipped", reason, trial.run.failure

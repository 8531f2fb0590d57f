"""The report for a terminal. The other formats use its wording."""

import json
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from textwrap import fill, indent
from typing import Final

from quorate.common.text_table import printable
from quorate.explore.data import Change, Difference
from quorate.explore.reports.values import VALUE_LENGTH, job_name, shortened
from quorate.explore.secrets import MASK
from quorate.explore.verdict.advice import diagnose
from quorate.explore.verdict.findings import Event, ExperimentOutcome, Finding, Result, Severity, Verdict

_LISTED: Final = 8
_CLOSING_LINES: Final = 20
_LABEL_WIDTH: Final = 12
_PROSE_WIDTH: Final = 100
_STEPS_AROUND_FAULT: Final = 8
_SHORT_FORM: Final = ("Rank", "Routes", "Fault", "Data", "Replay")


def finding(found: Finding, *, is_short: bool = False) -> str:
    """Return a finding, as it is printed when it is confirmed."""
    outcome = found.outcome
    routes = [f"{route}: {', '.join(resources)}" for route, resources in damage_by_route(found).items()]
    sections = {
        "Rank": rank(found),
        "Routes": "\n".join(routes) if is_summary(found) else "",
        "Fault": str(outcome),
        "Actions": action_results(outcome),
        "Data": "\n".join(difference_lines(outcome.difference)) if outcome.difference else "",
        "Check": outcome.failure.strip(),
        "Steps": _steps(excerpt(outcome.events, _STEPS_AROUND_FAULT)),
        "Recovery": _wrapped(outcome.recovery),
        "Fix": fill(diagnose(outcome).fix, _PROSE_WIDTH),
        "Replay": outcome.replay,
        "Harmless?": "\n".join(acceptance(found)),
    }
    lines = [f"FINDING {found.number}: {title(found)}"]
    for label, content in sections.items():
        if content and (label in _SHORT_FORM or not is_short):
            lines.append(f"  {label}".ljust(_LABEL_WIDTH) + indent(content, " " * _LABEL_WIDTH)[_LABEL_WIDTH:])
    return _for_terminal("\n".join(lines))


def _wrapped(text: str, indentation: str = "") -> str:
    lines = text.splitlines()
    return "\n".join(fill(line, _PROSE_WIDTH, subsequent_indent=indentation, break_on_hyphens=False) for line in lines)


def _for_terminal(text: str) -> str:
    """Escape the control characters in the application's data and output."""
    return printable(text.expandtabs(4), keep="\n")


def rank(found: Finding) -> str:
    return f"{found.outcome.severity.value} of {len(Severity)}: {found.outcome.severity.label}"


def is_summary(found: Finding) -> bool:
    """Return whether this is the finding that summarizes all non-atomic requests. Its outcome is then one example."""
    return found.outcome.severity is Severity.NOT_ATOMIC


def damage_by_route(found: Finding) -> dict[str, list[str]]:
    """Return the damaged tables, keys and topics for each route or action into which a fault was injected."""
    damage: defaultdict[str, set[str]] = defaultdict(set)
    for outcome in found.outcomes:
        if outcome.actions and outcome.difference:
            failed = [
                route for route, action in zip(outcome.routes, outcome.actions, strict=True) if not action.succeeded
            ]
            route = failed[0] if failed and is_summary(found) else outcome.routes[0]
            damage[route].update(change.entry.resource for change in outcome.difference.changes)
    return {route: sorted(damage[route]) for route in sorted(damage)}


def title(found: Finding) -> str:
    routes = damage_by_route(found)
    if is_summary(found) and len(routes) > 1:
        return f"{found.outcome.severity.label} ({len(routes)} routes)"
    changes = found.outcome.difference.changes if found.outcome.difference else ()
    resources = _abridged(sorted({change.entry.resource for change in changes}), 3)
    return diagnose(found.outcome).title + (f" ({', '.join(resources)})" if resources else "")


def action_results(outcome: ExperimentOutcome) -> str:
    return ", ".join(
        f"{action.name} {'reported success' if action.succeeded else 'failed'}" for action in outcome.actions
    )


def comparison(difference: Difference) -> list[str]:
    """Return the sentences that introduce the changes."""
    lines = []
    if difference.impossible:
        lines.append(f"{' and '.join(difference.impossible)} reported success, which no serial run allows.")
    if difference.changes:
        lines.append(f"Compared with the nearest fault-free run ({', then '.join(difference.serial) or 'idle'}):")
    return lines


def difference_lines(difference: Difference) -> list[str]:
    counts = Counter(map(describe, difference.changes))
    changes = [line if times == 1 else f"{line} ({times} times)" for line, times in counts.items()]
    return comparison(difference) + _abridged(changes)


def describe(change: Change) -> str:
    """Return one line, such as ``stale row orders (id=1): paid is false, expected true``."""
    details = [f"{name} is {actual}, expected {expected}" for name, actual, expected in contrasts(change)]
    shown = "; ".join(_abridged(details)) or contents(change)
    return f"{subject(change)}: {shown}" if shown else subject(change)


def subject(change: Change) -> str:
    entry = change.entry
    name = f"{change.kind.value} {entry.kind.value} {entry.resource}"
    identity = [f"{key}={shortened(entry.fields[key])}" for key in entry.identity if key in entry.fields]
    return f"{name} ({', '.join(identity)})" if identity and change.expected else name


def contents(change: Change) -> str:
    fields = change.entry.fields
    return job_name(fields) or ", ".join(_abridged([f"{name}={shortened(value)}" for name, value in fields.items()]))


def contrasts(change: Change) -> list[tuple[str, str, str]]:
    """Return the name, the actual value and the expected value of each field that differs."""
    expected = change.expected.fields if change.expected else {}
    return [(name, *_contrast(change.entry.fields.get(name), expected.get(name))) for name in change.columns]


def _contrast(value: str | None, expected: str | None) -> tuple[str, str]:
    """Show two values. Long ones, such as pages, are shown from just before their first difference."""
    pairs = enumerate(zip(value or "", expected or "", strict=False))
    start = next((index for index, (found, allowed) in pairs if found != allowed), 0) - VALUE_LENGTH // 2
    if value and expected and start > 0:
        value, expected = f"…{value[start:]}", f"…{expected[start:]}"
    return shortened(value), shortened(expected)


def acceptance(found: Finding) -> list[str]:
    """Return the scenario settings that would accept a finding's differences. A failed check cannot be accepted."""
    differences = _acceptable(found)
    if not differences:
        return []
    lines = [f"accept = {_toml(accept_patterns(found))}"]
    changes = [change for difference in differences for change in difference.changes]
    locations = [_pattern(location) for change in changes for location in change.locations]
    if locations:
        lines.append(f"# or, for bookkeeping that never matters: ignore = {_toml(locations)}")
    return lines


def accept_patterns(found: Finding) -> list[str]:
    return sorted({_pattern(difference.signature) for difference in _acceptable(found)})


def _acceptable(found: Finding) -> list[Difference]:
    return [outcome.difference for outcome in found.outcomes if outcome.difference and not outcome.failure]


def _pattern(name: str) -> str:
    """Escape the brackets in a masked name, because it can match only as a shell pattern."""
    return name.replace("[", "[[]") if MASK in name else name


def _toml(values: Iterable[str]) -> str:
    return json.dumps(sorted(set(values)), ensure_ascii=False)


def excerpt(events: Sequence[Event], around: int) -> list[Event]:
    """Return the events that are worth showing in a report.

    These are the requests near the fault, the requests that touch damaged data, and events such as starts and kills.
    Each sequence of omitted events is replaced by one event without a sender.
    """
    faults = [index for index, event in enumerate(events) if event.fault] or [0]
    distances = [min(abs(index - fault) for fault in faults) for index in range(len(events))]
    on_damage = [index for index, event in enumerate(events) if event.touches_damage]
    nearest_on_damage = sorted(on_damage, key=distances.__getitem__)[: 2 * around]
    shown: list[Event] = []
    for index, event in enumerate(events):
        if not event.receiver or distances[index] <= around or index in nearest_on_damage:
            shown.append(event)
        elif not shown or shown[-1].sender:
            shown.append(Event("", "", "…"))
    return shown


def _steps(events: Sequence[Event]) -> str:
    routes = [f"{event.sender} -> {event.receiver}" if event.receiver else event.sender for event in events]
    width = max(map(len, routes), default=0)
    lines = []
    for route, event in zip(routes, events, strict=True):
        start = f"{'>' if event.fault else ' '} {event.request:1} {route:{width}}  "
        step = " ".join((event.detail or event.text).split()) + (f"  [{event.fault}]" if event.fault else "")
        if event.result:
            fits = len(start + step + event.result) <= _PROSE_WIDTH
            step += ("" if fits else "\n" + " " * len(start)) + f"  => {event.result}"
        lines.append(start + step)
    return "\n".join(lines)


def closing(result: Result) -> str:
    """Return what follows the findings: their other faults, the coverage, the limits, and a summary."""
    blocks = []
    for heading, lines in (_other_faults(result) | remarks(result, _LISTED)).items():
        shown = lines
        if len(lines) > _CLOSING_LINES:
            shown = [*lines[:_LISTED], f"and {len(lines) - _LISTED} more, which --html and --json list"]
        blocks.append(f"{heading}:\n" + indent("\n".join(shown), "  "))
    ranks = Counter(found.outcome.severity.label for found in result.findings)
    if len(ranks) > 1:
        blocks.append("Findings by rank:" + "".join(f"\n{count:4}  {label}" for label, count in ranks.items()))
    return _for_terminal("\n\n".join([*blocks, summary(result)]))


def _other_faults(result: Result) -> dict[str, list[str]]:
    findings = [found for found in result.findings if found.others]
    if sum(min(len(found.others), _LISTED) for found in findings) > _CLOSING_LINES:
        count = sum(len(found.others) for found in findings)
        return {"Not confirmed one by one": [f"{count} more faults with the same causes, which --html and --json list"]}
    sections = {}
    for found in findings:
        lines = _abridged([str(outcome) for outcome in found.others])
        if acceptance(found) != acceptance(Finding(found.number, found.outcome)):
            lines.append(f"If all of these are harmless: {acceptance(found)[0]}")
        sections[f"Finding {found.number} also follows from these faults, which were not confirmed one by one"] = lines
    return sections


def remarks(result: Result, limit: int | None = None) -> dict[str, list[str]]:
    """Return the lines about everything but the findings, by heading. ``limit`` abridges the lists of outcomes."""
    sections = {
        "Tried": _coverage(result.outcomes),
        "Wrong once, but not confirmed by a replay": _abridged(_explained(result.having(Verdict.UNCONFIRMED)), limit),
        "Undecided": _abridged(_explained(result.having(Verdict.UNDECIDED)), limit),
        "Not tested, so the search is incomplete": _untested(result, limit),
        "Not tested, by design": [_short_list(line, limit) for line in result.limits],
        "Not compared": [_short_list(line, limit) for line in result.not_compared],
    }
    return {heading: lines for heading, lines in sections.items() if lines}


def _short_list(line: str, limit: int | None) -> str:
    return _wrapped(", ".join(_abridged(line.split(", "), limit and 3 * limit)), "  ")


def _untested(result: Result, limit: int | None) -> list[str]:
    by_reason = defaultdict(list)
    for outcome in result.having(Verdict.NOT_TESTED):
        by_reason[outcome.failure.partition("\n")[0]].append(outcome)
    lines = [_wrapped(gap, "  ") for gap in dict.fromkeys(result.gaps)]
    for outcomes in by_reason.values():
        reason = indent(_wrapped(f"Reason: {outcomes[0].failure}"), "  ")
        lines.append("\n".join([*_abridged([str(outcome) for outcome in outcomes], limit), reason]))
    if result.untried:
        lines.append(f"The search ended before {_count(result.untried, 'experiment')} had run.")
    return lines


def _coverage(outcomes: Sequence[ExperimentOutcome]) -> list[str]:
    verdicts: defaultdict[str, Counter[Verdict]] = defaultdict(Counter)
    for outcome in outcomes:
        verdicts[outcome.point][outcome.verdict] += 1
    width = min(max(map(len, verdicts), default=0), VALUE_LENGTH)
    return [
        f"{point:{width}}  " + ", ".join(f"{counts[verdict]} {verdict.value}" for verdict in Verdict if counts[verdict])
        for point, counts in sorted(verdicts.items())
    ]


def _explained(outcomes: Sequence[ExperimentOutcome]) -> list[str]:
    items = []
    for outcome in outcomes:
        details = [outcome.failure.strip(), outcome.difference.signature if outcome.difference else "", outcome.replay]
        items.append("\n".join([str(outcome), *(indent(detail, "  ") for detail in details if detail)]))
    return items


def summary(result: Result) -> str:
    """Return the report's last line. If the search was incomplete, the line says so."""
    untested = (Verdict.NOT_TESTED, Verdict.UNDECIDED, Verdict.IRREGULAR, Verdict.EQUIVALENT)
    tested = [outcome for outcome in result.outcomes if outcome.verdict not in untested]
    races = sum(outcome.race for outcome in tested)
    experiments = f"{_count(races, 'race')} and {_count(len(tested) - races, 'fault')}"
    totals = f"{_count(len(result.findings), 'finding')} from {experiments} in {result.duration:.0f} s"
    for verdict in (Verdict.KNOWN, Verdict.UNDECIDED, Verdict.UNCONFIRMED, Verdict.NOT_TESTED):
        if outcomes := result.having(verdict):
            totals += f", {len(outcomes)} {verdict.value}"
    if result.untried:
        totals += f", {result.untried} not tried"
    if result.is_complete:
        return f"{result.name}: {totals}"
    if not result.error:
        return f"{result.name}: incomplete: {totals}"
    progress = f"the search stopped after {totals}" if result.outcomes else "not searched"
    return f"{result.name}: {progress}: {result.error}"


def _count(number: int, noun: str) -> str:
    return f"{number} {noun}{'' if number == 1 else 's'}"


def _abridged(items: list[str], limit: int | None = _LISTED) -> list[str]:
    return items if limit is None or len(items) <= limit + 1 else [*items[:limit], f"and {len(items) - limit} more"]

"""The report for a terminal. The other formats use its wording."""

import json
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from textwrap import fill, indent
from typing import Final

from quorate.common.text_table import printable
from quorate.explore.data import Change, Difference
from quorate.explore.verdict.advice import diagnose
from quorate.explore.verdict.findings import Event, Finding, Result, Trial, Verdict

_LISTED: Final = 8
_VALUE_LENGTH: Final = 60
_LABEL_WIDTH: Final = 12
_PROSE_WIDTH: Final = 100
_STEPS_AROUND_FAULT: Final = 8


def finding(found: Finding) -> str:
    """Return a finding, as it is printed when it is confirmed."""
    trial = found.trial
    sections = {
        "Fault": str(trial),
        "Actions": outcomes(trial),
        "Data": "\n".join(difference_lines(trial.difference)) if trial.difference else "",
        "Check": trial.failure.strip(),
        "Steps": _steps(excerpt(trial.events, _STEPS_AROUND_FAULT)),
        "Recovery": _wrapped(trial.recovery),
        "Fix": fill(diagnose(trial).fix, _PROSE_WIDTH),
        "Replay": trial.replay,
        "Harmless?": "\n".join(acceptance(found)),
    }
    lines = [f"FINDING {found.number}: {title(found)}"]
    for label, content in sections.items():
        if content:
            lines.append(f"  {label}".ljust(_LABEL_WIDTH) + indent(content, " " * _LABEL_WIDTH)[_LABEL_WIDTH:])
    return _for_terminal("\n".join(lines))


def _wrapped(text: str, indentation: str = "") -> str:
    lines = text.splitlines()
    return "\n".join(fill(line, _PROSE_WIDTH, subsequent_indent=indentation, break_on_hyphens=False) for line in lines)


def _for_terminal(text: str) -> str:
    """Escape the control characters in the application's data and output."""
    return printable(text.expandtabs(4), keep="\n")


def title(found: Finding) -> str:
    changes = found.trial.difference.changes if found.trial.difference else ()
    resources = _abridged(sorted({change.entry.resource for change in changes}), 3)
    return diagnose(found.trial).title + (f" ({', '.join(resources)})" if resources else "")


def outcomes(trial: Trial) -> str:
    return ", ".join(
        f"{action.name} {'reported success' if action.succeeded else 'failed'}" for action in trial.actions
    )


def difference_lines(difference: Difference) -> list[str]:
    lines = []
    if difference.impossible:
        lines.append(f"{' and '.join(difference.impossible)} reported success, which no serial run allows.")
    if difference.changes:
        lines.append(f"Compared with the nearest fault-free run ({', then '.join(difference.serial) or 'idle'}):")
    counts = Counter(map(describe, difference.changes))
    return lines + _abridged([line if times == 1 else f"{line} ({times} times)" for line, times in counts.items()])


def describe(change: Change) -> str:
    """Return one line, such as ``stale row orders (id=1): paid is false, expected true``."""
    entry = change.entry
    subject = f"{change.kind.value} {entry.kind.value} {entry.resource}"
    if change.expected is None:
        details = [f"{name}={_value(value)}" for name, value in entry.fields.items()]
        return f"{subject}: {', '.join(_abridged(details))}" if details else subject
    if identity := [f"{name}={_value(entry.fields[name])}" for name in entry.identity if name in entry.fields]:
        subject += f" ({', '.join(identity)})"
    details = [_contrast(name, entry.fields.get(name), change.expected.fields.get(name)) for name in change.columns]
    return f"{subject}: {'; '.join(_abridged(details))}"


def _contrast(name: str, value: str | None, expected: str | None) -> str:
    """Show two values. Long ones, such as pages, are shown from just before their first difference."""
    pairs = enumerate(zip(value or "", expected or "", strict=False))
    start = next((index for index, (found, allowed) in pairs if found != allowed), 0) - _VALUE_LENGTH // 2
    if value and expected and start > 0:
        value, expected = f"…{value[start:]}", f"…{expected[start:]}"
    return f"{name} is {_value(value)}, expected {_value(expected)}"


def _value(value: str | None) -> str:
    if value is None:
        return "absent"
    shown = value if value and value.isprintable() else repr(value)
    return shown if len(shown) <= _VALUE_LENGTH else f"{shown[:_VALUE_LENGTH]}…"


def acceptance(found: Finding) -> list[str]:
    """Return the lines of a scenario that make a finding's differences pass. No line excuses a failed check."""
    differences = [trial.difference for trial in found.trials if trial.difference and not trial.failure]
    if not differences:
        return []
    lines = [f"accept = {_toml(difference.signature for difference in differences)}"]
    changes = [change for difference in differences for change in difference.changes]
    locations = [location for change in changes for location in change.locations]
    if locations:
        lines.append(f"# or, for bookkeeping that never matters: ignore = {_toml(locations)}")
    return lines


def _toml(values: Iterable[str]) -> str:
    return json.dumps(sorted(set(values)), ensure_ascii=False)


def excerpt(events: Sequence[Event], around: int) -> list[Event]:
    """Return the events near a fault, and those of the processes themselves. A gap is an event without a sender."""
    faults = [index for index, event in enumerate(events) if event.fault] or [0]
    shown: list[Event] = []
    for index, event in enumerate(events):
        if not event.receiver or any(abs(index - fault) <= around for fault in faults):
            shown.append(event)
        elif not shown or shown[-1].sender:
            shown.append(Event("", "", "…"))
    return shown


def _steps(events: Sequence[Event]) -> str:
    routes = [f"{event.sender} -> {event.receiver}" if event.receiver else event.sender for event in events]
    width = max(map(len, routes), default=0)
    lines = []
    for route, event in zip(routes, events, strict=True):
        step = f"{route:{width}}  {' '.join(event.text.split())}"
        lines.append(f"> {step}  [{event.fault}]" if event.fault else f"  {step}")
    return "\n".join(lines)


def closing(result: Result) -> str:
    """Return what follows the findings: their other faults, the coverage, the limits, and a summary."""
    sections = {}
    for found in result.findings:
        if found.others:
            lines = _abridged([str(trial) for trial in found.others])
            if acceptance(found) != acceptance(Finding(found.number, found.trial)):
                lines.append(f"If all of these are harmless: {acceptance(found)[0]}")
            sections[f"Finding {found.number} also follows from these faults, which were not confirmed one by one"] = (
                lines
            )
    sections |= remarks(result)
    blocks = [f"{heading}:\n" + indent("\n".join(lines), "  ") for heading, lines in sections.items()]
    return _for_terminal("\n\n".join([*blocks, summary(result)]))


def remarks(result: Result) -> dict[str, list[str]]:
    """Return the lines about everything but the findings, by heading."""
    sections = {
        "Tried": _coverage(result.trials),
        "Wrong once, but not confirmed by a replay": _explained(result.having(Verdict.UNCONFIRMED)),
        "Undecided": _explained(result.having(Verdict.UNDECIDED)),
        "Not tested, so the search is incomplete": _untested(result),
        "Not tested, by design": [_wrapped(limit, "  ") for limit in result.limits],
        "Not compared": [_wrapped(line, "  ") for line in result.not_compared],
    }
    return {heading: lines for heading, lines in sections.items() if lines}


def _untested(result: Result) -> list[str]:
    by_reason = defaultdict(list)
    for trial in result.having(Verdict.NOT_TESTED):
        by_reason[trial.failure.partition("\n")[0]].append(trial)
    lines = [_wrapped(gap, "  ") for gap in dict.fromkeys(result.gaps)]
    for trials in by_reason.values():
        lines += _abridged([str(trial) for trial in trials])
        lines.append(indent(_wrapped(f"Reason: {trials[0].failure}"), "  "))
    if result.untried:
        lines.append(f"The search ended before {_count(result.untried, 'experiment')} had run.")
    return lines


def _coverage(trials: Sequence[Trial]) -> list[str]:
    verdicts: defaultdict[str, Counter[Verdict]] = defaultdict(Counter)
    for trial in trials:
        verdicts[trial.point][trial.verdict] += 1
    width = min(max(map(len, verdicts), default=0), _VALUE_LENGTH)
    return [
        f"{point:{width}}  " + ", ".join(f"{counts[verdict]} {verdict.value}" for verdict in Verdict if counts[verdict])
        for point, counts in sorted(verdicts.items())
    ]


def _explained(trials: Sequence[Trial]) -> list[str]:
    items = []
    for trial in trials:
        details = [trial.failure.strip(), trial.difference.signature if trial.difference else "", trial.replay]
        items.append("\n".join([str(trial), *(indent(detail, "  ") for detail in details if detail)]))
    return _abridged(items)


def summary(result: Result) -> str:
    """Return the last line. Only a complete search reads as a clean result."""
    untested = (Verdict.NOT_TESTED, Verdict.UNDECIDED, Verdict.IRREGULAR)
    tested = [trial for trial in result.trials if trial.verdict not in untested]
    races = sum(trial.race for trial in tested)
    experiments = f"{_count(races, 'race')} and {_count(len(tested) - races, 'fault')}"
    totals = f"{_count(len(result.findings), 'finding')} from {experiments} in {result.duration:.0f} s"
    for verdict in (Verdict.UNDECIDED, Verdict.UNCONFIRMED, Verdict.NOT_TESTED):
        if trials := result.having(verdict):
            totals += f", {len(trials)} {verdict.value}"
    if result.untried:
        totals += f", {result.untried} not tried"
    if result.is_complete:
        return f"{result.name}: {totals}"
    if not result.error:
        return f"{result.name}: incomplete: {totals}"
    progress = f"the search stopped after {totals}" if result.trials else "not searched"
    return f"{result.name}: {progress}: {result.error}"


def _count(number: int, noun: str) -> str:
    return f"{number} {noun}{'' if number == 1 else 's'}"


def _abridged(items: list[str], limit: int = _LISTED) -> list[str]:
    return items if len(items) <= limit + 1 else [*items[:limit], f"and {len(items) - limit} more"]

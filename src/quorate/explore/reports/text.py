"""The report for a terminal. The other formats use its wording."""

import json
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import replace
from itertools import count, groupby
from textwrap import indent
from typing import Final, NamedTuple

from quorate.common.text_table import display_width, pad, printable
from quorate.explore.application.events import Event
from quorate.explore.common.data import Change, Difference, EntryKind
from quorate.explore.common.language import tr
from quorate.explore.explain.advice import assumption_of, fix_for, recipe_for
from quorate.explore.explain.findings import Doubt, ExperimentOutcome, Finding, Result, Severity, Verdict, route_of
from quorate.explore.explain.known_findings import accept_line, doubt_lines
from quorate.explore.judge.tolerances import Excuse
from quorate.explore.reports import recipes
from quorate.explore.reports.layout import wrapped
from quorate.explore.reports.values import VALUE_LENGTH, job_name, shortened
from quorate.explore.secrets import MASK
from quorate.explore.stacks.frames import Frame

_LISTED: Final = 8
_IGNORED_MAX: Final = 3
_DOUBTED_CHANGES: Final = 2
_CLOSING_LINES: Final = 20
_LABEL_WIDTH: Final = 12
_PROSE_WIDTH: Final = 100
_STEPS_AROUND_FAULT: Final = 8


class Mark(NamedTuple):
    """One of the statements that cause a bug."""

    number: int
    sentence: str
    statement: str
    frames: Sequence[Frame]
    is_blamed: bool
    error: str
    package_frames: Sequence[Frame]

    @property
    def places(self) -> list[tuple[Frame, str]]:
        """The frames to show, innermost first, each with its heading."""
        frames = self.frames or self.package_frames
        headings = [tr("called from {place}", place=place(caller)) for caller in frames[1:]]
        innermost = [place(frame) if self.frames else _package_place(frame) for frame in frames[:1]]
        return list(zip(frames, innermost + headings, strict=True))


def finding(found: Finding, *, is_short: bool = False) -> str:
    """Return a finding, as it is printed when it is confirmed."""
    outcome = found.outcome
    routes = [printable(f"{route}: {', '.join(resources)}") for route, resources in damage_by_route(found).items()]
    sections = {
        tr("Rank"): rank(found),
        tr("Assumes"): assumption_of(outcome),
        tr("Code"): blamed_place(outcome),
        tr("Routes"): "\n".join(routes) if len(routes) > 1 else "",
        tr("Fault"): _name(outcome),
        tr("Actions"): action_results(outcome),
        tr("Data"): "\n".join(difference_lines(outcome.difference)) if outcome.difference else "",
        tr("Check"): outcome.failure.strip(),
        tr("Steps"): "" if is_short else step_lines(excerpt(outcome.events)),
        tr("Cause"): "\n".join(line for mark in marks(outcome) for line in _mark_lines(mark, is_short=is_short)),
        tr("Recovery"): "" if is_short else _wrapped(outcome.recovery),
        tr("Fix"): "" if is_short else _wrapped(fix_for(outcome)),
        tr("Recipe"): "" if is_short else recipes.command(recipe_for(outcome)),
        tr("Replay"): outcome.replay,
        tr("Harmless?"): "\n".join(acceptance(found)[: 1 if is_short else None]),
        tr("Outdated"): "\n".join(replacement_lines(found)),
    }
    return _block(tr("FINDING {number}: {title}", number=found.number, title=title(found)), sections)


def doubt(number: int, doubted: Doubt) -> str:
    """Return a doubt in a few lines, from which the user can settle it."""
    first, *others = doubted.outcomes
    further = " " + tr("and {count} more", count=len(others)) if others else ""
    sections = {
        tr("Fault"): _name(first) + further,
        tr("Actions"): action_results(first),
        tr("Data"): "\n".join(_abridged(list(dict.fromkeys(map(describe, doubted.changes))), _DOUBTED_CHANGES)),
        tr("Replay"): first.replay,
        tr("Harmless?"): f"accept = {_toml(doubt_accept_lines(doubted))}",
    }
    return _block(tr("DOUBT {number}: {title}", number=number, title=tr(doubted.tolerance.reason)), sections)


def doubt_accept_lines(doubted: Doubt) -> list[str]:
    return sorted(doubt_lines(Excuse(doubted.tolerance, change) for change in doubted.changes))


def replacements(found: Finding) -> dict[str, list[str]]:
    """Return the lines that replace each line of ``accept`` or of the baseline that no longer matches."""
    pairs = sorted({pair for outcome in found.outcomes for pair in outcome.outdated})
    return {old: [new for _, new in group] for old, group in groupby(pairs, lambda pair: pair[0])}


def replacement_lines(found: Finding) -> list[str]:
    lines = []
    for old, new in replacements(found).items():
        lines.append(tr("{line} no longer matches. If you meant this data, replace it with:", line=_quoted(old)))
        lines += [f"  {_quoted(line)}" for line in new]
    return lines


def _name(outcome: ExperimentOutcome) -> str:
    return printable(str(outcome))


def _quoted(line: str) -> str:
    return json.dumps(line, ensure_ascii=False)


def _block(heading: str, sections: dict[str, str]) -> str:
    lines = [printable(heading)]
    for label, content in sections.items():
        if content:
            lines.append(pad(f"  {label}", _LABEL_WIDTH) + indent(content, " " * _LABEL_WIDTH)[_LABEL_WIDTH:])
    return _for_terminal("\n".join(lines))


def marks(outcome: ExperimentOutcome) -> list[Mark]:
    """Return the statements that cause a wrong outcome, in the order of its steps."""
    found: list[Mark] = []
    for event in outcome.events:
        if event.role:
            sentence = tr(event.role.value, actor=event.request or event.sender)
            frames, installed = (event.site.frames, event.site.package_frames) if event.site else ((), ())
            number = len(found) + 1
            found.append(Mark(number, sentence, _statement(event), frames, event.is_blamed, event.error, installed))
    return found


def blamed_frame(outcome: ExperimentOutcome) -> Frame | None:
    """Return the line to look at first. It is that of the blamed statement, if that one has a line."""
    others = [mark.frames[0] for mark in marks(outcome) if mark.frames]
    return next(iter(outcome.faulty_frames or others), None)


def blamed_package_frame(outcome: ExperimentOutcome) -> Frame | None:
    """Return the line to look at in an installed package, if no statement of the cause has a line in the project."""
    blamed_first = sorted(marks(outcome), key=lambda mark: not mark.is_blamed)
    frames = [mark.package_frames[0] for mark in blamed_first if mark.package_frames]
    return frames[0] if frames and not blamed_frame(outcome) else None


def blamed_place(outcome: ExperimentOutcome) -> str:
    if installed := blamed_package_frame(outcome):
        return _package_place(installed)
    blamed = blamed_frame(outcome)
    return place(blamed) if blamed else ""


def _package_place(frame: Frame) -> str:
    return tr("{place} (installed package)", place=place(frame))


def place(frame: Frame) -> str:
    return tr("{path}:{line} in {function}", path=frame.path, line=frame.line, function=frame.function)


def _mark_lines(mark: Mark, *, is_short: bool) -> list[str]:
    details = [shortened(mark.statement, _PROSE_WIDTH)] if is_short else []
    if is_short and mark.error:
        details.append(f"  => error: {mark.error}")
    for index, (frame, heading) in enumerate(mark.places):
        details.append(heading)
        if index == 0 and frame.code:
            details.append(f"  {shortened(frame.code, _PROSE_WIDTH)}")
    return [f"{mark.number} {mark.sentence}", *(f"    {printable(line)}" for line in details)]


def _statement(event: Event) -> str:
    return " ".join((event.detail or event.text).split())


def _wrapped(text: str, indentation: str = "") -> str:
    return "\n".join(wrapped(line, _PROSE_WIDTH, indentation) for line in text.splitlines())


def _for_terminal(text: str) -> str:
    """Escape the control characters in the application's data and output."""
    return printable(text.expandtabs(4), keep="\n")


def rank(found: Finding) -> str:
    severity = found.outcome.severity
    return tr("{rank} of {count}: {label}", rank=severity.value, count=len(Severity), label=tr(severity.label))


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
        return tr("{label} ({count} routes)", label=tr(found.outcome.severity.label), count=len(routes))
    changes = found.outcome.difference.changes if found.outcome.difference else ()
    resources = _abridged(sorted({change.entry.resource for change in changes}), 3)
    name = tr(found.outcome.cause.anomaly.value) + (f" ({', '.join(resources)})" if resources else "")
    blamed = blamed_frame(found.outcome)
    places = [*_blamed_route(found.outcome), *([f"{blamed.function}()"] if blamed else [])]
    return tr("{name} in {places}", name=name, places=", ".join(places)) if places else name


def _blamed_route(outcome: ExperimentOutcome) -> list[str]:
    """Return the route or the worker that has sent the blamed statement, if it is known."""
    blamed = next((event for event in outcome.events if event.is_blamed), None)
    if blamed and not blamed.request:
        is_other_app = outcome.assumption and not blamed.sender.endswith(outcome.app)
        return [blamed.sender] if is_other_app else [outcome.app] if outcome.app else []
    starts = [event for event in outcome.events if blamed and event.request == blamed.request and not event.receiver]
    return [route_of(starts[0].sender)] if starts else outcome.routes[:1]


def action_results(outcome: ExperimentOutcome) -> str:
    results = {True: tr("reported success"), False: tr("failed")}
    return ", ".join(f"{printable(action.name)} {results[action.succeeded]}" for action in outcome.actions)


def comparison(difference: Difference) -> list[str]:
    """Return the sentences that introduce the changes."""
    lines = []
    if difference.impossible:
        actions = tr(" and ").join(difference.impossible)
        lines.append(tr("{actions} reported success, which no serial run allows.", actions=actions))
    if difference.changes:
        actions = tr(", then ").join(difference.serial) or tr("idle")
        lines.append(tr("Compared with the nearest fault-free run ({actions}):", actions=actions))
    return lines


def difference_lines(difference: Difference) -> list[str]:
    counts = Counter(map(describe, difference.changes))
    changes = [line if times == 1 else f"{line} {tr('({count} times)', count=times)}" for line, times in counts.items()]
    return [*map(printable, comparison(difference)), *_abridged(changes)]


def describe(change: Change) -> str:
    """Return one line, such as ``stale row orders (id=1): paid is false, expected true``."""
    details = [
        tr("{name} is {actual}, expected {expected}", name=name, actual=actual, expected=expected)
        for name, actual, expected in contrasts(change)
    ]
    shown = "; ".join(_abridged(details)) or contents(change)
    return printable(f"{subject(change)}: {shown}" if shown else subject(change))


def subject(change: Change) -> str:
    entry = change.entry
    name = f"{tr(change.kind.value)} {tr(entry.kind.value)} {entry.resource}"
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
    """Return the scenario settings that would accept a finding. A failed check cannot be accepted."""
    accepted = accept_lines(found)
    if not accepted:
        return []
    lines = [f"accept = {_toml(accepted)}"]
    changes = found.outcome.difference.changes if found.outcome.difference else ()
    stored = [change for change in changes if change.entry.kind is not EntryKind.RESPONSE]
    locations = [_pattern(location) for change in stored for location in change.locations]
    can_ignore = not found.outcome.assumption and MASK not in locations  # As a pattern, the mask matches everything.
    if can_ignore and 0 < len(locations) <= _IGNORED_MAX:
        lines.append(tr("# or, for bookkeeping that never matters: ignore = {names}", names=_toml(locations)))
    return lines


def accept_lines(found: Finding) -> list[str]:
    """Return the items for ``accept``. There is one for each route that has the bug."""
    if found.outcome.assumption:
        return [accept_line(found.outcomes)]
    by_cause = defaultdict(list)
    for outcome in found.outcomes:
        if not outcome.failure:
            by_cause[outcome.cause.id].append(replace(outcome, assumption=None))
    return sorted(map(accept_line, by_cause.values()))


def _pattern(name: str) -> str:
    """Escape the brackets in a masked name, because it can match only as a shell pattern."""
    return name.replace("[", "[[]") if MASK in name else name


def _toml(values: Iterable[str]) -> str:
    return json.dumps(sorted(set(values)), ensure_ascii=False)


def excerpt(events: Sequence[Event]) -> list[Event]:
    """Return the marked statements, the faults and errors, and events such as starts and kills.

    Each sequence of omitted events is replaced by one event without a sender. If the search has found no cause, the
    statements near the fault are shown too.
    """
    faults = [index for index, event in enumerate(events) if event.fault] or [0]
    around = 0 if sum(event.role is not None for event in events) > 1 else _STEPS_AROUND_FAULT

    def is_shown(numbered: tuple[int, Event]) -> bool:
        index, event = numbered
        is_near = any(abs(index - fault) <= around for fault in faults if event.fault or around)
        return bool(not event.receiver or event.role or event.error or is_near)

    shown: list[Event] = []
    for is_kept, group in groupby(enumerate(events), is_shown):
        some = [event for _, event in group]
        is_folded = not is_kept and len(some) > 1
        shown += [Event("", "", tr("… {count} more steps", count=len(some)))] if is_folded else some
    return shown


def step_lines(events: Sequence[Event]) -> str:
    routes = [f"{event.sender} -> {event.receiver}" if event.receiver else event.sender for event in events]
    route_width = max(map(display_width, routes), default=0)
    numbers = count(1)
    lines = []
    for route, event in zip(routes, events, strict=True):
        sign = next(numbers) if event.role else ">" if event.fault else " "
        start = f"{sign} {event.request:1} {pad(printable(route), route_width)}  "
        step = _statement(event) + (f"  [{tr(event.fault)}]" if event.fault else "")
        if event.result:
            fits = display_width(start + step + event.result) <= _PROSE_WIDTH
            step += ("" if fits else "\n" + " " * display_width(start)) + f"  => {printable(event.result)}"
        lines.append(start + step)
    return "\n".join(lines)


def closing(result: Result) -> str:
    """Return what follows the findings: their other faults, the coverage, the limits, the doubts, and a summary."""
    blocks = []
    for heading, lines in (_other_faults(result) | remarks(result, _LISTED)).items():
        shown = lines
        if len(lines) > _CLOSING_LINES:
            shown = [*lines[:_LISTED], tr("and {count} more, which --html and --json list", count=len(lines) - _LISTED)]
        blocks.append(f"{heading}:\n" + indent("\n".join(shown), "  "))
    blocks += [doubt(number, doubted) for number, doubted in enumerate(result.doubts, 1)]
    ranks = Counter(tr(found.outcome.severity.label) for found in result.findings)
    if len(ranks) > 1:
        blocks.append(tr("Findings by rank:") + "".join(f"\n{total:4}  {label}" for label, total in ranks.items()))
    return _for_terminal("\n\n".join([*blocks, summary(result)]))


def _other_faults(result: Result) -> dict[str, list[str]]:
    findings = [found for found in result.findings if found.others]
    if sum(min(len(found.others), _LISTED) for found in findings) > _CLOSING_LINES:
        total = sum(len(found.others) for found in findings)
        line = tr("{count} more faults with the same causes, which --html and --json list", count=total)
        return {tr("Not confirmed one by one"): [line]}
    sections = {}
    for found in findings:
        lines = _abridged([_name(outcome) for outcome in found.others])
        if accept_lines(found) != accept_lines(Finding(found.number, found.outcome)):
            lines.append(tr("If all of these are harmless: {setting}", setting=acceptance(found)[0]))
        heading = tr(
            "Finding {number} also follows from these faults, which were not confirmed one by one", number=found.number
        )
        sections[heading] = lines
    return sections


def remarks(result: Result, limit: int | None = None) -> dict[str, list[str]]:
    """Return the lines about everything but the findings, by heading. ``limit`` abridges the lists of outcomes."""
    sections = {
        tr("Tried"): _coverage(result.outcomes),
        tr("Wrong once, but not confirmed by a replay"): _abridged(
            _explained(result.having(Verdict.UNCONFIRMED)), limit
        ),
        tr("Undecided"): _abridged(_explained(result.having(Verdict.UNDECIDED)), limit),
        tr("Not tested, so the search is incomplete"): _untested(result, limit),
        tr("Not tested, by design"): [_short_list(line, limit) for line in result.limits],
        tr("Not compared"): [_short_list(line, limit) for line in result.not_compared],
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
        reason = indent(_wrapped(tr("Reason: {reason}", reason=outcomes[0].failure)), "  ")
        lines.append("\n".join([*_abridged([_name(outcome) for outcome in outcomes], limit), reason]))
    if result.untried:
        lines.append(
            tr("The search ended before {experiments} had run.", experiments=_count(result.untried, "experiment"))
        )
    return lines


def _coverage(outcomes: Sequence[ExperimentOutcome]) -> list[str]:
    verdicts: defaultdict[str, Counter[Verdict]] = defaultdict(Counter)
    for outcome in outcomes:
        verdicts[outcome.point][outcome.verdict] += 1
    longest = min(max(map(len, verdicts), default=0), VALUE_LENGTH)
    return [
        f"{printable(point):{longest}}  "
        + ", ".join(f"{counts[verdict]} {tr(verdict.value)}" for verdict in Verdict if counts[verdict])
        for point, counts in sorted(verdicts.items())
    ]


def _explained(outcomes: Sequence[ExperimentOutcome]) -> list[str]:
    items = []
    for outcome in outcomes:
        details = [outcome.failure.strip(), outcome.difference.signature if outcome.difference else "", outcome.replay]
        items.append("\n".join([_name(outcome), *(indent(detail, "  ") for detail in details if detail)]))
    return items


def summary(result: Result) -> str:
    """Return the report's last line. If the search was incomplete, the line says so."""
    untested = (Verdict.NOT_TESTED, Verdict.UNDECIDED, Verdict.IRREGULAR, Verdict.EQUIVALENT)
    tested = [outcome for outcome in result.outcomes if outcome.verdict not in untested]
    races = sum(outcome.race for outcome in tested)
    totals = tr(
        "{findings} from {races} and {faults} in {seconds:.0f} s",
        findings=_count(len(result.findings), "finding"),
        races=_count(races, "race"),
        faults=_count(len(tested) - races, "fault"),
        seconds=result.duration,
    )
    if result.doubts:
        totals += f", {_count(len(result.doubts), 'doubt')}"
    for verdict in (Verdict.KNOWN, Verdict.UNDECIDED, Verdict.UNCONFIRMED, Verdict.NOT_TESTED):
        if outcomes := result.having(verdict):
            totals += f", {len(outcomes)} {tr(verdict.value)}"
    if result.untried:
        totals += f", {result.untried} {tr('not tried')}"
    if result.is_complete:
        return f"{result.name}: {totals}"
    if not result.error:
        return f"{result.name}: {tr('incomplete')}: {totals}"
    progress = tr("the search stopped after {totals}", totals=totals) if result.outcomes else tr("not searched")
    return f"{result.name}: {progress}: {result.error}"


def _count(number: int, noun: str) -> str:
    return f"{number} {tr(noun if number == 1 else f'{noun}s')}"


def _abridged(items: list[str], limit: int | None = _LISTED) -> list[str]:
    if limit is None or len(items) <= limit + 1:
        return items
    return [*items[:limit], tr("and {count} more", count=len(items) - limit)]

"""The lines with which a team lists the findings and doubts that it knows, in ``accept`` or in ``--baseline``.

Every line names the damaged tables or columns, so that it never covers other data. A baseline line also names the
severity and the requests. It contains no values, ids or statements, so it stays valid after a new recording and after
most code changes. An ``accept`` line names one statement instead. A doubt has the same line in both places.
So has an assumption, whose line covers only the experiments that break it. Any read fails some day, so the line of a
failed read also names the damage that the team can live with.
"""

import re
from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

from quorate import formats
from quorate.common import user_files
from quorate.common.text_table import printable
from quorate.errors import UsageError
from quorate.explore.common.data import Change, EntryKind
from quorate.explore.common.footprints import stable_name
from quorate.explore.explain.causes import Anomaly, Assumption
from quorate.explore.explain.findings import ExperimentOutcome, Severity, Verdict, stable_resource
from quorate.explore.judge.tolerances import Excuse
from quorate.explore.secrets import MASK

_HEADER: Final = "# The known findings and doubts of `quorate explore`. Delete a line once its bug is fixed."
_SEPARATOR: Final = " | "
_FINDING: Final = re.compile(r"rank (?P<rank>[1-4]) .*?#(?P<cause>[0-9a-f]{6})(?: \| (?P<damage>.+))?")


class Known(NamedTuple):
    """The lines of the scenario's ``accept``, and those of the baseline file."""

    accepted: Collection[str] = ()
    baseline: Collection[str] = ()

    def judge(self, outcome: ExperimentOutcome) -> ExperimentOutcome:
        """Return a wrong or doubtful outcome with the verdict that these lines give it."""
        if _assumes(self.accepted, outcome):
            return replace(outcome, verdict=Verdict.ACCEPTED, excuses=())
        guesses = [guess for guess in outcome.guesses if not _has_all(self.accepted, doubt_lines([guess]))]
        unknown = [guess for guess in guesses if not _has_all({*self.accepted, *self.baseline}, doubt_lines([guess]))]
        proven = [excuse for excuse in outcome.excuses if excuse.tolerance.is_proven]
        outcome = replace(outcome, excuses=[*proven, *unknown])
        is_unaccepted = outcome.verdict is Verdict.WRONG and not self._accepts(outcome)
        if is_unaccepted and not self._lists(outcome):
            return replace(outcome, outdated=self._outdated(outcome))
        if unknown:
            return replace(outcome, verdict=Verdict.DOUBTFUL)
        return replace(outcome, verdict=Verdict.KNOWN if is_unaccepted or guesses else Verdict.ACCEPTED)

    def _lists(self, outcome: ExperimentOutcome) -> bool:
        return _assumes(self.baseline, outcome) or _has_all(self.baseline, _damage_lines(outcome))

    def _lines_for_cause(self, outcome: ExperimentOutcome) -> list[re.Match[str]]:
        lines = filter(None, map(_FINDING.fullmatch, () if outcome.failure else self.accepted))
        return [line for line in lines if line["cause"] == outcome.cause.id]

    def _accepts(self, outcome: ExperimentOutcome) -> bool:
        lines = [line for line in self._lines_for_cause(outcome) if int(line["rank"]) <= outcome.severity]
        listed = [item for line in lines for item in (line["damage"] or "").split(_SEPARATOR)]
        return _has_all(listed, _accepted_damage([outcome]))

    def _outdated(self, outcome: ExperimentOutcome) -> list[tuple[str, str]]:
        """Return the ``accept`` lines that name no damage, and the baseline lines that have another rank."""
        pairs = [(line[0], accept_line([outcome])) for line in self._lines_for_cause(outcome) if not line["damage"]]
        for new in sorted(line for line in _damage_lines(outcome) if not _has_all(self.baseline, [line])):
            unranked = [new.partition(_SEPARATOR)[2]]
            pairs += [(old, new) for old in sorted(self.baseline) if _has_all([old.partition(_SEPARATOR)[2]], unranked)]
        return pairs


def accept_line(outcomes: Sequence[ExperimentOutcome]) -> str:
    """Return the item for ``accept`` that covers some wrong outcomes with one cause."""
    if broken := [outcome.assumption for outcome in outcomes if outcome.assumption]:
        weakest = min(broken, key=lambda assumption: assumption.seconds)
        damage = _accepted_damage(outcomes) if weakest.anomaly is Anomaly.FAILED_READ else ()
        return _SEPARATOR.join([_assumption_line(weakest), *sorted(damage)])
    cause, rank = outcomes[0].cause, min(outcome.severity for outcome in outcomes).value
    place = _one_line(cause.place)
    return _SEPARATOR.join([f"rank {rank} at {place} #{cause.id}", *sorted(_accepted_damage(outcomes))])


def doubt_lines(guesses: Iterable[Excuse]) -> set[str]:
    """Return the lines that settle some guesses, in ``accept`` or in the baseline."""
    return {f"doubt | {guess.tolerance.name.lower()} | {item}" for guess in guesses for item in _items(guess.change)}


def lines_of(outcome: ExperimentOutcome) -> set[str]:
    """Return the lines that the baseline must contain for this wrong outcome to count as known."""
    return {accept_line([outcome])} if outcome.assumption else _damage_lines(outcome)


def _assumption_line(assumption: Assumption) -> str:
    size = [f"{assumption.seconds} s"] if assumption.seconds else []
    return _SEPARATOR.join(["assume", assumption.anomaly.name.lower(), _one_line(assumption.subject), *size])


def _assumes(known: Collection[str], outcome: ExperimentOutcome) -> bool:
    """Return whether a line states the broken assumption. What never takes 10 s does not take 30 s either."""
    if (assumption := outcome.assumption) is None:
        return False
    if assumption.anomaly is Anomaly.FAILED_READ:
        return _has_all(_for_each_damage(known), _for_each_damage([accept_line([outcome])]))
    sizes = {int(size[1]) for line in known if (size := re.search(r" \| ([1-9][0-9]{0,9}) s$", line))}
    implying = {assumption.seconds, *(size for size in sizes if size < assumption.seconds)}
    return any(_has_all(known, [_assumption_line(assumption._replace(seconds=size))]) for size in implying)


def _for_each_damage(lines: Iterable[str]) -> list[str]:
    """Split the lines of failed reads into lines that name only one damage."""
    rows = [line.split(_SEPARATOR) for line in lines]
    return [_SEPARATOR.join([*parts[:3], item]) for parts in rows for item in parts[3:]]


def _damage_lines(outcome: ExperimentOutcome) -> set[str]:
    cause = f"{'race of' if outcome.race else 'fault in'} {' and '.join(sorted(outcome.routes)) or outcome.app}"
    return {_one_line(f"{outcome.severity.label} | {cause} | {item}") for item in _damage(outcome)}


def _damage(outcome: ExperimentOutcome) -> set[str]:
    changes = outcome.difference.changes if outcome.difference else ()
    damage = {item for change in changes if change.entry.kind is not EntryKind.RESPONSE for item in _items(change)}
    return damage | {"a failed check"} if outcome.failure else damage or {"responses"}


def _accepted_damage(outcomes: Sequence[ExperimentOutcome]) -> set[str]:
    """Return the items of an ``accept`` line. Harmless data does not make the responses harmless, so it names both."""
    damage = {item for outcome in outcomes for item in _damage(outcome)}
    for difference in filter(None, (outcome.difference for outcome in outcomes)):
        damage |= {"impossible success"} if difference.impossible else set()
        for response in (change.entry for change in difference.responses):
            is_error = response.fields.get("status", "").startswith("5")
            damage.add("server error" if is_error else f"wrong {stable_resource(response)}")
    return {_one_line(item.replace("|", "/")) for item in damage}


def _items(change: Change) -> set[str]:
    """Describe a change without its values, as in ``stale orders.paid``."""
    is_response = change.entry.kind is EntryKind.RESPONSE
    columns = [] if is_response else [f".{stable_name(name) if '.' in name else name}" for name in change.columns]
    subject = f"{change.kind.value} {stable_resource(change.entry)}"
    return {_one_line(f"{subject}{column}") for column in columns or [""]}


def _one_line(text: str) -> str:
    return printable(" ".join(text.split()))


def _has_all(known: Collection[str], lines: Iterable[str]) -> bool:
    """Return whether all lines are known. A masked secret in a known line stands for any word."""
    known = set(map(printable, known))  # A stored line may have control characters without escapes.
    patterns = [r"\S*".join(map(re.escape, line.split(MASK))) for line in known if MASK in line]
    return all(line in known or any(re.fullmatch(pattern, line) for pattern in patterns) for line in lines)


def read(path: Path) -> frozenset[str]:
    """Return the lines of a file. Raises UsageError."""
    formats.check_files([path])
    if not path.exists():
        raise UsageError(f"--baseline {path}: No such file or directory; add --update-baseline to create the file")
    lines = [line.strip() for line in user_files.read_text(path).splitlines()]
    beginnings = ("#", "doubt | ", "assume | ", *(f"{severity.label} | " for severity in Severity))
    for number, line in enumerate(lines, 1):
        if line and not line.startswith(beginnings):
            raise UsageError(f"{path}:{number}: expected a comment, or a line that --update-baseline has written")
    return frozenset(line for line in lines if line and not line.startswith("#"))


def add(path: Path, lines: Iterable[str]) -> None:
    """Append lines to the file, creating it if necessary. Existing comments are kept. Raises UsageError."""
    try:
        text = "\n".join(user_files.read_text(path).splitlines()).rstrip("\n") if path.exists() else _HEADER
        path.write_text("\n".join([text, *sorted(lines), ""]), encoding="utf-8")
    except OSError as error:
        raise UsageError(f"--baseline {path}: {error}") from None

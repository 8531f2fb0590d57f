"""Reads and writes the file of ``--baseline``, which lists the wrong outcomes that a team already knows.

Each line names the severity of an outcome, its requests, and one damaged table or column. A line contains no values,
ids or statements, so it stays valid after a new recording and after most code changes. The file does not list whole
findings, because a new bug could be grouped into a known finding and go unnoticed.
"""

import re
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import Final

from quorate import formats
from quorate.errors import UsageError
from quorate.explore.data import EntryKind
from quorate.explore.footprints import stable_name
from quorate.explore.secrets import MASK
from quorate.explore.verdict.findings import ExperimentOutcome, Severity

_HEADER: Final = "# The known findings of `quorate explore`. Delete a line once its bug is fixed."


def lines_of(outcome: ExperimentOutcome) -> set[str]:
    """Return the lines that the file must contain for this wrong outcome to count as known."""
    damage = {"a failed check"} if outcome.failure else set()
    for change in outcome.difference.changes if outcome.difference else ():
        entry = change.entry
        if entry.kind is not EntryKind.RESPONSE:
            resource = entry.resource if entry.kind is EntryKind.ROW else stable_name(entry.resource)
            columns = [f".{stable_name(name) if '.' in name else name}" for name in change.columns] or [""]
            damage |= {f"{change.kind.value} {resource}{column}" for column in columns}
    cause = f"{'race of' if outcome.race else 'fault in'} {' and '.join(sorted(outcome.routes)) or outcome.app}"
    return {" ".join(f"{outcome.severity.label} | {cause} | {item}".split()) for item in damage or ["responses"]}


def has(known: Collection[str], outcome: ExperimentOutcome) -> bool:
    """Return whether the known lines accept a wrong outcome. A masked secret in a line stands for any word."""
    patterns = [r"\S*".join(map(re.escape, line.split(MASK))) for line in known if MASK in line]
    return all(line in known or any(re.fullmatch(pattern, line) for pattern in patterns) for line in lines_of(outcome))


def read(path: Path) -> frozenset[str]:
    """Return the lines of a file. Raises UsageError."""
    formats.check_files([path])
    try:
        lines = [line.strip() for line in path.read_text(encoding="utf-8-sig", errors="replace").splitlines()]
    except OSError as error:
        raise UsageError(f"--baseline {path}: {error.strerror}; add --update-baseline to create the file") from None
    beginnings = ("#", *(f"{severity.label} | " for severity in Severity))
    for number, line in enumerate(lines, 1):
        if line and not line.startswith(beginnings):
            raise UsageError(f"{path}:{number}: expected a comment, or a line that --update-baseline has written")
    return frozenset(line for line in lines if line and not line.startswith("#"))


def add(path: Path, lines: Iterable[str]) -> None:
    """Append lines to the file, creating it if necessary. Existing comments are kept. Raises UsageError."""
    try:
        text = path.read_text(encoding="utf-8").rstrip("\n") if path.exists() else _HEADER
        path.write_text("\n".join([text, *sorted(lines), ""]), encoding="utf-8", errors="replace")
    except (OSError, UnicodeError) as error:
        raise UsageError(f"--baseline {path}: {error}") from None

"""Reports what real processes executed, from the recorder's journals.

Usage: ``python -m tests.support.measurement.report FOLDER...``

Exits with status 1 if a call that deletes, truncates or renames data never ran, or a documented option was never set.
"""

import json
import sys
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from pathlib import Path

import coverage
from tests.support.measurement import options
from tests.support.measurement.deletions import deletions
from tests.support.measurement.recorder import PACKAGE

NOT_SERVERS = ("testing", "fixtures.py")
"""The parts of the package that are tools for tests."""


class Measurement:
    """The union of the journals in some folders."""

    def __init__(self, folders: Sequence[Path]) -> None:
        self.processes = 0
        self.lines: dict[str, set[int]] = defaultdict(set)
        self.deletions: set[tuple[str, str]] = set()
        self.options: dict[str, set[str]] = defaultdict(set)
        for folder in folders:
            for journal in folder.glob("*.jsonl"):
                self._add(journal)

    def _add(self, journal: Path) -> None:
        self.processes += 1
        # a full disk or a limit on file sizes may have cut the last line
        entries = [json.loads(line) for line in journal.read_text().split("\n")[:-1]]
        refused = ["refused"] in entries
        for kind, *rest in entries:
            if kind == "lines":
                self.lines[rest[0]].update(rest[1])
            elif kind == "deletion":
                self.deletions.add((rest[0], rest[1]))
            elif kind == "option" and not refused:
                self.options[rest[0]].add(options.normalized(*rest))


def sources() -> Iterator[str]:
    """The files that are measured, relative to the package."""
    for file in sorted(PACKAGE.rglob("*.py")):
        relative = file.relative_to(PACKAGE)
        if relative.parts[0] not in NOT_SERVERS:
            yield str(relative)


def line_report(measurement: Measurement) -> Iterator[str]:
    analysis = coverage.Coverage(data_file=None, config_file=False)
    analysis.get_data().add_lines({str(PACKAGE / file): lines for file, lines in measurement.lines.items()})
    total, executed = Counter[str](), Counter[str]()
    for file in sources():
        _, statements, _, missing, _ = analysis.analysis2(str(PACKAGE / file))
        for part in (file.removeprefix("servers/").partition("/")[0] if "/" in file else "(top level)", "all"):
            total[part] += len(statements)
            executed[part] += len(statements) - len(missing)
    yield f"Statements executed by {measurement.processes} real processes:"
    for part in sorted(total, key=lambda part: (part == "all", part)):
        yield f"  {part:14}{executed[part]:7} of {total[part]:6}  {executed[part] / total[part]:4.0%}"


def gaps(measurement: Measurement) -> Iterator[tuple[str, int, list[str]]]:
    """Yield (title, total count, the items that no real process reached)."""
    calls = [(file, call) for file in sources() for call in deletions(PACKAGE / file)]
    missed = [
        f"{file}:{call.line}: {call.name}" for file, call in calls if (file, call.name) not in measurement.deletions
    ]
    yield "Calls that delete, truncate or rename", len(calls), missed
    for kind, names in options.documented().items():
        yield f"Options of {kind}", len(names), sorted(names - measurement.options[kind])


def main(folders: Sequence[str]) -> int:
    measurement = Measurement([Path(folder) for folder in folders])
    lines = list(line_report(measurement))
    status = 0
    for title, count, missed in gaps(measurement):
        lines.append(f"{title}: {count - len(missed)} of {count}")
        lines += [f"  missed: {name}" for name in missed]
        status |= bool(missed)
    sys.stdout.write("\n".join(lines) + "\n")
    return status


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

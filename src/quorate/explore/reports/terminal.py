"""Shows the events of a running search: findings on standard output, and the progress on standard error."""

import sys
import time
from collections.abc import Callable
from typing import Final, NoReturn

from tqdm import tqdm

from quorate.explore.events import Cleared, Confirmed, Progressed, SearchEvent, StageStarted, Suspected
from quorate.explore.reports import text
from quorate.explore.verdict.findings import Result

_LINE_INTERVAL: Final = 15.0
"""The seconds between two lines about the progress, where there is no terminal for a bar."""
_BAR: Final = "{percentage:3.0f}% |{bar}| {n} of {total} experiments, {remaining} left"


class TerminalReport:
    """Takes the events of one search. ``write`` prints to standard output, and ``log`` a line to standard error."""

    def __init__(self, write: Callable[[str], object], log: Callable[[str], None]) -> None:
        self._write = write
        self._log = log
        self._bar: tqdm[NoReturn] | None = None
        self._next_line_at = 0.0
        self._printed_findings = 0

    def handle(self, event: SearchEvent) -> None:
        if self._bar is not None:
            self._bar.clear()
        match event:
            case StageStarted(description):
                self._close_bar()
                self._log(description)
            case Progressed(finished, total):
                self._show_progress(finished, total)
            case Suspected(trial):
                self._log(f"suspected, and now being confirmed: {trial.symptom}, after {trial}")
            case Cleared(trial):
                self._log(f"no bug ({trial.verdict.value}): {trial}")
            case Confirmed(finding):
                self._printed_findings += 1
                self._write(text.finding(finding) + "\n\n")
                sys.stdout.flush()
        if self._bar is not None:
            self._bar.refresh()

    def finish(self, result: Result) -> None:
        """Print the findings that an interruption has held back, the coverage, and the summary."""
        self._close_bar()
        for finding in result.findings[self._printed_findings :]:
            self.handle(Confirmed(finding))
        self._write(text.closing(result) + "\n")

    def _show_progress(self, finished: int, total: int) -> None:
        if sys.stderr.isatty():
            if self._bar is None:
                self._bar = tqdm(total=total, bar_format=_BAR, leave=False, smoothing=0.1)
            self._bar.total = total
            self._bar.update(finished - self._bar.n)
        elif time.monotonic() >= self._next_line_at:
            self._next_line_at = time.monotonic() + _LINE_INTERVAL
            self._log(f"{finished} of {total} experiments are finished")

    def _close_bar(self) -> None:
        if self._bar is not None:
            self._bar.close()
            self._bar = None

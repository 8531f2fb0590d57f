"""Shows the events of a running search: findings on standard output, and the progress on standard error."""

import re
import sys
import time
from collections.abc import Callable
from typing import Final, NoReturn, TextIO

from tqdm import tqdm

from quorate.common.text_table import has_colors
from quorate.explore.explain.findings import Result, Severity
from quorate.explore.reports import text
from quorate.explore.reports.events import Cleared, Confirmed, Progressed, SearchEvent, StageStarted, Suspected

_LINE_INTERVAL: Final = 15.0
"""The seconds between two lines about the progress, where there is no terminal for a bar."""
_BAR: Final = "{percentage:3.0f}% |{bar}| {n} of {total} experiments, {remaining} left"
_FULL_FINDINGS_MAX: Final = 5
"""If there are more findings than this, those of the two lowest severities are printed in a short form."""
_RED, _GREEN, _YELLOW = "1;31", "1;32", "1;33"
_STYLES: Final = (
    (r"^(?:FINDING|发现) \d+.*", _RED),
    (r"^(?:DOUBT|疑点) \d+.*", _YELLOW),
    (r"^[A-Z\u4e00-\u9fff].*:$", "1"),  # A heading is bold.
    (r"(?<=^  Steps     ..)A .*|(?<=^  步骤      ..)A .*|(?<=^ {12}[>\d ] )A .*", "36"),  # Request A is cyan.
    (r"(?<=^ {12}[>\d ] )B .*", "35"),  # Request B is magenta.
    (r"(?<=^ {12})[>\d](?= )|(?<=  )\[(?:paused|resumed|refused|response)[a-z ]*\]", _YELLOW),
    (r"(?<=^ {12})(?:missing|extra|doubled|stale|changed)\b", _RED),
    (r"(?<=^  )(?:[A-Z][a-z]+|[\u4e00-\u9fff]+)(?=  )|(?<=^  )Harmless\?", "1"),  # A label is bold.
)
"""Patterns and their ANSI styles. They are applied last, after the application's control characters are escaped."""


class TerminalReport:
    """Takes the masked events of one search. The report goes to ``stream``, and ``log`` prints to standard error."""

    def __init__(self, stream: TextIO, log: Callable[[str], None]) -> None:
        self._stream = stream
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
            case Suspected(outcome):
                self._log(f"suspected, and now being confirmed: {outcome.symptom}, after {outcome}")
            case Cleared(outcome):
                self._log(f"no finding ({outcome.verdict.value}): {outcome}")
            case Confirmed(finding):
                self._printed_findings += 1
                self._write(text.finding(finding) + "\n\n")
        if self._bar is not None:
            self._bar.refresh()

    def finish(self, result: Result) -> None:
        """Print the findings that have not been printed yet, the coverage, and the summary."""
        self._close_bar()
        has_many = len(result.findings) > _FULL_FINDINGS_MAX
        for finding in result.findings[self._printed_findings :]:
            is_short = has_many and finding.outcome.severity >= Severity.WRONG_RESPONSE
            self._write(text.finding(finding, is_short=is_short) + "\n\n")
        tone = _GREEN if result.is_complete and not result.doubts else _YELLOW
        summary = (rf"^{re.escape(result.name)}: .*", _RED if result.findings else tone)
        self._write(text.closing(result) + "\n", summary)

    def _write(self, content: str, *further_styles: tuple[str, str]) -> None:
        if has_colors(self._stream):
            for pattern, style in (*further_styles, *_STYLES):
                content = re.sub(pattern, f"\x1b[{style}m\\g<0>\x1b[0m", content, flags=re.MULTILINE)
        self._stream.write(content)
        self._stream.flush()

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

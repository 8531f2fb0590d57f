"""Shows the output of the demos at a reader's pace.

A demo writes to a file, and never waits for its reader. So no pause can expire a session, a lease or a timeout.
"""

import os
import re
import select
import sys
import termios
import time
from typing import Final

from quorate.common.text_table import has_colors
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.demos.events import translate
from quorate.demos.terminal import DIM, EXPLANATION, styled

_POLL_INTERVAL: Final = 20 * MILLISECOND
_READING_TIME: Final = 900 * MILLISECOND
"""The pause after an explanation, in a terminal that does not wait for Enter."""
_STYLE: Final = re.compile("\x1b\\[\\d+m")
_ERASE_PROMPT: Final = "\x1b[2A\x1b[J"
"""Erases the prompt, and the line that the echo of Enter has added."""
_ASCII: Final = str.maketrans({"✓": "[ok]", "✗": "[!]", "•": "*", "→": ">", "━": "="})


class Pager:
    """Prints lines to standard output. A step begins at each explanation that follows other lines.

    Attributes:
        stepping: Whether each step waits for Enter. That needs a terminal for both input and output.
    """

    def __init__(self, language: str, step: bool) -> None:
        self._terminal = sys.stdout.isatty()
        self.stepping = step and self._terminal and os.isatty(0)
        self._language = language
        self._colors = has_colors(sys.stdout)
        self._pending = b""
        self._explaining = True
        self._prompting = False
        self._not_before = 0.0

    def add(self, text: str | bytes) -> None:
        """Queue text. Bytes are UTF-8, and may end in the middle of a line."""
        self._pending += text.encode(errors="replace") if isinstance(text, str) else text

    def advance(self) -> bool:
        """Print the lines up to the next pause, sleep for a moment, and return whether any are left."""
        while b"\n" in self._pending and time.monotonic() >= self._not_before:
            first, _, rest = self._pending.partition(b"\n")
            line = first.decode(errors="replace")
            explains = line.startswith(EXPLANATION)
            if self.stepping and explains and not self._explaining and not self._released():
                break
            self._pending, self._explaining = rest, explains
            self._write(f"{line.removeprefix(EXPLANATION)}\n")
            if explains and line != EXPLANATION and self._terminal and not self.stepping:
                self._not_before = time.monotonic() + _READING_TIME / SECOND
        time.sleep(_POLL_INTERVAL / SECOND)
        return b"\n" in self._pending

    def _released(self) -> bool:
        """Show the prompt, and return whether the user has responded to it."""
        if not self._prompting:
            self._prompting = True
            termios.tcflush(0, termios.TCIFLUSH)  # A key that was pressed before the prompt must not skip it.
            prompt = translate(self._language, "[Enter: next step   Ctrl-D: no more pauses   Ctrl-C: quit]")
            self._write(f"   {styled(prompt, DIM)}\n")
        if not select.select([0], [], [], 0)[0]:
            return False
        self._prompting = False
        self.stepping = bool(os.read(0, 4096))
        if self.stepping and self._colors:
            self._write(_ERASE_PROMPT)
        return True

    def _write(self, text: str) -> None:
        if not "✓".encode(sys.stdout.encoding, "ignore"):
            text = text.translate(_ASCII)
        sys.stdout.write(text if self._colors else _STYLE.sub("", text))
        sys.stdout.flush()

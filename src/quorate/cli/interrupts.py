"""Ctrl-C, in the same way for every command.

Python's own way is an exception wherever the program happens to be. In a callback (of an import, a weak reference, the garbage collector) such an
exception is reported as ignored, and the program goes on. Here Ctrl-C ends the program on the spot, whatever it does; a command that has something to
do before it ends says so with ``noted``. ``quorate up`` and the servers have handlers of their own (``cluster.supervisor``, ``runtime.loop``).
"""

import os
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

INTERRUPTED = 130
"""The exit status: what a shell reports for a program that Ctrl-C ended."""


def end_at_once() -> None:
    """From now on Ctrl-C ends the program, unless it was started with Ctrl-C ignored (by ``nohup``, or with ``&`` in a script)."""
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        signal.signal(signal.SIGINT, _end)


def _end(number: int, frame: object) -> None:
    # it may have been interrupted while it wrote, or its reader may be gone
    with suppress(Exception):
        sys.stdout.flush()
    os._exit(INTERRUPTED)


@contextmanager
def noted() -> Iterator[Callable[[], bool]]:
    """Meanwhile Ctrl-C only makes the call that this gives return True. A second one ends the program at once."""
    interrupted = False

    def note(number: int, frame: object) -> None:
        nonlocal interrupted
        if interrupted:
            _end(number, frame)
        interrupted = True

    before = signal.getsignal(signal.SIGINT)
    if before != signal.SIG_IGN:
        signal.signal(signal.SIGINT, note)
    try:
        yield lambda: interrupted
    finally:
        signal.signal(signal.SIGINT, before)

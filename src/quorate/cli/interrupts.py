"""Uniform Ctrl-C handling for all commands.

By default, Python raises KeyboardInterrupt wherever the program happens to be. Inside a callback of an import, a weak
reference or the garbage collector, that exception is ignored and the program continues. Here, Ctrl-C exits immediately
instead. A command that must clean up first uses ``noted``. ``quorate up`` and the servers install their own handlers
(``cluster.supervisor``, ``runtime.loop``).
"""

import os
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

INTERRUPTED = 130
"""The exit status that a shell reports for a program ended by Ctrl-C."""


def end_at_once() -> None:
    """Make Ctrl-C exit the program, unless SIGINT was ignored at start-up (``nohup``, or ``&`` in a script).

    A container's first process also needs a handler for SIGTERM, because the kernel does not end it by default.
    """
    if os.getpid() == 1:
        signal.signal(signal.SIGTERM, _end)
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        signal.signal(signal.SIGINT, _end)


def _end(number: int, frame: object) -> None:
    # The flush fails if the signal interrupted a write, or if the reader has exited.
    with suppress(Exception):
        sys.stdout.flush()
    os._exit(128 + number)


@contextmanager
def noted() -> Iterator[Callable[[], bool]]:
    """Yield a function that returns whether Ctrl-C was pressed inside the context. A second Ctrl-C exits at once."""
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


def in_foreground() -> bool:
    """Return whether this is the foreground process group, so that Ctrl-C reaches its children directly."""
    try:
        terminal = os.open("/dev/tty", os.O_RDONLY | os.O_CLOEXEC)
    except OSError:
        return False
    try:
        return os.tcgetpgrp(terminal) == os.getpgrp()
    finally:
        os.close(terminal)

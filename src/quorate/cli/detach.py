"""``quorate up --detach``: the supervisor continues in the background once the cluster is ready.

Until then it writes to the caller's output, and the caller's process waits. So addresses, errors and the exit status
are the same as in the foreground.
"""

import os
import signal
import sys
from collections.abc import Callable
from contextlib import suppress

_SIGNALLED = 128


def fork() -> Callable[[str], None]:
    """Continue in a child process with its own session. The parent never returns.

    Returns:
        A function that appends all further output to the given file, and lets the parent exit with status 0.
    """
    reader, writer = os.pipe()
    sys.stdout.flush()
    child = os.fork()
    if child:
        os.close(writer)
        os._exit(_wait(child, reader))
    os.close(reader)
    os.setsid()
    _redirect(os.devnull, os.O_RDONLY, 0)

    def release(log: str) -> None:
        _redirect(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 1, 2)
        with suppress(BrokenPipeError):
            os.write(writer, b"\0")
        os.close(writer)

    return release


def _redirect(path: str, flags: int, *descriptors: int) -> None:
    opened = os.open(path, flags, 0o666)
    for descriptor in descriptors:
        os.dup2(opened, descriptor)
    if opened not in descriptors:
        os.close(opened)


def _wait(child: int, reader: int) -> int:
    """Wait until the child is ready or has ended, and return the exit status. A signal stops the child."""
    received = 0

    def stop(number: int, frame: object) -> None:
        nonlocal received
        received = number
        with suppress(ProcessLookupError):
            os.kill(child, signal.SIGTERM)

    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, stop)
    if os.read(reader, 1) and not received:
        return 0
    status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    if received:
        return _SIGNALLED + received
    if status <= 0:
        sys.stderr.write("quorate: the cluster was stopped before it was ready\n")
        sys.stderr.flush()
        return 1
    return status

"""The entry point of ``quorate``. It turns errors into one sentence and an exit status.

The exit status is 0 for success, 1 for a failure, 2 for a usage error, 75 for an unavailable port, address or
directory, 130 after Ctrl-C, and 141 if the reader of standard output has exited. An unexpected exception is a bug, and
keeps its traceback. Little is imported before the Ctrl-C handler is installed.
"""

import io
import os
import sys
from collections.abc import Callable, Sequence

from quorate.cli import interrupts
from quorate.errors import QuorateError, UnavailableError, UsageError

_BROKEN_PIPE = 141
"""The exit status that a shell reports for a program ended by SIGPIPE."""


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command and return its exit status.

    Args:
        argv: The arguments, without the program name. If None, ``sys.argv`` is used and Ctrl-C exits the process.
    """
    if argv is None:
        interrupts.end_at_once()
        if isinstance(sys.stdout, io.TextIOWrapper) and sys.stdout.errors == "strict":
            sys.stdout.reconfigure(errors="backslashreplace")  # The terminal's encoding may lack a character.
    from quorate.cli import commands

    return exit_status(lambda: commands.dispatch(sys.argv[1:] if argv is None else argv))


def exit_status(command: Callable[[], int]) -> int:
    """Run a command, report its error if it raises one, and return the exit status."""
    try:
        status = command()
        if sys.stdout:
            sys.stdout.flush()
        return status
    except UnavailableError as error:
        return _report(error, os.EX_TEMPFAIL)
    except UsageError as error:
        return _report(error, 2)
    except (QuorateError, OSError) as error:
        if isinstance(error, BrokenPipeError) and _reader_has_exited():
            # Keep the interpreter from flushing again at shutdown.
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
            return _BROKEN_PIPE
        return _report(error, 1)
    finally:
        _flush_errors()


def _flush_errors() -> None:
    """Drop the messages that could not be written because standard error is closed.

    Python would otherwise exit with status 120.
    """
    try:
        if sys.stderr:
            sys.stderr.flush()
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stderr.fileno())


def _reader_has_exited() -> bool:
    """Return whether the broken pipe is standard output, and not a connection to a server."""
    import select

    poll = select.poll()
    poll.register(sys.stdout, select.POLLOUT)
    return any(events & (select.POLLERR | select.POLLHUP) for _, events in poll.poll(0))


def _report(error: Exception, status: int) -> int:
    from quorate.common.text_table import printable

    sys.stderr.write(f"quorate: {printable(' '.join(str(error).split()))}\n")
    return status

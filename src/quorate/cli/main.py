"""The entry point of ``quorate``. It turns errors into one sentence and an exit status.

The exit status is 0 for success, 1 for a failure, 2 for a usage error, 75 for an unavailable port, address or
directory, and 130 after Ctrl-C. An unexpected exception is a bug, and keeps its traceback. Little is imported before
the Ctrl-C handler is installed.
"""

import os
import sys
from collections.abc import Sequence

from quorate.cli import interrupts
from quorate.errors import QuorateError, UnavailableError, UsageError


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command and return its exit status.

    Args:
        argv: The arguments, without the program name. If None, ``sys.argv`` is used and Ctrl-C exits the process.
    """
    if argv is None:
        interrupts.end_at_once()
    from quorate.cli import commands

    try:
        return commands.run(sys.argv[1:] if argv is None else argv)
    except UnavailableError as error:
        return _report(error, os.EX_TEMPFAIL)
    except UsageError as error:
        return _report(error, 2)
    except (QuorateError, OSError) as error:
        return _report(error, 1)


def _report(error: Exception, status: int) -> int:
    sys.stderr.write(f"quorate: {' '.join(str(error).split())}\n")
    return status

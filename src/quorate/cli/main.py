"""The program ``quorate``: turns errors into one sentence and an exit status.

Exit statuses: 0 for success, 1 for a failure, 2 for a user's mistake, 75 for a port, address or folder that is unavailable, 130 after Ctrl-C. An exception that is none of ours is a bug and keeps its
traceback. Little is imported before Ctrl-C is taken care of.
"""

import os
import sys
from collections.abc import Sequence

from quorate.cli import interrupts
from quorate.errors import QuorateError, UnavailableError, UsageError
from quorate.runtime.process.platform_check import require_linux


def main(argv: Sequence[str] | None = None) -> int:
    """Run the program with ``argv`` (without its name) and return its exit status. Without ``argv`` this process is the program."""
    if argv is None:
        interrupts.end_at_once()
    from quorate.cli import commands

    try:
        require_linux()
        return commands.run(sys.argv[1:] if argv is None else argv)
    except UnavailableError as error:
        return _say(error, os.EX_TEMPFAIL)
    except UsageError as error:
        return _say(error, 2)
    except (QuorateError, OSError) as error:
        return _say(error, 1)


def _say(error: Exception, status: int) -> int:
    sys.stderr.write(f"quorate: {' '.join(str(error).split())}\n")
    return status

"""A program that runs a command, and afterwards kills all of its descendants, even those in other sessions.

The reaper's arguments are the command. Its standard input is a socket to the search, which is used as follows:

1. The reaper writes the command's PID.
2. The search sends one byte, and the command starts. This ensures that the PID is read separately from the status.
3. When the command has ended, the reaper writes its exit status.

If the socket closes earlier, for example because the search was killed, the reaper kills the command.
"""

import os
import select
import signal
import sys
import threading
import time
from contextlib import suppress

from quorate.runtime.process import syscalls
from quorate.runtime.process.tree import end_descendants, signal_descendants, signal_group

_GRACE = 1.0
"""The seconds between SIGINT and SIGKILL, in which a program can remove its files."""


def _become(argv: list[str]) -> None:
    os.setpgid(0, 0)
    os.write(0, b"%d\n" % os.getpid())
    if os.read(0, 1):
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
        # Python ignores these signals, and the command would inherit that.
        for number in (signal.SIGPIPE, signal.SIGXFSZ):
            signal.signal(number, signal.SIG_DFL)
        try:
            os.execvp(argv[0], argv)
        except OSError as error:
            os.write(2, f"{argv[0]} cannot be executed: {error.strerror}\n".encode(errors="replace"))
    os._exit(126)


def main(argv: list[str]) -> None:
    syscalls.adopt_orphans()
    gate, opener = os.pipe()
    if not (command := os.fork()):
        _become(argv)
    os.close(opener)
    os.read(gate, 1)  # Wait until exec closes the pipe, so that only the child sees the start byte.

    def end_on_close() -> None:
        select.select([0], [], [])
        signal_group(command, signal.SIGINT)
        time.sleep(_GRACE)
        signal_group(command)
        signal_descendants(os.getpid(), signal.SIGKILL)  # The command may have left its group.

    threading.Thread(target=end_on_close, daemon=True).start()
    while (ended := os.wait())[0] != command:
        pass
    signal_group(command)
    end_descendants()
    with suppress(OSError):
        os.write(0, b"%d\n" % os.waitstatus_to_exitcode(ended[1]))


if __name__ == "__main__":
    main(sys.argv[1:])

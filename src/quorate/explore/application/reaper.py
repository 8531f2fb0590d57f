"""A program that runs a command, and then ends all processes that the command has left, also in other sessions.

Its arguments are the command. Its standard input is a socket, to which it writes the command's PID. The command starts
when a byte arrives, so that the two numbers never arrive together. At the end, the reaper writes the exit status. If
the socket is closed before that, for example because the search was killed, the reaper ends the command.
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
        for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them.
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
    os.read(gate, 1)  # The pipe closes when the command starts. Until then, the socket's byte is for the child.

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

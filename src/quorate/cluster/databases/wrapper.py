"""Runs a database server's processes as one member of a cluster.

The supervisor's child is a wrapper: the module ``cluster.SERVICE_process`` as a program. It creates the data if
necessary, runs the server, and ends all of its processes on request or when the supervisor dies.
"""

import fcntl
import os
import signal
import subprocess
import sys
import tempfile
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import ClassVar, Final

from quorate.cluster import launcher
from quorate.cluster.services.database import CLOCK_SHIFT, DATA
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import UsageError
from quorate.runtime.process import faketime, pdeathsig, syscalls
from quorate.runtime.process.sd_notify import SOCKET
from quorate.runtime.process.tree import end_descendants, signal_descendants

_CRASH: Final = signal.SIGUSR1
"""The signal that the wrapper gets in place of SIGKILL."""
_SIGNALS: Final = (_CRASH, signal.SIGTERM, signal.SIGCHLD)
_GRACE: Final = 5 * SECOND
"""The time in which a program may release its shared memory, which would remain after SIGKILL."""
NEW: Final = f"{DATA}.new"
POLL_INTERVAL: Final = 20 * MILLISECOND


def launch(
    service: str,
    name: str,
    command: Sequence[str],
    output: tuple[int, int],
    environment: Mapping[str, str],
    inherited: Sequence[int],
    preexec: Callable[[], None],
) -> launcher.Process:
    """Start a wrapper, as ``launcher.launch`` starts other members. It omits ``preexec``, which asks for SIGKILL."""
    own = {key: value for key, value in environment.items() if key != SOCKET and not key.startswith(("PG", "MYSQL_"))}
    wrapper = launcher.python(f"quorate.cluster.databases.{service}_process", *command)
    return _ProcessTree(launcher.launch(name, wrapper, output, own, inherited, pdeathsig.die_with_parent(_CRASH)))


class _ProcessTree:
    """A wrapper and its descendants, as one ``Process``."""

    def __init__(self, wrapper: launcher.Process) -> None:
        self.pid = wrapper.pid
        self._wrapper = wrapper

    def poll(self) -> int | None:
        return self._wrapper.poll()

    def wait(self) -> int:
        return self._wrapper.wait()

    def send_signal(self, number: int, /) -> None:
        if number not in (signal.SIGSTOP, signal.SIGCONT):
            self._wrapper.send_signal(_CRASH if number == signal.SIGKILL else number)
        elif self.poll() is None:
            signal_descendants(self.pid, number)
        self._wrapper.send_signal(signal.SIGCONT)  # A user may have stopped it.


class Wrapper(ABC):
    """Runs the programs of the directory ``programs`` for the member in ``folder``, optionally as another account."""

    STOP: ClassVar[signal.Signals] = signal.SIGTERM
    """The signal for the server's orderly shutdown."""
    QUIT: ClassVar[signal.Signals] = signal.SIGKILL
    """The signal that ends a program at once."""

    def __init__(self, programs: Path, folder: Path, account: tuple[int, int] | None = None) -> None:
        syscalls.adopt_orphans()
        self._programs = programs
        self._folder = folder
        self._account = account
        # All processes inherit the lock, so this waits for those of a wrapper that was killed.
        self._descriptor = os.open(folder, os.O_RDONLY)
        fcntl.flock(self._descriptor, fcntl.LOCK_EX)
        os.set_inheritable(self._descriptor, True)
        signal.signal(signal.SIGCHLD, lambda *_: None)  # without a handler, macOS discards it
        signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)

    @abstractmethod
    def create_data(self) -> None:
        """Create the directory ``NEW``, and publish it. Raises UsageError."""

    @abstractmethod
    def serve(self) -> None:
        """Run the server until it ends."""

    def run(self) -> None:
        if not os.path.lexists(self._folder / DATA):
            try:
                self.create_data()
            except UsageError as error:
                sys.stderr.write(f"{error}\n")
                sys.exit(2)  # The supervisor does not retry after a usage error.
        self.serve()

    def _publish(self, sync: bool) -> None:
        """Give the data directory its name. That comes last, so an interruption is harmless."""
        (self._folder / NEW).rename(self._folder / DATA)
        if sync:
            syscalls.fsync(self._descriptor)

    def _shift_clock(self) -> None:
        shift = self._folder / CLOCK_SHIFT
        if shift.exists() and (library := faketime.find_library()):
            os.environ.update(faketime.variables(library, int(shift.read_text())))

    @contextmanager
    def _interruptible(self) -> Iterator[None]:
        """Let the supervisor's signals end the wrapper, and with it the programs, during a call that blocks."""
        signal.pthread_sigmask(signal.SIG_UNBLOCK, _SIGNALS)
        try:
            yield
        finally:
            signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)

    def _start(
        self, program: str, *arguments: str, text: bytes = b"", errors: int | None = None
    ) -> "subprocess.Popen[bytes]":
        die_with_parent, account = pdeathsig.die_with_parent(self.QUIT), self._account

        def before_exec() -> None:
            die_with_parent()
            signal.pthread_sigmask(signal.SIG_SETMASK, [])

        # Writing to a pipe could block, and the wrapper would then miss its signals.
        with tempfile.TemporaryFile(buffering=0) as source:
            source.write(text)
            source.seek(0)
            return subprocess.Popen(
                [self._programs / program, *arguments],
                stdin=source,
                stdout=subprocess.DEVNULL,
                stderr=errors,
                cwd=os.sep,
                close_fds=False,
                user=account[0] if account else None,
                group=account[1] if account else None,
                extra_groups=[] if account else None,
                preexec_fn=before_exec,
            )

    def _wait(self, process: "subprocess.Popen[bytes]", is_server: bool = False) -> None:
        """Return if the program succeeds, and otherwise exit."""
        if self._status(process, is_server):
            end_descendants()
            sys.exit(1)

    def _status(self, process: "subprocess.Popen[bytes]", is_server: bool = False) -> int:
        """Obey the supervisor's signals until the program ends, and return its exit status."""
        while process.poll() is None:
            number = signal.sigwait(_SIGNALS)
            if number == signal.SIGTERM and is_server:
                process.send_signal(self.STOP)
            elif number != signal.SIGCHLD:
                if is_server:
                    process.send_signal(signal.SIGSTOP)
                    signal_descendants(process.pid, signal.SIGKILL)
                    process.send_signal(self.QUIT)
                signal_descendants(os.getpid(), signal.SIGCONT)
                with suppress(subprocess.TimeoutExpired):
                    process.wait(_GRACE / SECOND)
                end_descendants()
                signal.raise_signal(signal.SIGKILL)
        return process.returncode

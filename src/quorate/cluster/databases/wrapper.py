"""Runs a database server's processes as one member of a cluster.

The supervisor's child is a wrapper: it runs the module ``postgres_process`` or ``mysql_process`` of this package. The
wrapper creates the data if necessary, runs the server, and ends all of its processes on request or when the supervisor
dies.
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
from quorate.cluster.services.database import CLOCK_SHIFT, DATA, NEW
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import UsageError
from quorate.runtime.process import faketime, pdeathsig, syscalls
from quorate.runtime.process.sd_notify import SOCKET
from quorate.runtime.process.tree import end_descendants, signal_descendants

_CRASH: Final = signal.SIGUSR1
"""The signal that the wrapper gets in place of SIGKILL."""
_SIGNALS: Final = (_CRASH, signal.SIGTERM, signal.SIGCHLD)
_GRACE: Final = 5 * SECOND
"""How long a program gets to release its shared memory before it is killed. SIGKILL would leak that memory."""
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
    """Start a wrapper, as ``launcher.launch`` starts other members.

    ``preexec`` is ignored, because it would have the wrapper killed with SIGKILL when the supervisor dies. The wrapper
    gets ``_CRASH`` instead, so that it can end the server's processes first.
    """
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
        self._wrapper.send_signal(signal.SIGCONT)  # A user may have paused the wrapper itself.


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
        # All child processes inherit this lock. If an earlier wrapper was killed, taking the lock waits until its
        # remaining processes have exited.
        self._descriptor = os.open(folder, os.O_RDONLY)
        fcntl.flock(self._descriptor, fcntl.LOCK_EX)
        os.set_inheritable(self._descriptor, True)
        signal.signal(signal.SIGCHLD, lambda *_: None)  # macOS discards SIGCHLD if it has no handler.
        signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)

    @abstractmethod
    def create_data(self) -> None:
        """Create the initial data in the directory ``NEW``, and then call ``_publish``. Raises UsageError."""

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
        """Rename ``NEW`` to ``DATA``. This is the last step, so an interruption never leaves incomplete data there."""
        (self._folder / NEW).rename(self._folder / DATA)
        if sync:
            syscalls.fsync(self._descriptor)

    def _shift_clock(self) -> None:
        shift = self._folder / CLOCK_SHIFT
        if shift.exists() and (library := faketime.find_library()):
            os.environ.update(faketime.variables(library, int(shift.read_text())))

    @contextmanager
    def _interruptible(self) -> Iterator[None]:
        """Unblock the supervisor's signals, so they can end the wrapper and its programs during a blocking call."""
        signal.pthread_sigmask(signal.SIG_UNBLOCK, _SIGNALS)
        try:
            yield
        finally:
            signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)

    def _start(
        self,
        program: str,
        *arguments: str,
        text: bytes = b"",
        errors: int | None = None,
        output: int = subprocess.DEVNULL,
    ) -> subprocess.Popen[bytes]:
        die_with_parent, account = pdeathsig.die_with_parent(self.QUIT), self._account

        def before_exec() -> None:
            die_with_parent()
            signal.pthread_sigmask(signal.SIG_SETMASK, [])

        # Pass the input in a file. Writing to a pipe could block, and the wrapper would then miss its signals.
        with tempfile.TemporaryFile(buffering=0) as source:
            source.write(text)
            source.seek(0)
            return subprocess.Popen(
                [self._programs / program, *arguments],
                stdin=source,
                stdout=output,
                stderr=errors,
                cwd=os.sep,
                close_fds=False,
                user=account[0] if account else None,
                group=account[1] if account else None,
                extra_groups=[] if account else None,
                preexec_fn=before_exec,
            )

    def _wait(self, process: subprocess.Popen[bytes], is_server: bool = False) -> None:
        """Wait for a program to end. If it fails, end all child processes and exit the wrapper."""
        if self._status(process, is_server):
            end_descendants()
            sys.exit(1)

    def _status(self, process: subprocess.Popen[bytes], is_server: bool = False) -> int:
        """Handle the supervisor's signals until the program ends, and return its exit status."""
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

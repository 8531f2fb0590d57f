"""Runs PostgreSQL's processes as one member of a cluster.

Each of them has its own session, so no single signal reaches them all, and a paused or busy backend outlives the
postmaster. The supervisor's child is therefore a keeper: this module as a program. It creates the data if necessary,
runs the server, and ends all of its processes on request or when the supervisor dies.
"""

import fcntl
import gzip
import json
import os
import pwd
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from quorate.cluster import launcher
from quorate.cluster.services.postgres import CLOCK_SHIFT, CREATION, DATA, DATABASE, HBA, PENDING, Database, find
from quorate.cluster.services.table import MemberLayout
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import UsageError
from quorate.runtime.process import faketime, pdeathsig, syscalls
from quorate.runtime.process.sd_notify import SOCKET

_CRASH: Final = signal.SIGUSR1
"""The signal that the keeper gets in place of SIGKILL."""
_SIGNALS: Final = (_CRASH, signal.SIGTERM, signal.SIGCHLD)
_GRACE: Final = 5 * SECOND
"""The time in which a program may release its shared memory, which would remain after SIGKILL."""
_UNPRIVILEGED: Final = 65534
"""The ID of the user and the group that own no files on Linux."""
_NEW: Final = f"{DATA}.new"
_POLL_INTERVAL: Final = 20 * MILLISECOND


def check_settings(layout: MemberLayout) -> None:
    """Raise UsageError if PostgreSQL refuses one of the user's settings."""
    options = [f"--{name}={value}" for name, value in layout.options.settings["postgres"].items()]
    # With -C, the server only prints a setting. It needs no data, and root may run it.
    command = [f"{find(layout.folder)}/postgres", "-C", "port", "-D/", f"--config_file={os.devnull}"]
    done = subprocess.run([*command, *options], capture_output=True, text=True, errors="replace")
    if done.returncode:
        raise UsageError(f"--set for postgres: {' '.join(done.stderr.split())}")


def launch(
    name: str,
    command: Sequence[str],
    output: tuple[int, int],
    environment: Mapping[str, str],
    inherited: Sequence[int],
    preexec: Callable[[], None],
) -> launcher.Process:
    """Start a keeper, as ``launcher.launch`` starts other members. It omits ``preexec``, which asks for SIGKILL."""
    own = {key: value for key, value in environment.items() if key != SOCKET and not key.startswith("PG")}
    keeper = launcher.python(__name__, *command)
    return _ProcessTree(launcher.launch(name, keeper, output, own, inherited, pdeathsig.die_with_parent(_CRASH)))


class _ProcessTree:
    """A keeper and its descendants, as one ``Process``."""

    def __init__(self, keeper: launcher.Process) -> None:
        self.pid = keeper.pid
        self._keeper = keeper

    def poll(self) -> int | None:
        return self._keeper.poll()

    def wait(self) -> int:
        return self._keeper.wait()

    def send_signal(self, number: int, /) -> None:
        if number not in (signal.SIGSTOP, signal.SIGCONT):
            self._keeper.send_signal(_CRASH if number == signal.SIGKILL else number)
        elif self.poll() is None:
            _signal_descendants(self.pid, number)
        self._keeper.send_signal(signal.SIGCONT)  # A user may have stopped it.


def _parents() -> dict[int, int]:
    """Return the parent of each process."""
    if pids := syscalls.process_ids():
        stats = {pid: syscalls.read_procfs(f"{pid}/stat").rpartition(")")[2].split() for pid in pids}
        return {pid: int(fields[1]) for pid, fields in stats.items() if fields}
    lines = subprocess.check_output(["ps", "-A", "-o", "pid=", "-o", "ppid="]).splitlines()
    return {int(pid): int(parent) for pid, parent in map(bytes.split, lines)}


def _signal_descendants(ancestor: int, number: int) -> None:
    """Signal the descendants of a process. A second pass finds those that were forked during the first."""
    for _ in range(2):
        parents, generation = _parents(), {ancestor}
        while generation := {pid for pid, parent in parents.items() if parent in generation}:
            for pid in generation:
                with suppress(ProcessLookupError):
                    os.kill(pid, number)


def _account() -> tuple[int, int] | None:
    """Return the user and group IDs for PostgreSQL if this process is root's, because it refuses to run as root."""
    if os.geteuid() != 0:
        return None
    try:
        entry = pwd.getpwnam("postgres")
    except KeyError:
        return _UNPRIVILEGED, _UNPRIVILEGED
    return entry.pw_uid, entry.pw_gid


def _hand_over(data: Path, account: tuple[int, int]) -> None:
    """Give the account a data directory that has become root's, as it does in a copy or after ``chown -R``."""
    if not data.is_dir() or data.stat().st_uid != 0:
        return
    # The directory itself is last. So the account cannot change it meanwhile, and an interruption is harmless.
    for _, folders, files, descriptor in os.fwalk(data.resolve(), topdown=False):
        for name in (*folders, *files):
            os.chown(name, *account, dir_fd=descriptor, follow_symlinks=False)
    os.chown(data, *account)


class _Keeper:
    """Runs the programs of the directory ``programs`` for the member in ``folder``."""

    def __init__(self, programs: Path, folder: Path) -> None:
        self._programs = programs
        self._folder = folder
        self._account = _account()
        # All processes inherit the lock, so this waits for those of a keeper that was killed.
        self._descriptor = os.open(folder, os.O_RDONLY)
        fcntl.flock(self._descriptor, fcntl.LOCK_EX)
        os.set_inheritable(self._descriptor, True)
        self._path = folder
        """The path at which the programs reach the folder."""
        if self._account:
            # The account cannot pass through root's private directories, but it can start at the descriptor.
            self._path = Path(syscalls.DESCRIPTORS, str(self._descriptor))
            folder.chmod(0o711)
            (folder / HBA).chmod(0o644)
            _hand_over(folder / DATA, self._account)
        signal.signal(signal.SIGCHLD, lambda *_: None)  # without a handler, macOS discards it
        signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)

    def create_data(self, database: Database, settings: Mapping[str, object]) -> None:
        """Create the data directory. It gets its name last, so an interruption is harmless."""
        new, sync = self._folder / _NEW, settings["fsync"] != "off"
        shutil.rmtree(new, ignore_errors=True)
        new.mkdir(0o700)
        if self._account:
            os.chown(new, *self._account)
        data = f"-D{self._path / _NEW}"
        options = [f"--username={database.user}", "--auth=reject", "--encoding=UTF8", "--locale=C", "--no-sync"]
        self._wait(self._start("initdb", data, *options))
        options = ["--exit_on_error=on", "--fsync=off", "--password_encryption=scram-sha-256"]
        script = _creation_script(database).encode()
        self._wait(self._start("postgres", "--single", data, *options, DATABASE, text=script))
        if database.init_files:
            self._run_init_files(database, settings)
        if sync:
            self._wait(self._start("initdb", data, "--sync-only"))
        new.rename(self._folder / DATA)
        if sync:
            syscalls.fsync(self._descriptor)

    def _run_init_files(self, database: Database, settings: Mapping[str, object]) -> None:
        """Run each file as the image does: with psql, on a server that no client can reach yet."""
        with tempfile.TemporaryDirectory(prefix="quorate-", dir="/tmp") as sockets:
            if self._account:
                os.chown(sockets, *self._account)
            private = {"listen_addresses": "", "unix_socket_directories": sockets, "fsync": "off"}
            server = self._start_server(_NEW, {**settings, **private})
            target = [f"--host={sockets}", f"--port={settings['port']}", f"--username={database.user}"]
            target.append(f"--dbname={database.name}")
            try:
                while server.poll() is None and self._start("pg_isready", *target).wait():
                    time.sleep(_POLL_INTERVAL / SECOND)
                failure = ""
                for path in database.init_files:
                    failure = failure or self._run_file(path, target)
            finally:
                server.send_signal(signal.SIGINT)
            self._wait(server, is_server=True)
        if failure:
            raise UsageError(failure + database.init_hint)

    def _run_file(self, path: str, target: Sequence[str]) -> str:
        """Give a file to psql. Return the reason if that fails, and otherwise ""."""
        try:
            script = Path(path).read_bytes()
            script = gzip.decompress(script) if path.endswith(".gz") else script
        except (OSError, EOFError) as error:
            return f"the init file {path} cannot be read: {error}"
        with tempfile.TemporaryFile() as errors:
            options = ["--no-psqlrc", "--set=ON_ERROR_STOP=1", "--set=VERBOSITY=terse", "--file=-"]
            if not self._status(self._start("psql", *target, *options, text=script, errors=errors.fileno())):
                return ""
            errors.seek(0)
            last_line = errors.read().decode(errors="replace").strip().rpartition("\n")[2]
        return f"an init file has failed: {path}:{last_line.removeprefix('psql:<stdin>:')}"

    def serve(self, settings: Mapping[str, object]) -> None:
        """Run the server until it ends."""
        pending = self._folder / PENDING
        if pending.exists():
            options = [f"--{name}={value}" for name, value in settings.items()]
            arguments = ["--single", f"-D{self._path / DATA}", *options, "template1"]
            self._wait(self._start("postgres", *arguments, text=pending.read_bytes()))
            pending.unlink()
        shift = self._folder / CLOCK_SHIFT
        if shift.exists() and (library := faketime.find_library()):
            os.environ.update(faketime.variables(library, int(shift.read_text())))
        self._wait(self._start_server(DATA, settings), is_server=True)

    def _start_server(self, directory: str, settings: Mapping[str, object]) -> "subprocess.Popen[bytes]":
        data = self._path / directory
        paths = {"data_directory": data, "hba_file": self._path / HBA, "external_pid_file": data / "external.pid"}
        options = [f"--{name}={value}" for name, value in {**settings, **paths}.items()]
        return self._start("postgres", f"-D{data}", *options)

    def _start(
        self, program: str, *arguments: str, text: bytes = b"", errors: int | None = None
    ) -> "subprocess.Popen[bytes]":
        die_with_parent, account = pdeathsig.die_with_parent(signal.SIGQUIT), self._account

        def before_exec() -> None:
            die_with_parent()
            signal.pthread_sigmask(signal.SIG_SETMASK, [])

        # Writing to a pipe could block, and the keeper would then miss its signals.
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
            _end_descendants()
            sys.exit(1)

    def _status(self, process: "subprocess.Popen[bytes]", is_server: bool = False) -> int:
        """Obey the supervisor's signals until the program ends, and return its exit status."""
        while process.poll() is None:
            number = signal.sigwait(_SIGNALS)
            if number == signal.SIGTERM and is_server:
                process.send_signal(signal.SIGINT)  # SIGTERM would wait for the clients to disconnect.
            elif number != signal.SIGCHLD:
                if is_server:
                    # The postmaster stores nothing. After SIGQUIT, it only releases the shared memory.
                    process.send_signal(signal.SIGSTOP)
                    _signal_descendants(process.pid, signal.SIGKILL)
                    process.send_signal(signal.SIGQUIT)
                _signal_descendants(os.getpid(), signal.SIGCONT)
                with suppress(subprocess.TimeoutExpired):
                    process.wait(_GRACE / SECOND)
                _end_descendants()
                signal.raise_signal(signal.SIGKILL)
        return process.returncode


def _creation_script(database: Database) -> str:
    """Return the statements that complete a new server. In single-user mode, each must be on one line."""
    password = database.password.replace("\\", "\\\\").replace("'", "''").replace("\n", "\\n")
    script = f"alter role current_user password E'{password}'\n"
    if database.name != DATABASE:
        name = database.name.replace('"', '""')
        script += f'create database "{name}"\n'
    return script


def _end_descendants() -> None:
    with suppress(ChildProcessError):
        while True:
            if not os.waitpid(-1, os.WNOHANG)[0]:
                _signal_descendants(os.getpid(), signal.SIGKILL)
                os.wait()


def main(programs: Path, file: Path) -> None:
    """Run the member whose settings are in ``file``."""
    syscalls.adopt_orphans()
    settings = json.loads(file.read_bytes())
    keeper = _Keeper(programs, file.parent)
    if not os.path.lexists(file.with_name(DATA)):
        try:
            keeper.create_data(Database(**json.loads(file.with_name(CREATION).read_bytes())), settings)
        except UsageError as error:
            sys.stderr.write(f"{error}\n")
            sys.exit(2)  # The supervisor does not retry after a usage error.
    keeper.serve(settings)


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]).absolute())

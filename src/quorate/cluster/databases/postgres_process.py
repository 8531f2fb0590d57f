"""The wrapper of PostgreSQL. ``cluster.databases.wrapper`` explains its task.

The wrapper has to kill PostgreSQL's processes one by one. Each has its own session, so no single signal reaches them
all. Killing only the postmaster (the main process) would leave a paused or busy backend alive.
"""

import json
import os
import pwd
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from quorate.cluster.databases.wrapper import POLL_INTERVAL, Wrapper
from quorate.cluster.services.database import CREATION, DATA, NEW
from quorate.cluster.services.postgres import DATABASE, HBA, IMAGE_LOCALE, PENDING, Database, find
from quorate.cluster.services.table import MemberLayout
from quorate.common import user_files
from quorate.common.time_units import SECOND
from quorate.errors import ConfigError, UsageError
from quorate.runtime.process import syscalls

_UNPRIVILEGED: Final = 65534
"""The conventional user and group ID of the account ``nobody``, which owns no files on Linux."""
_ENCODING_HINT: Final = ". Save the file as UTF-8, or begin it with a line such as SET client_encoding = 'GBK';"


def check_settings(layout: MemberLayout) -> None:
    """Raise UsageError if PostgreSQL refuses one of the user's settings."""
    options = [f"--{name}={value}" for name, value in layout.options.settings["postgres"].items()]
    # With -C, the server only prints a setting. It needs no data, and root may run it.
    command = [f"{find(layout.folder)}/postgres", "-C", "port", "-D/", f"--config_file={os.devnull}"]
    done = subprocess.run([*command, *options], capture_output=True, text=True, errors="replace")
    if done.returncode:
        raise UsageError(f"--set for postgres: {' '.join(done.stderr.split())}")


def _account() -> tuple[int, int] | None:
    """Return the user and group IDs under which PostgreSQL must run, or None to keep the current user.

    Another account is needed only if this process runs as root, because PostgreSQL refuses to run as root.
    """
    if os.geteuid() != 0:
        return None
    try:
        entry = pwd.getpwnam("postgres")
    except KeyError:
        return _UNPRIVILEGED, _UNPRIVILEGED
    return entry.pw_uid, entry.pw_gid


def _hand_over(data: Path, account: tuple[int, int]) -> None:
    """Make ``account`` the owner of a data directory that root owns, for example after a copy or ``chown -R``."""
    if not data.is_dir() or data.stat().st_uid != 0:
        return
    # Change the top directory last. Until then the account cannot modify its contents, and if this is interrupted, the
    # next start repeats the work.
    for _, folders, files, descriptor in os.fwalk(data.resolve(), topdown=False):
        for name in (*folders, *files):
            os.chown(name, *account, dir_fd=descriptor, follow_symlinks=False)
    os.chown(data, *account)


class _PostgresWrapper(Wrapper):
    STOP = signal.SIGINT  # SIGTERM would wait for the clients to disconnect.
    QUIT = signal.SIGQUIT  # On this signal, the postmaster releases its shared memory and exits without saving.

    def __init__(self, programs: Path, file: Path) -> None:
        folder = file.parent
        super().__init__(programs, folder, _account())
        self._settings: dict[str, object] = json.loads(file.read_bytes())
        self._path = folder
        """The path at which the programs reach the folder."""
        if self._account:
            # The account may not traverse root's private directories, so it reaches the folder through an open file
            # descriptor.
            self._path = Path(syscalls.DESCRIPTORS, str(self._descriptor))
            folder.chmod(0o711)
            (folder / HBA).chmod(0o644)
            _hand_over(folder / DATA, self._account)

    def create_data(self) -> None:
        database, settings = Database(**json.loads((self._folder / CREATION).read_bytes())), self._settings
        new, sync = self._folder / NEW, settings["fsync"] != "off"
        shutil.rmtree(new, ignore_errors=True)
        new.mkdir(0o700)
        if self._account:
            os.chown(new, *self._account)
        data = f"-D{self._path / NEW}"
        options = [f"--username={database.user}", "--auth=reject", "--encoding=UTF8", "--no-sync"]
        self._initdb([data, *options, "--lc-messages=C"], database.locale)
        options = ["--exit_on_error=on", "--fsync=off", "--password_encryption=scram-sha-256"]
        script = _creation_script(database).encode()
        self._wait(self._start("postgres", "--single", data, *options, DATABASE, text=script))
        if database.init_files:
            self._run_init_files(database, settings)
        if sync:
            self._wait(self._start("initdb", data, "--sync-only"))
        self._publish(sync)

    def _initdb(self, options: Sequence[str], locale: str) -> None:
        """Run initdb with the nearest locale that this machine and this build of PostgreSQL have."""
        if locale == IMAGE_LOCALE:
            # Many machines have not generated this locale. ICU brings its own data, and is usable from version 15.
            with_icu = ["--locale=C.UTF-8", "--locale-provider=icu", "--icu-locale=en-US"]
            for choice in ([f"--locale={locale}"], with_icu):
                if not self._status(self._start("initdb", *options, *choice, errors=subprocess.DEVNULL)):
                    return
            sys.stderr.write(f"initdb has failed with {locale} and with ICU, so text will sort by code point\n")
            locale = "C.UTF-8"
        self._wait(self._start("initdb", *options, f"--locale={locale}"))

    def _run_init_files(self, database: Database, settings: Mapping[str, object]) -> None:
        """Run the init files as the Docker image does: with psql, on a server that clients cannot reach yet."""
        with tempfile.TemporaryDirectory(prefix="quorate-", dir="/tmp") as sockets:
            if self._account:
                os.chown(sockets, *self._account)
            private = {"listen_addresses": "", "unix_socket_directories": sockets, "fsync": "off"}
            server = self._start_server(NEW, {**settings, **private})
            target = [f"--host={sockets}", f"--port={settings['port']}", f"--username={database.user}"]
            target.append(f"--dbname={database.name}")
            try:
                while server.poll() is None and self._start("pg_isready", *target).wait():
                    time.sleep(POLL_INTERVAL / SECOND)
                failure = ""
                for path in database.init_files:
                    failure = failure or self._run_file(path, target)
            finally:
                server.send_signal(signal.SIGINT)
            self._wait(server, is_server=True)
        if failure:
            is_encoding = "invalid byte sequence" in failure
            raise UsageError(failure + (_ENCODING_HINT if is_encoding else database.init_hint))

    def _run_file(self, path: str, target: Sequence[str]) -> str:
        """Run a file with psql. Return an error message if that fails, and otherwise ""."""
        try:
            script = user_files.read_bytes(path, 3 * user_files.DATA_BYTES)  # A rewritten file is in hexadecimal.
            script = user_files.gunzip(script, path) if path.endswith(".gz") else script
        except ConfigError as error:
            return f"the init file {error}"
        with tempfile.TemporaryFile() as errors:
            options = ["--no-psqlrc", "--set=ON_ERROR_STOP=1", "--set=VERBOSITY=terse", "--file=-"]
            if not self._status(self._start("psql", *target, *options, text=script, errors=errors.fileno())):
                return ""
            errors.seek(0)
            last_line = errors.read().decode(errors="replace").strip().rpartition("\n")[2]
        return f"an init file has failed: {path}:{last_line.removeprefix('psql:<stdin>:')}"

    def serve(self) -> None:
        pending, settings = self._folder / PENDING, self._settings
        if pending.exists():
            options = [f"--{name}={value}" for name, value in settings.items()]
            arguments = ["--single", f"-D{self._path / DATA}", *options, "template1"]
            self._wait(self._start("postgres", *arguments, text=pending.read_bytes()))
            pending.unlink()
        self._shift_clock()
        self._wait(self._start_server(DATA, settings), is_server=True)

    def _start_server(self, directory: str, settings: Mapping[str, object]) -> subprocess.Popen[bytes]:
        data = self._path / directory
        paths = {"data_directory": data, "hba_file": self._path / HBA, "external_pid_file": data / "external.pid"}
        options = [f"--{name}={value}" for name, value in {**settings, **paths}.items()]
        return self._start("postgres", f"-D{data}", *options)


def _creation_script(database: Database) -> str:
    """Return the statements that set the password and create the database. Single-user mode needs one per line."""
    password = database.password.replace("\\", "\\\\").replace("'", "''").replace("\n", "\\n")
    script = f"alter role current_user password E'{password}'\n"
    if database.name != DATABASE:
        name = database.name.replace('"', '""')
        script += f'create database "{name}"\n'
    return script


if __name__ == "__main__":
    _PostgresWrapper(Path(sys.argv[1]), Path(sys.argv[2]).absolute()).run()

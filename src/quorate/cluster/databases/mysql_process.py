"""The wrapper of MySQL and MariaDB. ``cluster.databases.wrapper`` explains its task.

Creating the system tables takes seconds, so each installation does it once, and new members copy the result from the
user's cache. If Quorate runs as root, the server does too. The server converts its paths to real absolute paths, so
under another account it could not reach a folder inside root's private directories.
"""

import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from quorate.cluster.databases.wrapper import POLL_INTERVAL, Wrapper
from quorate.cluster.services.database import CREATION, DATA, NEW, cache_folder
from quorate.cluster.services.mysql import ADMIN, USER, InitialData, find, product
from quorate.cluster.services.table import MemberLayout
from quorate.common.time_units import SECOND
from quorate.errors import UsageError
from quorate.runtime.process import syscalls

_ACCOUNTS: Final = "accounts.sql"
"""The SQL file that creates the accounts. The server runs it before accepting clients, which saves a restart."""
_FIXED_AT_CREATION: Final = ("lower_case_table_names", "innodb_page_size")
_DEFAULTS: Final = {
    "MySQL": {
        "loose_innodb_redo_log_capacity": "16M",
        "loose_mysqlx": "OFF",
        "auto_generate_certs": "OFF",
        "secure_file_priv": "NULL",
    },
    # At a higher ``log_warnings`` level, MariaDB would log every status probe.
    "MariaDB": {"innodb_log_file_size": "16M", "log_warnings": "1"},
}


def check_settings(layout: MemberLayout) -> None:
    """Raise UsageError if the server refuses one of the user's settings."""
    program = find(layout.folder, layout.options.mariadb)
    mode = ["--validate-config"] if product(program) == "MySQL" else ["--help", "--verbose"]
    with tempfile.TemporaryDirectory(prefix="quorate-") as scratch:
        options = _options({**layout.options.settings["mysql"], "datadir": scratch})
        done = subprocess.run([program, *options, *mode], capture_output=True, text=True, errors="replace")
    if done.returncode:
        reasons = re.findall(r"\[ERROR\] (?:\[\S+\] )*(.*)", done.stderr) or [done.stderr.strip()]
        raise UsageError(f"--set for mysql: {'; '.join(reasons)}")


def _options(settings: Mapping[str, str | None]) -> list[str]:
    """Return the server's arguments. None stands for an option without a value."""
    options = [f"--{name}" if value is None else f"--{name}={value}" for name, value in settings.items()]
    return ["--no-defaults", *(["--user=root"] if os.geteuid() == 0 else []), *options]


class _MySqlWrapper(Wrapper):
    def __init__(self, program: Path, file: Path) -> None:
        super().__init__(program.parent, file.parent)
        self._program = program
        self._product = product(str(program))
        self._own: dict[str, str | None] = json.loads(file.read_bytes())
        # Give each server its own tmpdir, because servers that share one delete each other's tables. The server splits
        # that option at colons, so such a path is replaced by its working directory, which is the data directory.
        self._tmpdir = os.curdir if ":" in str(self._folder) else str(self._folder)
        # The program may be a wrapper script, so the server's real path is taken from the --version output.
        self._banner = subprocess.check_output([program, "--no-defaults", "--version"], text=True)
        path, _, version = self._banner.partition("  Ver ")
        self._base = Path(path).resolve().parent.parent
        self._version = tuple(map(int, re.findall(r"\d+", version)[:2]))

    def create_data(self) -> None:
        database = InitialData(**json.loads((self._folder / CREATION).read_bytes()))
        new = self._folder / NEW
        shutil.rmtree(new, ignore_errors=True)
        self._copy_template(new)
        (new / _ACCOUNTS).write_text(_creation_script(database), encoding="utf-8")
        if database.init_files:
            self._run_init_files(database)
            (new / _ACCOUNTS).unlink()  # Running this file again could undo changes made by the init files.
        sync = self._own.get("innodb_flush_log_at_trx_commit", "1") == "1"
        if sync:
            _sync_tree(new)
        self._publish(sync)

    def _copy_template(self, new: Path) -> None:
        fixed: dict[str, str | None] = {name: self._own[name] for name in _FIXED_AT_CREATION if name in self._own}
        settings = {**_DEFAULTS[self._product], "innodb_use_native_aio": "OFF", **fixed}
        key = hashlib.sha256(repr((self._banner, settings)).encode()).hexdigest()[:16]
        cache = Path(cache_folder("mysql"))
        template = cache / key
        if os.path.isdir(template) and template.stat().st_uid == os.geteuid():
            shutil.copytree(template, new)
            return
        new.mkdir(0o700)
        self._initialize(new, settings)
        with suppress(OSError):  # The cache may be read-only, or another wrapper may have filled it first.
            cache.mkdir(0o700, parents=True, exist_ok=True)
            with tempfile.TemporaryDirectory(dir=cache) as scratch:
                copy = Path(shutil.copytree(new, Path(scratch, key)))
                _sync_tree(copy)
                copy.rename(template)

    def _initialize(self, data: Path, settings: Mapping[str, str | None]) -> None:
        if self._product == "MySQL":
            fast = {"innodb_flush_method": "nosync", "innodb_doublewrite": "OFF"}
            paths = {"datadir": str(data), "tmpdir": self._tmpdir}
            options = _options({**settings, **fast, **paths, "initialize_insecure": None})
            self._wait(self._start(self._program.name, *options))
            (data / "auto.cnf").unlink()  # Each copy must make its own server UUID.
            return
        folders = os.pathsep.join(map(str, (self._programs, self._base / "bin", self._base / "scripts")))
        script = shutil.which("mariadb-install-db", path=folders)
        if script is None:
            raise UsageError(f"mariadb-install-db was not found in {folders}; install MariaDB's whole server package")
        # The script fails if a path contains a space, so it gets symbolic links. It does not get --user, because it
        # would then change the owner of an installed plugin.
        with tempfile.TemporaryDirectory(prefix="quorate-", dir="/tmp") as links:
            Path(links, "base").symlink_to(self._base)
            Path(links, DATA).symlink_to(data)
            paths = {"basedir": f"{links}/base", "datadir": f"{links}/{DATA}", "tmpdir": links}
            options = [f"--{name}={value}" for name, value in {**settings, **paths}.items()]
            options += ["--skip-test-db", "--skip-name-resolve", "--auth-root-socket-user=root"]
            # The script prints its fatal errors to standard output.
            self._wait(self._start(script, "--no-defaults", *options, output=sys.stderr.fileno()))

    def _run_init_files(self, database: InitialData) -> None:
        """Run the init files as the Docker image does: as root, on a server that clients cannot reach yet."""
        from quorate.cluster.databases.mysql_script import is_listening, run_files

        with tempfile.TemporaryDirectory(prefix="quorate-", dir="/tmp") as sockets:
            socket = f"{sockets}/socket"
            server = self._start_server(NEW, socket=socket, skip_networking="ON")
            while server.poll() is None and not is_listening(socket):
                time.sleep(POLL_INTERVAL / SECOND)
            try:
                with self._interruptible():
                    run_files(socket, database)
            finally:
                server.terminate()
                self._wait(server, is_server=True)

    def serve(self) -> None:
        self._shift_clock()
        self._wait(self._start_server(DATA, socket=""), is_server=True)

    def _start_server(self, directory: str, **listeners: str) -> subprocess.Popen[bytes]:
        data = self._folder / directory
        paths = {"basedir": self._base, "datadir": data, "tmpdir": self._tmpdir, "pid_file": data / "server.pid"}
        if (data / _ACCOUNTS).exists():
            paths["init_file"] = data / _ACCOUNTS
        settings = {**self._defaults(), **self._own, **{name: str(path) for name, path in paths.items()}, **listeners}
        return self._start(self._program.name, *_options(settings))

    def _defaults(self) -> dict[str, str]:
        found = {"character_set_server": "utf8mb4", "skip_name_resolve": "ON", "innodb_use_native_aio": "OFF"}
        if self._product == "MariaDB":
            found["secure_file_priv"] = str(self._folder / "files")
            Path(found["secure_file_priv"]).mkdir(exist_ok=True)
        # Use mysql_native_password where possible, because Connector/J by default refuses caching_sha2_password without
        # TLS. MySQL 9 has removed mysql_native_password.
        elif self._version < (8, 4):
            found["default_authentication_plugin"] = "mysql_native_password"
        elif self._version < (9, 0):
            found |= {"mysql_native_password": "ON", "authentication_policy": "*:mysql_native_password"}
        return {**_DEFAULTS[self._product], **found}


def _creation_script(database: InitialData) -> str:
    """Return idempotent statements, one per line, that create the accounts and the database of a new server."""
    lines = ["set names utf8mb4", "set sql_mode = '', sql_log_bin = 0"]
    lines.append(f"alter user {USER}@localhost identified by {_literal(database.root_password)}")
    for user, password in ((USER, database.root_password), (ADMIN, database.admin_password)):
        lines.append(f"create user if not exists {user} identified by {_literal(password)}")
        lines.append(f"grant all on *.* to {user} with grant option")
    name = database.name.replace("`", "``")
    if name:
        lines.append(f"create database if not exists `{name}`")
    if database.user:
        lines.append(f"create user if not exists {_literal(database.user)} identified by {_literal(database.password)}")
    if database.user and name:
        pattern = name.replace("_", r"\_")
        lines.append(f"grant all on `{pattern}`.* to {_literal(database.user)}")
    return "".join(f"{line};\n" for line in lines)


def _literal(text: str) -> str:
    escaped = text.replace("\\", r"\\").replace("'", "''").replace("\n", r"\n").replace("\0", r"\0")
    return f"'{escaped}'"


def _sync_tree(folder: Path) -> None:
    for path in (*folder.rglob("*"), folder):
        descriptor = os.open(path, os.O_RDONLY)
        try:
            syscalls.fsync(descriptor)
        finally:
            os.close(descriptor)


if __name__ == "__main__":
    _MySqlWrapper(Path(sys.argv[1]), Path(sys.argv[2]).absolute()).run()

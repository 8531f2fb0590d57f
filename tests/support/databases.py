"""Real PostgreSQL, MariaDB and MySQL servers for tests. Each has its own directory and port, and is stopped by PID.

    with Postgres(tmp_path / "postgres") as server:
        psycopg.connect(server.conninfo)

PostgreSQL and MariaDB are the system's, or else those that scripts/deps/install has put into ``.deps/databases``. Under
root, they run as a separate account.

``QUORATE_TEST_DATABASES`` runs the transaction tests on other servers than Debian's. It lists folders of
``.deps/databases``, such as ``mysql-9,postgresql-18``. MySQL then takes the place of MariaDB (``xa_server``).
"""

import contextlib
import fcntl
import functools
import os
import pwd
import shutil
import signal
import subprocess
import tempfile
import time
import weakref
import zlib
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from types import TracebackType
from typing import Any, Self

import psycopg
import pymysql
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports

from quorate import transactions

INSTALLED = Path(__file__).resolve().parents[2] / ".deps/databases"
TEMPLATES = Path(__file__).resolve().parents[2] / "build/databases"
MYSQL_LTS, MYSQL_NEWEST, POSTGRES_NEWEST = VERSIONS = ("mysql-8.4", "mysql-9", "postgresql-18")
_CHOSEN = {name.partition("-")[0]: name for name in os.environ.get("QUORATE_TEST_DATABASES", "").split(",") if name}
assert set(_CHOSEN.values()) <= set(VERSIONS), f"QUORATE_TEST_DATABASES: expected some of {', '.join(VERSIONS)}"
ON_MYSQL = "mysql" in _CHOSEN
"""True if ``xa_server`` returns MySQL."""
XaDatabase = transactions.MySQL if ON_MYSQL else transactions.MariaDB
"""The participant class for ``xa_server``."""


def _find(name: str, *places: str) -> str:
    for place in sorted(str(found) for pattern in places for found in Path("/").glob(pattern.lstrip("/"))):
        if os.access(place, os.X_OK):
            return place
    return shutil.which(name) or ""


def _unpacked(name: str, program: str) -> str:
    """Return the path of a program in the folder ``name`` of ``INSTALLED``, or "" if the folder is missing."""
    return "" if why_not_installed(name) else str(_readable(name) / "bin" / program)


def why_no_postgres() -> str:
    return "" if Postgres.program("postgres") and Postgres.program("initdb") else "PostgreSQL is not installed"


def path_with_postgres() -> str:
    """Return a PATH on which Quorate finds the tests' PostgreSQL, if there is one."""
    return os.pathsep.join(filter(None, (os.path.dirname(Postgres.program("initdb")), os.environ["PATH"])))


def why_no_mariadb() -> str:
    return "" if MariaDB.program("mariadbd") and MariaDB.program("mariadb-install-db") else "MariaDB is not installed"


def why_not_installed(version: str) -> str:
    """Return why the server in a folder of ``INSTALLED`` cannot run, or ""."""
    return "" if (INSTALLED / version / "programs").exists() else f"{version} is not installed"


def why_no_mysql() -> str:
    return why_not_installed(MYSQL_LTS) or why_not_installed(MYSQL_NEWEST)


@functools.cache
def _scratch() -> tempfile.TemporaryDirectory[str]:
    """Return a folder with a short path that every account can read. It is deleted when this process exits."""
    made = tempfile.TemporaryDirectory(prefix="quorate-", dir="/tmp")
    os.chmod(made.name, 0o755)
    return made


@functools.cache
def _readable(name: str) -> Path:
    """Return a link to the folder of an installed server, or a copy if the server's account may not reach it."""
    folder = (INSTALLED / name).resolve()
    copy = Path(_scratch().name) / name.replace("postgresql", "pg")
    if os.geteuid() != 0 or all(parent.stat().st_mode & 0o001 for parent in folder.parents):
        # mariadb-install-db fails in a path that contains a space.
        copy.symlink_to(folder)
        return copy
    shutil.copytree(folder, copy, symlinks=True)
    if not (folder / "conda-meta").exists():
        return copy
    # The programs of conda-forge contain the path of their folder. Its replacement must have the same length.
    old = bytes(folder)
    new = bytes(copy).ljust(len(old), b"/")
    assert len(new) == len(old), f"{copy} is longer than {folder}"
    for program in (copy / "bin/initdb", copy / "bin/postgres"):
        program.write_bytes(program.read_bytes().replace(old, new))
    return copy


def why_no_pgbouncer() -> str:
    return "" if PgBouncer.program() else "PgBouncer is not installed"


_unused_folders: list[Path] = []


def _delete_unused_folders() -> None:
    """Delete the folders of the servers that were garbage collected.

    A finalizer must not do this itself. Deleting takes seconds, and the garbage collector can interrupt any thread,
    such as the one in which a later test's proxy accepts connections.
    """
    with contextlib.suppress(IndexError):
        while True:
            shutil.rmtree(_unused_folders.pop(), ignore_errors=True)


class Server:
    """A database server process. ``settings`` overrides the defaults, which sync to disk as in production."""

    account = "nobody"

    def __init__(self, folder: Path, settings: Mapping[str, str] | None = None) -> None:
        self.folder = folder
        self.settings = dict(settings or {})
        (self.port,) = free_ports(1)
        self.process: subprocess.Popen[bytes] | None = None
        if os.geteuid() == 0:
            # The account needs access, and pytest makes its own directory private at every start.
            _delete_unused_folders()
            self.folder = Path(tempfile.mkdtemp(dir=_scratch().name))
            shutil.chown(self.folder, self._account())
            weakref.finalize(self, _unused_folders.append, self.folder)
        else:
            folder.mkdir(parents=True)
        self.create()

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()

    def _account(self) -> str:
        try:
            pwd.getpwnam(self.account)
        except KeyError:
            return "nobody"
        return self.account

    @property
    def log(self) -> Path:
        return self.folder / "server.log"

    # ---- Implemented by subclasses

    def create(self) -> None:
        raise NotImplementedError

    def command(self) -> Sequence[str]:
        raise NotImplementedError

    def ping(self) -> None:
        """Connect once, and raise OSError or the driver's error if the server is not ready."""
        raise NotImplementedError

    # ---- Lifecycle

    def spawn(self, command: Sequence[str]) -> subprocess.Popen[bytes]:
        account = self._account() if os.geteuid() == 0 else None
        with open(self.log, "ab") as log:
            return subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self.folder,
                user=account,
                group=None if account is None else pwd.getpwnam(account).pw_gid,
                extra_groups=None if account is None else [],
            )

    def run(self, command: Sequence[str]) -> None:
        process = self.spawn(command)
        if process.wait(TIMEOUT_S):
            raise AssertionError(f"{command[0]}: {self.log.read_text()[-2000:]}")

    def start(self) -> None:
        self.process = self.spawn(self.command())
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            try:
                self.ping()
            except (OSError, psycopg.Error, pymysql.Error) as error:
                if self.process.poll() is not None or time.monotonic() > deadline:
                    raise AssertionError(f"the server did not start: {error}; {self.log.read_text()[-2000:]}") from None
                time.sleep(0.02)
            else:
                return

    def stop(self) -> None:
        self._end(signal.SIGTERM)

    def kill(self) -> None:
        """Kill the server to simulate a crash."""
        self._end(signal.SIGKILL)

    def _end(self, number: signal.Signals) -> None:
        process, self.process = self.process, None
        if process is None:
            return
        process.send_signal(number)
        try:
            process.wait(TIMEOUT_S)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


class Postgres(Server):
    account = "postgres"
    version = _CHOSEN.get("postgresql", "")
    """One of ``VERSIONS``, or "" for the system's server."""

    @classmethod
    def program(cls, name: str) -> str:
        if cls.version:
            return _unpacked(cls.version, name)
        return _unpacked("postgresql", name) or _find(name, f"/usr/lib/postgresql/*/bin/{name}")

    @property
    def conninfo(self) -> str:
        return f"host=127.0.0.1 port={self.port} user=postgres dbname=postgres"

    @property
    def url(self) -> str:
        """The SQLAlchemy URL."""
        return f"postgresql+psycopg://postgres@127.0.0.1:{self.port}/postgres"

    def create(self) -> None:
        data = str(self.folder / "data")
        self.run(
            [
                self.program("initdb"),
                "-D",
                data,
                "-U",
                "postgres",
                "-A",
                "trust",
                "--no-sync",
                "--locale=C",
                "-E",
                "UTF8",
            ]
        )

    def command(self) -> Sequence[str]:
        settings = {
            "port": str(self.port),
            "listen_addresses": "127.0.0.1",
            "unix_socket_directories": str(self.folder),
        }
        settings |= {"max_prepared_transactions": "64", "jit": "off"} | self.settings
        options = [word for name, value in settings.items() for word in ("-c", f"{name}={value}")]
        return [self.program("postgres"), "-D", str(self.folder / "data"), *options]

    def ping(self) -> None:
        psycopg.connect(self.conninfo, connect_timeout=2).close()

    def stop(self) -> None:
        # SIGTERM would wait for clients to disconnect.
        self._end(signal.SIGINT)

    def kill(self) -> None:
        """Kill every process of the server. Backends would otherwise run until they notice that the postmaster is
        gone.
        """
        assert self.process is not None
        children = Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text().split()
        self.process.kill()
        for child in children:
            try:
                os.kill(int(child), signal.SIGKILL)
            except ProcessLookupError:
                continue
        self._end(signal.SIGKILL)


class NewestPostgres(Postgres):
    version = POSTGRES_NEWEST


class PgBouncer(Server):
    """A PgBouncer in front of ``postgres``. The pool ``mode`` is session, transaction or statement."""

    account = "postgres"

    def __init__(self, folder: Path, postgres: Postgres, mode: str, settings: Mapping[str, str] | None = None) -> None:
        self._postgres = postgres
        self._mode = mode
        super().__init__(folder, settings)

    @staticmethod
    def program() -> str:
        return _find("pgbouncer", "/usr/sbin/pgbouncer")

    @property
    def conninfo(self) -> str:
        return f"host=127.0.0.1 port={self.port} user=postgres dbname=postgres"

    def create(self) -> None:
        settings = {
            "listen_addr": "127.0.0.1",
            "listen_port": str(self.port),
            "unix_socket_dir": "",
            "auth_type": "any",
            "pool_mode": self._mode,
            **self.settings,
        }
        lines = ["[databases]", f"postgres = {self._postgres.conninfo}", "[pgbouncer]"]
        lines += [f"{name} = {value}" for name, value in settings.items()]
        (self.folder / "pgbouncer.ini").write_text("\n".join(lines) + "\n")

    def command(self) -> Sequence[str]:
        return [self.program(), "-q", str(self.folder / "pgbouncer.ini")]

    def ping(self) -> None:
        psycopg.connect(self.conninfo, connect_timeout=2).close()

    def stop(self) -> None:
        # SIGINT would wait for clients to disconnect.
        self._end(signal.SIGTERM)


class XaServer(Server):
    """What MariaDB and MySQL have in common. The user ``tester`` has all privileges and no password."""

    account = "mysql"
    kind: str
    """The ``kind`` in a configuration file."""
    participant_class: type[transactions.MariaDB | transactions.MySQL]

    def participant(self, name: str, **changed: Any) -> Any:
        """Return a new participant for this server, with the arguments in ``changed`` added or replaced."""
        return self.participant_class(name, **{**self.parameters, **changed})

    @property
    def parameters(self) -> dict[str, Any]:
        """The connection parameters for PyMySQL."""
        return {"host": "127.0.0.1", "port": self.port, "user": "tester", "database": "test"}

    @property
    def url(self) -> str:
        """The SQLAlchemy URL."""
        return f"mysql+pymysql://tester@127.0.0.1:{self.port}/test"

    def connect(self, **changed: Any) -> Any:
        """Return a PyMySQL connection in autocommit mode. It does not try TLS, whose setup takes most of the time."""
        return pymysql.connect(**{**self.parameters, "autocommit": True, "ssl_disabled": True, **changed})

    def query(self, statement: str) -> list[tuple[Any, ...]]:
        """Execute a statement on a new connection, and return its rows."""
        with self.connect() as connection, connection.cursor() as cursor:
            cursor.execute(statement)
            return list(cursor.fetchall())

    def xids(self) -> list[tuple[int, bytes, bytes]]:
        """Return the format id, gtrid and branch qualifier of each prepared branch."""
        found = []
        for form, size, _, data in self.query("xa recover convert xid" if self.kind == "mysql" else "xa recover"):
            raw = data if isinstance(data, bytes) else data.encode()
            if self.kind == "mysql":
                raw = bytes.fromhex(raw[2:].decode())
            found.append((form, raw[:size], raw[size:]))
        return found

    def roll_back_prepared(self) -> None:
        for form, gtrid, qualifier in self.xids():
            self.query(f"xa rollback X'{gtrid.hex()}', X'{qualifier.hex()}', {form}")

    def copy_template(self, program: Path, initialize: Callable[[Path], None]) -> None:
        """Create the data directory from one that all test processes share, because ``initialize`` takes seconds.

        Each build of ``program`` and each version of this module has its own template.
        """
        data, built = self.folder / "data", program.stat()
        version = f"{built.st_size}-{built.st_mtime_ns}-{zlib.crc32(Path(__file__).read_bytes()):x}"
        template = TEMPLATES / f"{self.kind}-{version}"
        TEMPLATES.mkdir(parents=True, exist_ok=True)
        with template.with_suffix(".lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not template.exists():
                initialize(data)
                shutil.copytree(data, template.with_suffix(".new"), dirs_exist_ok=True)
                template.with_suffix(".new").rename(template)
                return
        shutil.copytree(template, data)
        if os.geteuid() == 0:
            for path in (data, *data.rglob("*")):
                shutil.chown(path, self._account())

    def options(self, own: Mapping[str, str]) -> list[str]:
        """Return the server's command line options, with those in ``own`` added."""
        file = self.folder / "init.sql"
        file.write_text(
            "SET sql_log_bin = 0;\n"
            "CREATE DATABASE IF NOT EXISTS test;\n"
            "CREATE USER IF NOT EXISTS tester@'%';\n"
            "GRANT ALL ON *.* TO tester@'%';\n"
        )
        settings = {
            "datadir": str(self.folder / "data"),
            # At startup, a server deletes all temporary tables in this directory, even those of a running server.
            "tmpdir": str(self.folder),
            "port": str(self.port),
            "bind-address": "127.0.0.1",
            "socket": str(self.folder / "socket"),
            "pid-file": str(self.folder / "pid"),
            "init-file": str(file),
            "innodb-buffer-pool-size": "32M",
            "skip-name-resolve": "ON",
            **own,
            **self.settings,
        }
        return ["--no-defaults", *[f"--{name}={value}" for name, value in settings.items()]]

    def ping(self) -> None:
        self.connect(connect_timeout=2).close()


class MariaDB(XaServer):
    kind = "mariadb"
    participant_class = transactions.MariaDB

    @staticmethod
    def program(name: str) -> str:
        return _unpacked("mariadb", name) or _find(name, f"/usr/sbin/{name}", f"/usr/bin/{name}")

    def _base(self) -> dict[str, str]:
        """Return the option that lets an unpacked server find its other files."""
        return {"basedir": str(_readable("mariadb") / "usr")} if _unpacked("mariadb", "mariadbd") else {}

    def create(self) -> None:
        self.copy_template(Path(self.program("mariadbd")), self._initialize)

    def _initialize(self, data: Path) -> None:
        self.run(
            [
                self.program("mariadb-install-db"),
                "--no-defaults",
                f"--datadir={data}",
                "--auth-root-authentication-method=normal",
                "--skip-test-db",
                f"--tmpdir={self.folder}",
                *[f"--{name}={value}" for name, value in self._base().items()],
            ]
        )

    def command(self) -> Sequence[str]:
        return [self.program("mariadbd"), *self.options(self._base())]


_SMALL_MYSQL = {"innodb-redo-log-capacity": "8M", "innodb-use-native-aio": "OFF"}


class MySQL(XaServer):
    """A MySQL server. ``version`` is one of ``VERSIONS``. The binary log is on, as by default."""

    account = "root"
    kind = "mysql"
    participant_class = transactions.MySQL

    def __init__(
        self, folder: Path, settings: Mapping[str, str] | None = None, version: str = _CHOSEN.get("mysql", MYSQL_LTS)
    ) -> None:
        self.version = version
        super().__init__(folder, settings)

    def create(self) -> None:
        self.copy_template(INSTALLED / self.version / "bin/mysqld", self._initialize)

    def _initialize(self, data: Path) -> None:
        settings = {**_SMALL_MYSQL, "datadir": str(data), "innodb-flush-method": "nosync"}
        options = [f"--{name}={value}" for name, value in settings.items()]
        self.run([str(INSTALLED / self.version / "bin/mysqld"), "--no-defaults", "--initialize-insecure", *options])
        # Each copy must make its own server UUID.
        (data / "auto.cnf").unlink()

    def command(self) -> Sequence[str]:
        own = {**_SMALL_MYSQL, "mysqlx": "OFF", "event-scheduler": "OFF"} | (
            {"user": "root"} if os.geteuid() == 0 else {}
        )
        return [str(INSTALLED / self.version / "bin/mysqld"), *self.options(own)]


def xa_server(folder: Path, settings: Mapping[str, str] | None = None) -> XaServer:
    """Return a MariaDB server, or the MySQL server that ``QUORATE_TEST_DATABASES`` names."""
    return MySQL(folder, settings) if ON_MYSQL else MariaDB(folder, settings)

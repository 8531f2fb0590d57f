"""The service table entry for one real MySQL or MariaDB server. ``cluster.databases.mysql_process`` runs it."""

import glob
import json
import os
import re
import sys
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import NamedTuple

from quorate.cluster.services.database import ARGUMENTS, CREATION, DATA, PASSWORD, kept_password, proxy, server_port
from quorate.cluster.services.table import HOST, MemberLayout, Service, StatusProbe
from quorate.errors import UsageError
from quorate.runtime.process import syscalls

USER, DATABASE = "root", "quorate"
ADMIN = "quorate_admin"
"""The account that Quorate's helpers use. It has all privileges, even if a compose file restricts root."""
GREETING = rb"(?s)\A.\0\0\0\x0a\d+\.\d+"
"""A pattern for the packet with which a server opens each connection."""

_PACKAGE_FOLDERS = (
    "/usr/sbin",
    "/usr/libexec",
    "/usr/local/mysql/bin",
    *(f"{prefix}/opt/{name}*/bin" for prefix in ("/opt/homebrew", "/usr/local") for name in ("mysql", "mariadb")),
)
_INSTALL = {
    "MySQL": "`sudo apt-get install default-mysql-server`, `sudo dnf install mysql-server` or `brew install mysql@8.4`",
    "MariaDB": "`sudo apt-get install mariadb-server`, `sudo dnf install mariadb-server` or `brew install mariadb`",
}
_WITHOUT_SYNC = {"innodb_flush_log_at_trx_commit": "2", "sync_binlog": "0", "innodb_doublewrite": "OFF"}
"""The settings that turn fsync off.

A commit is still written to the operating system, so it survives a process crash.
"""


class InitialData(NamedTuple):
    """The accounts, the database and the init files with which a new server is set up."""

    admin_password: str
    root_password: str
    name: str = DATABASE
    """The name of the first database to create, or ""."""
    user: str = ""
    """A further account, which has all rights in the first database."""
    password: str = ""
    init_files: Sequence[str] = ()
    """The paths of the SQL files that root runs in the first database."""
    selected: str = ""
    """The database that the init files select with ``USE``. Clients connect to it if ``name`` is empty."""

    @property
    def credentials(self) -> dict[str, str]:
        user, password = (self.user, self.password) if self.user else (USER, self.root_password)
        name = self.name or self.selected
        return {"user": user, "password": password, "database": name, "admin_password": self.admin_password}


def configuration(port: int, database: InitialData, settings: Mapping[str, str | None]) -> dict[str, str]:
    """Return the files of a server that listens on a port of 127.0.0.1, by name."""
    arguments = {**({} if syscalls.syncs() else _WITHOUT_SYNC), **settings, "bind_address": HOST, "port": str(port)}
    return {
        ARGUMENTS: json.dumps(arguments, indent=2) + "\n",
        CREATION: json.dumps(database._asdict(), indent=2) + "\n",
        PASSWORD: database.admin_password,
    }


def _database(layout: MemberLayout) -> InitialData:
    password = kept_password(layout.folder, USER)
    return InitialData(password, password)


def _files(layout: MemberLayout) -> dict[str, str]:
    return configuration(server_port(layout), _database(layout), layout.options.settings.get("mysql", {}))


def login_hint(layout: MemberLayout) -> str:
    """Return the lines that tell the user which server runs and how to connect, without showing the password."""
    program = find(layout.folder, layout.options.mariadb)
    url = f"mysql://{USER}:$(cat '{layout.path(PASSWORD)}')@{HOST}:{layout.ports['server']}/{DATABASE}"
    notice = fallback_notice(program, layout.options.mariadb)
    return (f"warning: {notice}\n" if notice else "") + f'{product(program)}\'s URL is "{url}"\n'


def fallback_notice(program: str, mariadb: bool) -> str:
    """Return a notice if ``program`` is MariaDB although MySQL was requested, and otherwise ""."""
    if mariadb or product(program) == "MySQL":
        return ""
    return f"MariaDB ({program}) runs in place of MySQL, which needs its mysqld on the PATH and data of its own"


def product(program: str) -> str:
    """Return "MySQL" or "MariaDB" for a result of ``find``."""
    return "MariaDB" if os.path.basename(program) == "mariadbd" else "MySQL"


def find(folder: str = "", mariadb: bool = False) -> str:
    """Return the server's program: the one that wrote the member's data, or else MySQL, or else MariaDB.

    With ``mariadb``, only MariaDB is accepted. Raises UsageError.
    """
    accepted, reason = ["MariaDB"] if mariadb else ["MySQL", "MariaDB"], ""
    data = os.path.join(folder, DATA)
    if folder and os.path.isdir(data):
        writer = "MariaDB" if os.path.exists(os.path.join(data, "aria_log_control")) else "MySQL"
        if writer not in accepted:
            raise UsageError(f"MySQL wrote {data}, which MariaDB cannot read; choose mysql, or another data folder")
        accepted, reason = [writer], f", which wrote {data},"
    for name in accepted:
        for program in _installations():
            if product(program) == name:
                return program
    name = accepted[0]
    raise UsageError(f"{name}{reason} was not found; put its server on the PATH, or install it with {_INSTALL[name]}")


def _installations() -> Iterator[str]:
    packaged = [folder for pattern in _PACKAGE_FOLDERS for folder in sorted(glob.glob(pattern), reverse=True)]
    for folder in (*os.get_exec_path(), os.path.dirname(sys.executable), *packaged):
        for name in ("mariadbd", "mysqld"):
            if os.access(program := os.path.join(folder, name), os.X_OK):
                yield os.path.realpath(program)
                break  # MariaDB also installs itself as mysqld.


def _is_complete(response: bytes) -> bool:
    return len(response) >= 4 + int.from_bytes(response[:3], "little")


def _status(responses: Sequence[bytes]) -> tuple[str, ...] | None:
    """Parse the greeting. A server that accepts no more connections sends an error instead, and gets an empty role."""
    if re.match(GREETING, responses[0]) and _is_complete(responses[0]):
        return ("primary",)
    return ("",) if responses[0][1:5] == b"\0\0\0\xff" else None


SERVICE = Service(
    name="mysql",
    command=(),
    file=ARGUMENTS,
    files=_files,
    ports={"server": 25, "backend": 35},
    endpoints={"mysql": "server"},
    page=lambda ports: "-",
    columns=(),
    probes=(StatusProbe(b"", _is_complete, 3306),),
    status=_status,
    credentials=lambda layout: _database(layout).credentials,
    managed=r"port|bind_address|socket|(base|data|tmp)dir|(pid|init)_file|user|log_error|skip_networking|mysqlx\w*",
    program=find,
    proxy=partial(proxy, "mysql"),
    no_clock_advance_reason="the server is an external program that uses the system's clock",
    optional=True,
)

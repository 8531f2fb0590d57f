"""The service table entry for one real MySQL or MariaDB server. ``cluster.databases.mysql_process`` runs it."""

import glob
import json
import os
import re
import sys
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import NamedTuple

from quorate.cluster.services.database import (
    ARGUMENTS,
    CREATION,
    DATA,
    PASSWORD,
    cache_folder,
    kept_password,
    proxy,
    server_port,
)
from quorate.cluster.services.table import HOST, MemberLayout, Service, StatusProbe
from quorate.errors import UsageError
from quorate.runtime.process import syscalls

USER, DATABASE = "root", "quorate"
ADMIN = "quorate_admin"
"""The account that Quorate's helpers use. It has all privileges, even if a compose file restricts root."""
GREETING = rb"(?s)\A.\0\0\0\x0a\d+\.\d+"
"""A pattern for the packet with which a server opens each connection."""
OTHER_PRODUCT = "MariaDB runs in place of MySQL"
"""The start of the warning about a data folder that MariaDB has written."""

_PACKAGE_FOLDERS = (
    "/usr/sbin",
    "/usr/libexec",
    "/usr/local/mysql/bin",
    *(f"{prefix}/opt/{name}*/bin" for prefix in ("/opt/homebrew", "/usr/local") for name in ("mysql", "mariadb")),
)
_INSTALL = {
    "MySQL": (
        "`sudo apt-get install mysql-server` (Ubuntu; Debian's default-mysql-server is MariaDB), "
        "`sudo dnf install mysql-server` or `brew install mysql@8.4`. "
        "For a scenario with the service mysql, `quorate explore --init` downloads it with conda, mamba or micromamba"
    ),
    "MariaDB": "`sudo apt-get install mariadb-server`, `sudo dnf install mariadb-server` or `brew install mariadb`",
}
_OTHER_CHOICE = ". To test on MariaDB instead, replace mysql with mariadb in your services, image, fixture or Cluster"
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
    return (
        other_product_warning(program, layout.folder, layout.options.mariadb)
        + f'{product(program)}\'s URL is "{url}"\n'
    )


def other_product_warning(program: str, folder: str, mariadb: bool) -> str:
    """Return a line with a warning if MySQL was requested but the member's data needs MariaDB, and otherwise ""."""
    if mariadb or product(program) == "MySQL":
        return ""
    data = os.path.join(folder, DATA)
    return f"warning: {OTHER_PRODUCT}, because it wrote {data}; choose mariadb, or another data folder\n"


def product(program: str) -> str:
    """Return "MySQL" or "MariaDB" for a result of ``find``."""
    return "MariaDB" if os.path.basename(program) == "mariadbd" else "MySQL"


def find(folder: str = "", mariadb: bool = False) -> str:
    """Return the program of MySQL, or with ``mariadb`` that of MariaDB. Raises UsageError.

    Neither replaces the other, because their locks and isolation differ. The one exception is a member whose ``folder``
    has MariaDB's data, which MySQL cannot read.
    """
    name, reason = "MariaDB" if mariadb else "MySQL", ""
    data = os.path.join(folder, DATA)
    if folder and os.path.isdir(data):
        name = "MariaDB" if os.path.exists(os.path.join(data, "aria_log_control")) else "MySQL"
        if mariadb and name == "MySQL":
            raise UsageError(f"MySQL wrote {data}, which MariaDB cannot read; choose mysql, or another data folder")
        reason = f", which wrote {data},"
    for program in _installations():
        if product(program) == name:
            return program
    choice = "" if mariadb or reason else _OTHER_CHOICE
    raise UsageError(
        f"{name}{reason} was not found; put its server on the PATH, or install it with {_INSTALL[name]}{choice}"
    )


def _installations() -> Iterator[str]:
    packaged = [folder for pattern in _PACKAGE_FOLDERS for folder in sorted(glob.glob(pattern), reverse=True)]
    downloaded = [os.path.join(cache_folder(name), "bin") for name in ("mysql", "mariadb")]
    for folder in (*os.get_exec_path(), os.path.dirname(sys.executable), *downloaded, *packaged):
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

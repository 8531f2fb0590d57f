"""The service table entry for one real PostgreSQL server. ``cluster.databases.postgres_process`` runs it.

A superuser can run programs, so the server requires a password, unless a compose file says otherwise.
"""

import functools
import glob
import json
import os
import re
import sys
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from quorate.cluster.member import MemberSpec
from quorate.cluster.services.database import ARGUMENTS, CREATION, DATA, PASSWORD, kept_password, proxy, server_port
from quorate.cluster.services.table import HEADER, HOST, MemberLayout, Service, StatusProbe
from quorate.errors import UsageError
from quorate.runtime.process import syscalls

USER = DATABASE = "postgres"
IMAGE_LOCALE = "en_US.UTF-8"
"""The locale of the image ``postgres``."""
HBA = "pg_hba.conf"
PENDING = "pending.sql"
"""The file with statements, one per line, that run once before the next start."""
PROGRAM_SETTINGS = {
    "archive_mode": "off",
    "jit_provider": "llvmjit",
    "dynamic_library_path": "$libdir",
    **{f"{name}_command": "" for name in ("archive", "restore", "archive_cleanup", "recovery_end", "ssl_passphrase")},
    **{f"{name}_preload_libraries": "" for name in ("shared", "session", "local")},
}
"""The default values of the settings that can run a program. A compose file may always set these values."""
_SAFE_SETTINGS = re.compile(
    r"(max|min|log|track|enable|autovacuum|vacuum|wal|checkpoint|bgwriter|default|effective|parallel|tcp|idle|commit"
    r"|hot_standby|geqo|cpu|debug_print)(_\w+)?|\w+_(mem|buffers|timeout|cost|limit|connections)"
    r"|(pg_stat_statements|auto_explain)\.\w+|fsync|full_page_writes|synchronous_commit|huge_pages|jit|timezone"
    r"|datestyle|intervalstyle|search_path|client_min_messages|password_encryption|compute_query_id|cluster_name"
)
_PATH_SETTINGS = re.compile(r".*(file|filename|dir|directory|path|command|library|libraries)")
_SAFE_LIBRARIES = {"pg_stat_statements", "auto_explain", "pgoutput"}

_PROGRAMS = ("postgres", "initdb")
_PACKAGE_FOLDERS = (
    "/usr/lib/postgresql/*/bin",
    "/usr/pgsql-*/bin",
    "/opt/homebrew/opt/postgresql*/bin",
    "/usr/local/opt/postgresql*/bin",
)
_INSTALL = "`sudo apt-get install postgresql`, `sudo dnf install postgresql-server` or `brew install postgresql@18`"
_STARTUP = b"\0\3\0\0user\0%b\0\0" % USER.encode()
"""A StartupMessage of protocol 3.0, without its length."""


class Database(NamedTuple):
    """The user, the database and the init files of a new server. Only ``settings`` also applies to existing data."""

    user: str = USER
    password: str = ""
    """The superuser's password. If it is empty, the server trusts all clients."""
    name: str = DATABASE
    settings: Mapping[str, str] = {}
    init_files: Sequence[str] = ()
    """The paths of the ``.sql`` and ``.sql.gz`` files that psql runs in the new database."""
    init_hint: str = ""
    """A hint that is appended to the error message if an init file fails."""
    locale: str = IMAGE_LOCALE


def is_safe(name: str, value: str) -> bool:
    """Return whether an untrusted compose file may use a setting, because it names neither a path nor a program."""
    if name.endswith("_preload_libraries"):
        return set(re.findall(r"[^,\s]+", value)) <= _SAFE_LIBRARIES
    names_path = _PATH_SETTINGS.fullmatch(name) and name != "search_path"
    return PROGRAM_SETTINGS.get(name) == value or (bool(_SAFE_SETTINGS.fullmatch(name)) and not names_path)


def member(number: int, folder: str, port: int, database: Database) -> MemberSpec:
    """Return a server that listens on a port of 127.0.0.1. Raises UsageError."""
    address = f"{HOST}:{port}"
    return MemberSpec(
        "postgres",
        number,
        folder,
        [find(folder), os.path.join(folder, ARGUMENTS)],
        files=_configuration(port, database),
        ports={"server": port},
        endpoints={"postgres": address},
        credentials={"user": database.user, "password": database.password, "database": database.name},
        polled_at=address,
    )


def _files(layout: MemberLayout) -> dict[str, str]:
    password = _credentials(layout)["password"]
    database = Database(password=password, settings=layout.options.settings.get("postgres", {}))
    return {**_configuration(server_port(layout), database), PASSWORD: password}


def _configuration(port: int, database: Database) -> dict[str, str]:
    defaults = {"max_prepared_transactions": 100, "fsync": "on" if syscalls.syncs() else "off"}
    managed = {"listen_addresses": HOST, "port": port, "unix_socket_directories": "", "logging_collector": "off"}
    own = {name.lower().replace("-", "_"): value for name, value in database.settings.items()}
    method = "scram-sha-256" if database.password else "trust"
    return {
        ARGUMENTS: json.dumps({**defaults, **own, **managed}, indent=2) + "\n",
        CREATION: json.dumps(database._asdict(), indent=2) + "\n",
        # Trusting local connections is safe. The server has a unix socket only while it runs the init files, and that
        # socket is in a directory that no other user can enter.
        HBA: f"{HEADER}\nlocal all all trust\nhost all,replication all {HOST}/32 {method}\n",
    }


def _credentials(layout: MemberLayout) -> dict[str, str]:
    return {"user": USER, "password": kept_password(layout.folder, USER), "database": DATABASE}


def login_hint(layout: MemberLayout) -> str:
    """Return a line that tells the user how to connect, without showing the password."""
    address = f"{HOST}:{layout.ports['server']}"
    return f"PostgreSQL's URL is \"postgresql://{USER}:$(cat '{layout.path(PASSWORD)}')@{address}/{DATABASE}\"\n"


def find(folder: str = "") -> str:
    """Return the directory of PostgreSQL's programs. Raises UsageError.

    If the member's ``folder`` already contains data, the programs must have the same major version as that data.
    """
    version, problem = _data_version(folder) if folder else "", ""
    for programs in _installations():
        if os.geteuid() == 0 and not _is_public(programs):
            problem = f" (it does not run as root, and other accounts cannot reach {programs})"
        elif not version or version == _program_version(programs):
            return programs
    needed = f"PostgreSQL {version}, which wrote {os.path.join(folder, DATA)}," if version else "PostgreSQL"
    raise UsageError(f"{needed} was not found{problem}; put its initdb on the PATH, or install it with {_INSTALL}")


def _installations() -> Iterator[str]:
    packaged = [folder for pattern in _PACKAGE_FOLDERS for folder in sorted(glob.glob(pattern), reverse=True)]
    for folder in (*os.get_exec_path(), os.path.dirname(sys.executable), *packaged):
        programs = os.path.dirname(os.path.realpath(os.path.join(folder, "initdb")))
        if all(os.access(os.path.join(programs, name), os.X_OK) for name in _PROGRAMS):
            yield programs


def _is_public(folder: str) -> bool:
    return folder == os.sep or (bool(os.stat(folder).st_mode & 0o001) and _is_public(os.path.dirname(folder)))


def _data_version(folder: str) -> str:
    try:
        with open(os.path.join(folder, DATA, "PG_VERSION"), "rb") as file:
            return str(int(file.read(8)))
    except OSError, ValueError:
        return ""


def _program_version(programs: str) -> str:
    import subprocess

    output = subprocess.run([os.path.join(programs, "postgres"), "--version"], capture_output=True, text=True).stdout
    return "".join(re.findall("[0-9]+", output)[:1])


def _is_complete(response: bytes) -> bool:
    return len(response) > max(4, int.from_bytes(response[1:5]))


def _status(responses: Sequence[bytes]) -> tuple[str, ...] | None:
    """Parse the response to a StartupMessage.

    A server that is ready sends an authentication request. A server that is starting or stopping sends an
    ErrorResponse.
    """
    if re.match(rb"(?s)R\0\0\0[\x08-\xff]\0\0\0[\0-\x0a]", responses[0]) and _is_complete(responses[0]):
        return ("primary",)
    return ("",) if responses[0].startswith(b"E\0\0") else None


SERVICE = Service(
    name="postgres",
    command=(),
    file=ARGUMENTS,
    files=_files,
    ports={"server": 85, "backend": 95},
    endpoints={"postgres": "server"},
    page=lambda ports: "-",
    columns=(),
    probes=(StatusProbe((len(_STARTUP) + 4).to_bytes(4) + _STARTUP, _is_complete, 5432),),
    status=_status,
    credentials=_credentials,
    managed=r"port|listen_addresses|unix_socket_.*|data_directory|(config|hba|ident|external_pid)_file|logging_collector",
    program=find,
    proxy=functools.partial(proxy, "postgres"),
    no_clock_advance_reason="the server is an external program that uses the system's clock",
    optional=True,
)

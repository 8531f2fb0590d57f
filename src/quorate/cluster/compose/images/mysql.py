"""The images of MySQL and MariaDB: the official ones and Bitnami's.

Quorate runs the server that is installed on this machine.

It reads these parts of the container:

* The variables ``MYSQL_ROOT_PASSWORD``, ``MYSQL_ALLOW_EMPTY_PASSWORD``, ``MYSQL_RANDOM_ROOT_PASSWORD``,
  ``MYSQL_DATABASE``, ``MYSQL_USER`` and ``MYSQL_PASSWORD``, including their ``MARIADB_`` and ``_FILE`` forms. It also
  reads ``TZ``.
* The options in ``command``, and mounted ``.cnf`` files. Settings that the installed version does not support cause a
  warning.
* The init files in ``/docker-entrypoint-initdb.d``: ``.sql``, ``.sql.gz`` and simple ``.sh`` files. They may use
  ``DELIMITER`` and ``USE``, but no other commands of the ``mysql`` client, such as ``SOURCE``. They need
  ``--compose-allow programs``, because they run as the root account, which can write files.

If the compose file does not set ``MYSQL_DATABASE``, the application is given the first database that an init file
selects with ``USE``.
"""

import functools
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final

from quorate.cluster.compose.container import Container
from quorate.cluster.compose.files import Permission
from quorate.cluster.compose.images.database import Script, client_calls, first_variable, init_scripts, write_scripts
from quorate.cluster.compose.server import Home, NotAServerError, Server
from quorate.cluster.compose.shell import Call
from quorate.cluster.compose.text import Origin
from quorate.cluster.member import MemberSpec
from quorate.cluster.services import HOST, mysql
from quorate.cluster.services.database import ARGUMENTS, kept_password
from quorate.errors import ConfigError, UsageError

_FILES: Final = ("/etc/my.cnf", "/etc/mysql/my.cnf")
_FOLDERS: Final = ("/etc/my.cnf.d", "/etc/mysql/mysql.conf.d", "/etc/mysql/mariadb.conf.d", "/etc/mysql/conf.d")
_SECTION: Final = re.compile(r"\s*\[(.*?)\]")
_SERVER_SECTIONS: Final = ("mysqld", "server", "mariadb", "mariadbd")
_LINE: Final = re.compile(r"""\s*(\w[\w.-]*)\s*(?:=\s*(["']?)(.*?)\2)?\s*(?:#.*)?""")
_OWN: Final = re.compile(
    rf"{mysql.SERVICE.managed}|default_authentication_plugin|authentication_policy|mysql_native_password"
    r"|(skip_)?(ssl|symbolic_links|host_cache|name_resolve)|(general|slow_query)_log_file|console"
)
"""The settings that depend on the machine, and are left out."""
_SAFE_NAME: Final = re.compile(
    r"(skip_|disable_)?((max|innodb|character_set|collation|binlog|performance_schema|query_cache|table|thread|net|ft"
    r"|optimizer|transaction|auto_increment|gtid|log)(_\w+)?|\w+_(size|timeout|limit|len|time)|sql_mode|autocommit"
    r"|lower_case_table_names|explicit_defaults_for_timestamp|default_(time_zone|storage_engine)|server_id|sync_binlog"
    r"|enforce_gtid_consistency|expire_logs_days|(general|slow_query|back)_log|event_scheduler|external_locking)"
)
_SAFE_VALUE: Final = re.compile(r"([\w,=+:-]|(?<=,) (?=\w))*|\d+\.\d+")
"""Matches only values that can neither name a path outside the data directory nor add an option in a shell script."""
_SET_NAMES: Final = re.compile(r"(?i)set (names \w+( collate \w+)?|collation_connection ?= ?\w+);?")
_ZONE: Final = re.compile(r"(?!SYSTEM)[A-Z][\w/+-]*")
_USE: Final = re.compile(r"(?im)^\s*use\s+`?(?!mysql\b)([\w-]+)")


class MySql(Server):
    """A server with its users, its first database, its settings and its init files."""

    STARTS = "mysqld|mysqld_safe|mariadbd|run"
    SIGNATURE = r"entrypoint\.sh|\b(mysqld|mariadbd) --"
    service = "mysql"

    def __init__(self, container: Container, start: Call, tools: Sequence[Call]) -> None:
        super().__init__(container, start, tools)
        self._mariadb = "mariadb" in container.image.rpartition("/")[2]
        if self._variable("REPLICATION_MODE") == "slave" or self._variable("MASTER_HOST"):
            raise NotAServerError("a replica of MySQL")
        self._allows_empty = self._variable("ALLOW_EMPTY_PASSWORD", "ALLOW_EMPTY_ROOT_PASSWORD")
        self._allows_empty = self._allows_empty or first_variable(container, ["ALLOW_EMPTY_PASSWORD"])
        if not self._allows_empty and not self._variable("ROOT_PASSWORD", "RANDOM_ROOT_PASSWORD"):
            raise ConfigError(
                "expected MYSQL_ROOT_PASSWORD, MYSQL_ALLOW_EMPTY_PASSWORD or MYSQL_RANDOM_ROOT_PASSWORD, "
                "as the image does"
            )
        self._settings: dict[str, str | None] = {}
        self._origins: dict[str, Origin] = {}
        self._read_files()
        self._read_options(start.arguments + self._variable("EXTRA_FLAGS").split())

    def _variable(self, *names: str) -> str:
        prefixes = ("MARIADB", "MYSQL") if self._mariadb else ("MYSQL",)
        return first_variable(self.container, (f"{prefix}_{name}" for prefix in prefixes for name in names))

    def _set(self, spelling: str, value: str | None, origin: Origin) -> None:
        name = spelling.lower().replace("-", "_").removeprefix("loose_")
        self._settings[name], self._origins[name] = value, origin

    def _read_files(self) -> None:
        files = self.container.files
        included = [path for folder in _FOLDERS for path in files.children(folder) if path.endswith(".cnf")]
        for path in [*filter(files.is_file, _FILES), *included]:
            section = ""
            for number, line in enumerate(files.read_text(path).splitlines(), 1):
                if match := _SECTION.match(line):
                    section = match[1].lower()
                elif section in _SERVER_SECTIONS and (match := _LINE.fullmatch(line)):
                    self._set(match[1], match[3], files.origin(path, number))

    def _read_options(self, arguments: Sequence[str]) -> None:
        origin, without_value = self.container.command_origin, ""
        for word in arguments:
            if word.startswith("--"):
                name, equals, value = word[2:].partition("=")
                self._set(name, value if equals else None, origin)
                without_value = "" if equals else name
            elif without_value and not word.startswith("-"):
                self._set(without_value, word, origin)
                without_value = ""
            else:
                raise origin.error(f"the option {word} is not read, expected --NAME=VALUE")

    def member(self, home: Home) -> MemberSpec:
        container = self.container
        database = self._database(home)
        settings = self._checked_settings()
        program = self._program(home)
        for name in list(settings):
            if re.sub("^(skip|disable|enable)_", "", name) not in _known_settings(program):
                container.notices.append(f"{name} has no effect, because the installed server does not have it")
                del settings[name]
        zone = str(container.environment.get("TZ", ""))
        if _ZONE.fullmatch(named := self._settings.get("default_time_zone") or ""):
            zone = named  # The server has no time zone tables, so it gets the zone from the system through TZ.

        def server(port: int) -> MemberSpec:
            return MemberSpec(
                self.service,
                home.number,
                home.folder,
                [program, os.path.join(home.folder, ARGUMENTS)],
                environment={"TZ": zone if _ZONE.fullmatch(zone) else "UTC"},
                files=mysql.configuration(port, database, settings),
                prepare=home.restore,
                ports={"server": port},
                endpoints={self.service: f"{HOST}:{port}"},
                credentials=database.credentials,
                container=container.name,
                polled_at=f"{HOST}:{port}",
            )

        return home.database(
            int(self._settings.get("port") or self._variable("TCP_PORT", "PORT_NUMBER") or 3306), server
        )

    def _program(self, home: Home) -> str:
        try:
            program = mysql.find(home.folder, self._mariadb)
        except UsageError:
            if home.stage.is_dry_run:  # Only the real start sees the data, which may need MariaDB and no MySQL.
                with suppress(UsageError):
                    return mysql.find(mariadb=True)
            raise
        sys.stderr.write(mysql.other_product_warning(program, home.folder, self._mariadb))
        return program

    def _database(self, home: Home) -> mysql.InitialData:
        container, name = self.container, self._variable("DATABASE")
        # Refuse line breaks in the name, because the server splits the statements that create the database at line
        # ends.
        if not name.isprintable():
            raise ConfigError(f"MYSQL_DATABASE is {name!r}, expected a name without control characters")
        # Preserve bytes that are not UTF-8, because a dump may contain BLOBs.
        scripts = list(init_scripts(container, "", self._shell_script))
        if path := self._settings.get("init_file"):
            scripts.insert(0, Script(container.files.read_text(path), "", path))
        if scripts:
            reason = "init files run as MySQL's root, who can write this machine's files"
            container.require(Permission.PROGRAMS, reason, container.files.origin(scripts[0].path, 1))
        texts = [(each.path, f"use `{each.database}`; {each.text}" if each.database else each.text) for each in scripts]
        generated = kept_password(home.folder, mysql.ADMIN)
        root_password = self._variable("ROOT_PASSWORD") or ("" if self._allows_empty else generated)
        user, password = self._variable("USER"), self._variable("PASSWORD")
        if user and (user == mysql.USER or not password):
            container.notices.append("MYSQL_USER has no effect; it needs MYSQL_PASSWORD, and another name than root")
            user = ""
        used = next((match[1] for _, text in texts if (match := _USE.search(text))), "")
        return mysql.InitialData(generated, root_password, name, user, password, write_scripts(home, texts), used)

    def _checked_settings(self) -> dict[str, str | None]:
        found: dict[str, str | None] = {}
        for name, value in self._settings.items():
            text, origin = value or "", self._origins[name]
            if _OWN.fullmatch(name) or (name == "default_time_zone" and _ZONE.fullmatch(text)):
                continue
            if name.startswith("ssl_") or (name == "require_secure_transport" and text.upper() not in ("OFF", "0")):
                raise origin.error(f"{name}: MySQL's TLS is not supported; remove it in a second --compose file")
            if text.startswith("/"):
                self.container.notices.append(f"{name} has no effect, because it names a path in the container")
                continue
            sets_names = name == "init_connect" and _SET_NAMES.fullmatch(text)
            if not sets_names and not (_SAFE_NAME.fullmatch(name) and _SAFE_VALUE.fullmatch(text)):
                self.container.require(Permission.PROGRAMS, f"the setting {name} is not known to be safe", origin)
            found[name] = value
        return found

    def _shell_script(self, path: str) -> Iterator[Script]:
        """Yield the SQL that a script would give to the client."""
        for call in client_calls(self.container, path, "mysql|mariadb", {}):
            operands = call.operands("-u", "--user", "-h", "--host", "-P", "--port", "-e", "--execute")
            database = next(iter(call.values("-D", "--database") + operands), "")
            for text in call.values("-e", "--execute") or [call.input]:
                yield Script(text, database, path)


@functools.cache
def _known_settings(program: str) -> set[str]:
    """Return the names of the installed server's options, which may differ from those of the image's version."""
    with tempfile.TemporaryDirectory(prefix="quorate-") as scratch:
        command = [program, "--no-defaults", f"--datadir={scratch}", "--help", "--verbose"]
        usage = subprocess.run(command, capture_output=True, text=True, errors="replace").stdout
    return {name.replace("-", "_") for name in re.findall(r"(?m)^  (?:-\w, )?--(?:skip-)?([\w.-]+)", usage)}

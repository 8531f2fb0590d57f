"""PostgreSQL's images: the official one and Bitnami's.

Quorate runs the server that is installed on this machine, on one port of 127.0.0.1.
"""

import json
import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from quorate.cluster.compose.container import Container
from quorate.cluster.compose.files import Permission
from quorate.cluster.compose.images.database import Script, client_calls, first_variable, init_scripts, write_scripts
from quorate.cluster.compose.images.postgres_init import ADMIN, RestrictedInit, identifier
from quorate.cluster.compose.server import Home, NotAServerError, Server, is_on
from quorate.cluster.compose.shell import Call
from quorate.cluster.compose.text import Origin
from quorate.cluster.member import MemberSpec
from quorate.cluster.services import postgres
from quorate.cluster.services.database import CREATION, DATA
from quorate.errors import ConfigError

_SHORT_OPTIONS: Final = {"-p": "port", "-N": "max_connections", "-B": "shared_buffers", "-h": "listen_addresses"}
_LINE: Final = re.compile(r"\s*([\w.]+)\s*=?\s*(?:'((?:''|[^'])*)'|([^\s#]*))")
_OWN: Final = re.compile(
    rf"{postgres.SERVICE.managed}|log_(destination|directory|filename|file_mode)|lc_\w+|dynamic_shared_memory_type"
)
"""The settings that depend on the machine, and are left out."""
_PLAIN_NAME: Final = re.compile(r"\w[\w.@ -]*")


class Postgres(Server):
    """A server with its first user, its database, its settings and its init files."""

    STARTS = "postgres|run"
    SIGNATURE = r"entrypoint\.sh|\bpostgres -[cD]"
    service = "postgres"

    def __init__(self, container: Container, start: Call, tools: Sequence[Call]) -> None:
        super().__init__(container, start, tools)
        if self._variable("REPLICATION_MODE") == "slave":
            raise NotAServerError("a standby of PostgreSQL")
        self._user = _plain(self._variable("USER", "USERNAME") or postgres.USER)
        self._database = _plain(self._variable("DB", "DATABASE") or self._user)
        self._password = self._variable("PASSWORD")
        allows_empty = is_on(container.environment.get("ALLOW_EMPTY_PASSWORD", "")) and not self._password
        self._trusts = self._variable("HOST_AUTH_METHOD") == "trust" or allows_empty
        if not self._password and not self._trusts:
            if not re.search(r":(9|1[012])\.\d", container.image):  # These old images start without either setting.
                raise ConfigError("expected POSTGRES_PASSWORD, or POSTGRES_HOST_AUTH_METHOD=trust, as the image does")
            self._trusts = True
        if self._variable("INITDB_ARGS"):
            container.notices.append(
                "POSTGRES_INITDB_ARGS has no effect, except that it can choose the locale C; the encoding is UTF8"
            )
        self._settings: dict[str, tuple[str, Origin]] = {}
        if level := "logical" if "debezium" in container.image else self._variable("WAL_LEVEL"):
            self._settings["wal_level"] = level, container.origin
        options = dict(self._options(start.arguments + self._variable("EXTRA_FLAGS").split()))
        if path := options.get("config_file"):
            for number, line in enumerate(container.files.read_text(path).splitlines(), 1):
                if match := _LINE.match(line):
                    value = match[3] or (match[2] or "").replace("''", "'")
                    self._settings[match[1].lower()] = value, container.files.origin(path, number)
        self._command_line = {name: (value, container.command_origin) for name, value in options.items()}
        self._settings |= self._command_line

    def _variable(self, *names: str) -> str:
        if "bitnami" not in self.container.image:
            return first_variable(self.container, [f"POSTGRES_{names[0]}"])
        prefixes = ("POSTGRESQL", "POSTGRES")
        return first_variable(self.container, (f"{prefix}_{name}" for prefix in prefixes for name in names))

    def _locale(self) -> str:
        """Return the locale with the case and the order that the container would have."""
        words = f"--locale={self.container.environment.get('LANG', '')} {self._variable('INITDB_ARGS')}"
        chosen: dict[str, str] = dict(re.findall(r"""--(locale|lc-collate|lc-ctype)[= ]["']?([\w.-]*)""", words))
        default = "C" if "--no-locale" in words else chosen["locale"]
        if chosen.get("lc-ctype", default) in ("C", "POSIX"):
            return "C"
        # The C library of Alpine sorts by code point in every locale.
        is_binary = re.match(r"(C|POSIX)\b", chosen.get("lc-collate", default)) or "alpine" in self.container.image
        return "C.UTF-8" if is_binary else postgres.IMAGE_LOCALE

    def _options(self, arguments: list[str]) -> Iterator[tuple[str, str]]:
        words = iter(arguments)
        for word in words:
            option, value = word[:2], word[2:].strip() or next(words, "")
            if option in ("-c", "--"):
                name, _, value = value.partition("=")
                yield name.lower().replace("-", "_"), value
            elif option in _SHORT_OPTIONS:
                yield _SHORT_OPTIONS[option], value
            else:
                raise self.container.command_origin.error(f"the option {word} is not read, expected -c NAME=VALUE")

    def member(self, home: Home) -> MemberSpec:
        container = self.container
        default_port = container.environment.get("PGPORT") or self._variable("PORT_NUMBER") or "5432"
        inside, _ = self._settings.get("port", (default_port, None))
        scripts = list(init_scripts(container, self._database, self._shell_script))
        if Permission.PROGRAMS in container.project.permissions:
            texts = [(each.path, f'\\connect "{each.database}" \\\\ {each.text}') for each in scripts]
            database = postgres.Database(self._user, self._password, self._database, self._checked_settings())
        else:
            container.notices.append(f"the user {self._user} is no superuser; {Permission.PROGRAMS.hint}")
            init = RestrictedInit(self._user, self._password, self._database)
            texts = [(each.path, init.rewrite(*each)) for each in scripts]
            texts.insert(0, ("roles", init.setup()))
            for name, (value, path, line) in init.settings.items():
                self._settings[name] = self._command_line.get(name, (value, container.files.origin(path, line)))
            hint = f". It ran without the rights of a superuser; {Permission.PROGRAMS.hint}"
            database = postgres.Database(ADMIN, settings=self._checked_settings(), init_hint=hint)
        database = database._replace(init_files=write_scripts(home, texts), locale=self._locale())
        member = home.database(int(inside), lambda port: postgres.member(home.number, home.folder, port, database))
        method = "trust" if self._trusts else "md5"  # The md5 method also accepts SCRAM passwords.
        rules = f"local all all trust\nhost all,replication {ADMIN} all reject\nhost all,replication all all {method}\n"
        return member._replace(
            files={**self._promotion(home), **member.files, postgres.HBA: rules},
            prepare=home.restore,
            credentials={"user": self._user, "password": self._password, "database": self._database},
            container=container.name,
        )

    def _promotion(self, home: Home) -> dict[str, str]:
        """Return an SQL file that makes the existing user a superuser, if ``Permission.PROGRAMS`` is newly granted."""
        creation = Path(home.folder, CREATION)
        if not creation.exists() or not Path(home.folder, DATA).exists():
            return {}
        container = self.container
        was_restricted = json.loads(creation.read_bytes())["user"] == ADMIN
        if not was_restricted:
            # Demoting an existing superuser would not be enough, because it may have set up other ways to run programs.
            # So this data still needs the permission.
            container.require(Permission.PROGRAMS, f"the data in {home.folder} has a superuser", container.origin)
        elif Permission.PROGRAMS in container.project.permissions:
            return {postgres.PENDING: f"alter role {identifier(self._user)} superuser\n"}
        return {}

    def _checked_settings(self) -> dict[str, str]:
        found = {}
        for name, (value, origin) in self._settings.items():
            if name.startswith("ssl") and value not in ("off", "false", ""):
                raise origin.error(f"{name}: PostgreSQL's TLS is not supported; remove it in a second --compose file")
            if name in ("hba_file", "ident_file"):
                self.container.notices.append(f"{name} has no effect")
            if not _OWN.fullmatch(name) and not name.startswith("ssl"):
                if not postgres.is_safe(name, value):
                    self.container.require(Permission.PROGRAMS, f"the setting {name} is not known to be safe", origin)
                found[name] = value
        return found

    def _shell_script(self, path: str) -> Iterator[Script]:
        """Yield the SQL that a script would give to psql and createdb."""
        container = self.container
        variables = {"POSTGRES_USER": self._user, "POSTGRES_DB": self._database}
        for call in client_calls(container, path, "psql|createdb", variables):
            operands = call.operands("-U", "--username", "-v", "--set", "-c", "--command", "-f", "--file", "-O", "-h")
            default = self._user if self._user == self._database else postgres.DATABASE
            database = _plain(next(iter(call.values("-d", "--dbname") + operands), default))
            if call.program == "createdb":
                yield Script(f"create database {identifier(database)}", postgres.DATABASE, path)
                continue
            scripts = [Script(text, database, path) for text in call.values("-c", "--command")]
            for file in map(container.files.absolute, call.values("-f", "--file")):
                scripts.append(Script(container.files.read_text(file), database, file))
            yield from scripts or [Script(call.input, database, path)]


def _plain(name: str) -> str:
    if not _PLAIN_NAME.fullmatch(name):
        raise ConfigError(f"invalid name {name!r} of a user or a database, expected letters, digits and _.@-")
    return name

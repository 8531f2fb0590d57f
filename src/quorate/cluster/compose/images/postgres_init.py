r"""Rewrites PostgreSQL's init files, so that they can neither run programs nor touch this machine's files.

An init file could do that in two ways:

* Through the server, as a superuser. To prevent that, the files run as an ordinary user. That user is not promoted
  afterwards, because the files may have left triggers behind. Before version 16, the right to create roles leads to all
  other rights, so plain statements about roles are taken out of the files, and ``ADMIN`` runs them first. No role gets
  the ``REPLICATION`` attribute, because a replication slot names a plugin library for the server to load.
* Through a psql meta-command. To prevent that, psql gets each statement in hexadecimal, and runs it with ``\gexec``. If
  this module splits a file differently from psql, the result is a syntax error and never a meta-command.

Each statement stays on its line, so that an error reports the line number in the user's file.

The files may still switch databases with ``\c``, and create roles with simple statements such as
``CREATE ROLE app LOGIN PASSWORD 'secret'``. The attributes ``SUPERUSER``, ``CREATEROLE`` and ``REPLICATION`` are
removed from these statements.
"""

import re
from typing import Final

from quorate.cluster.compose.files import Permission
from quorate.errors import ConfigError

ADMIN: Final = "quorate_admin"
"""The superuser. It cannot log in once the server is serving."""
_BLANK: Final = re.compile(r"(?:\s|--[^\n]*|/\*.*?\*/|;)*", re.DOTALL)
_STATEMENT: Final = re.compile(
    r"""(?:--[^\n]*|/\*.*?\*/|[eE]'(?:\\.|''|[^'\\])*'|'[^']*'|"[^"]*"|\$(\w*)\$.*?\$\1\$|\w[\w$]*|[^;\\])*""",
    re.DOTALL,
)
_NAME: Final = r'(?:\w+|"[\w .@-]+")'
_CONNECT: Final = re.compile(r"""\\c(?:onnect)?\s+["']?(\w[\w.-]*)["']?[\s;]*(--.*)?""", re.ASCII)
_WITHOUT_EFFECT: Final = re.compile(r"\\(echo|restrict|unrestrict|timing|set ON_ERROR_STOP)\b[^\\]*")
_COPY: Final = re.compile(rf"(?ai)COPY {_NAME}(\.{_NAME})?( ?\({_NAME}(, ?{_NAME})*\))? FROM stdin")
_ROLE: Final = re.compile(
    rf"(?ai)(?P<verb>CREATE|ALTER|DROP)\s+(?:USER|ROLE)\s+(?:IF EXISTS\s+)?(?P<name>{_NAME})"
    r"(?:\s+(?:WITH|ENCRYPTED|(?:NO)?(?:LOGIN|CREATEDB|INHERIT|BYPASSRLS|REPLICATION|SUPERUSER|CREATEROLE)"
    r"|CONNECTION LIMIT -?\d+|PASSWORD\s+'[^'\\]*'))*\s*"
)
_ALTER_SYSTEM: Final = re.compile(
    r"(?ai)ALTER\s+SYSTEM\s+(?:RESET\s+(?!ALL\b)(?P<reset>[\w.]+)"
    r"|SET\s+(?P<name>[\w.]+)(?:\s*=\s*|\s+TO\s+)(?P<value>'[^'\\\r\n]*'|[\w.-]+))\s*"
)
_UNSAFE_ATTRIBUTE: Final = re.compile(r"""(?i)('[^']*'|"[^"]*")|\b(?:SUPERUSER|CREATEROLE|REPLICATION)\b""")


def identifier(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def _opaque(statement: str) -> str:
    digits = statement.encode(errors="surrogateescape").hex()
    decoded = f"pg_catalog.convert_from(pg_catalog.decode('{digits}', 'hex'), pg_catalog.pg_client_encoding())"
    return rf"select {decoded} \gexec \\ "


class RestrictedInit:
    """Builds the psql scripts that initialize a server without giving the init files superuser rights.

    ``user`` and all database names must be free of quotes and backslashes, because they appear in psql meta-commands.
    """

    def __init__(self, user: str, password: str, database: str) -> None:
        self.settings: dict[str, tuple[str, str, int]] = {}
        """The value, the file and the line of each ``ALTER SYSTEM``. The caller checks and applies them."""
        self._user = user
        owner, literal = identifier(user), password.replace("'", "''")
        self._setup = [
            "set standard_conforming_strings = on",
            f"create role {owner} login createdb bypassrls password '{literal}'",
            f"grant pg_monitor, pg_signal_backend to {owner}",
            f"alter database postgres owner to {owner}",
        ]
        if database != "postgres":
            self._setup.append(f"create database {identifier(database)} owner {owner}")

    def setup(self) -> str:
        """Return the script that ``ADMIN`` runs first. Call this after ``rewrite``."""
        return "\n".join(map(_opaque, self._setup)) + "\n"

    def rewrite(self, text: str, database: str, file: str) -> str:
        """Return the script that runs ``text`` in ``database``. Raises ConfigError with the line in ``file``."""
        text = text.replace("\r\n", "\n").replace("\0", "") + "\n"
        output, at = [self._connect(database)], 0
        while at < len(text):
            end = _end(_BLANK, text, at)
            replacement = ""
            if end == at:
                try:
                    is_meta = text[at] == "\\"
                    replacement, end = self._meta_command(text, at) if is_meta else self._statement(text, at, file)
                except ConfigError as error:
                    raise ConfigError(error.reason, file, text.count("\n", 0, at) + 1) from None
            output.append(replacement + "\n" * (text.count("\n", at, end) - replacement.count("\n")))
            at = end
        return "".join(output)

    def _connect(self, database: str) -> str:
        return rf'\connect "{database}" "{self._user}" \\ '

    def _meta_command(self, text: str, at: int) -> tuple[str, int]:
        line = text[at : text.index("\n", at)]
        if connect := _CONNECT.fullmatch(line):
            return self._connect(connect[1]), at + len(line)
        if _WITHOUT_EFFECT.fullmatch(line):
            return "", at + len(line)
        raise ConfigError(f"psql's {line.split()[0]} is not known to be safe; {Permission.PROGRAMS.hint}")

    def _statement(self, text: str, at: int, file: str) -> tuple[str, int]:
        end = _end(_STATEMENT, text, at)
        statement = text[at:end]
        if change := _ALTER_SYSTEM.fullmatch(statement):
            name = (change["reset"] or change["name"]).lower()
            if change["reset"] or change["value"].upper() == "DEFAULT":
                self.settings.pop(name, None)
            else:
                self.settings[name] = change["value"].strip("'"), file, text.count("\n", 0, at) + 1
            return "", end
        if role := _ROLE.fullmatch(statement):
            head, attributes = statement[: role.end("name")], statement[role.end("name") :]
            self._setup.append(head + _UNSAFE_ATTRIBUTE.sub(lambda match: match[1] or "", attributes))
            if role["verb"].upper() == "CREATE":
                self._setup.append(f"grant {role['name']} to {identifier(self._user)} with admin option")
            return "", end
        if _COPY.fullmatch(statement):
            # The data cannot run as meta-commands: psql either stops at an error, or sends all lines up to the first
            # end marker as data.
            first = text.index("\n", end)
            marker = re.compile(r"(?m)^\\\.").search(text, first)
            last = marker.start() if marker else len(text)
            return f"{statement};{text[first:last]}\\.\n", last + len("\\.\n")
        if re.match(r"(?is)COPY\b.*\bFROM\s+stdin", statement):
            raise ConfigError(f"COPY with options is not known to be safe; {Permission.PROGRAMS.hint}")
        return _opaque(statement), end


def _end(pattern: re.Pattern[str], text: str, at: int) -> int:
    match = pattern.match(text, at)
    return match.end() if match else at

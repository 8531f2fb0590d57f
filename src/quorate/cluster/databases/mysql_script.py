"""Runs the init files of MySQL and MariaDB. Some server packages lack the ``mysql`` client, so this uses PyMySQL.

``DELIMITER`` is the only built-in command of the ``mysql`` client that this module implements. Other commands are sent
to the server, which accepts ``USE`` and refuses the rest.
"""

import re
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from quorate.cluster.services.mysql import USER, InitialData
from quorate.common import extras
from quorate.errors import ConfigError, UsageError

with extras.importing("mysql", "An init file of MySQL"):
    import pymysql
    from pymysql.constants import CLIENT

_COMMENT: Final = r"(?:--(?=\s|\Z)|#)[^\n]*|/\*(?!M?!).*?\*/"
_QUOTED: Final = r"""'(?:\\.|[^'\\])*'|"(?:\\.|[^"\\])*"|`[^`]*`"""
_BLANK: Final = re.compile(rf"[\s\ufeff]+|--[^\n]*|{_COMMENT}", re.DOTALL)
_DELIMITER: Final = re.compile(r"(?i)delimiter[ \t]+(\S+)")
_USE: Final = re.compile(r"(?im)use[ \t]+(\w+|`[^`]+`)[ \t\r]*$")
"""Matches a ``USE`` command without a delimiter, which the ``mysql`` client accepts."""


def statements(script: str) -> Iterator[tuple[int, str]]:
    """Yield the offset and the text of each statement."""
    delimiter, at = ";", 0
    while at < len(script):
        if match := _BLANK.match(script, at):
            at = match.end()
        elif match := _DELIMITER.match(script, at):
            delimiter, at = match[1], match.end()
        elif match := _USE.match(script, at):
            yield at, match[0]
            at = match.end()
        else:
            tokens = re.compile(f"({re.escape(delimiter)})|{_QUOTED}|{_COMMENT}", re.DOTALL).finditer(script, at)
            end = next((token.start() for token in tokens if token[1]), len(script))
            if end > at:
                yield at, script[at:end]
            at = end + len(delimiter)


def is_listening(path: str) -> bool:
    with socket.socket(socket.AF_UNIX) as connection:
        return connection.connect_ex(path) == 0


def run_files(unix_socket: str, database: InitialData) -> None:
    """Run each init file in its own session. Raises UsageError with the file and the line."""
    for path in database.init_files:
        script = Path(path).read_bytes().decode(errors="surrogateescape")
        try:
            with pymysql.connect(
                unix_socket=unix_socket,
                user=USER,
                password=database.root_password.encode(),
                database=database.name or None,
                autocommit=True,
                ssl_disabled=True,
                client_flag=CLIENT.MULTI_STATEMENTS,
            ) as connection:
                run_script(connection, script, path)
        except pymysql.Error as error:
            raise UsageError(f"an init file has failed: {path}:1: {error.args[-1]}") from None
        except ConfigError as error:
            raise UsageError(f"an init file has failed: {error}") from None


def run_script(connection: pymysql.Connection[Any], script: str, path: str) -> None:
    """Run the text of the file ``path``. Raises ConfigError with the line of the statement that has failed."""
    for offset, statement in statements(script):
        try:
            with connection.cursor() as cursor:  # Closing the cursor reads all results.
                # A dump with BLOBs must be sent as bytes, which PyMySQL accepts.
                cursor.execute(statement.encode(errors="surrogateescape"))
        except pymysql.Error as error:
            raise ConfigError(str(error.args[-1]), path, script.count("\n", 0, offset) + 1) from None

"""Reads the init files of a database container: the SQL and shell scripts that set up a new database."""

import posixpath
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from quorate.cluster.compose.container import Container
from quorate.cluster.compose.server import Home
from quorate.cluster.compose.shell import Call, Shell
from quorate.cluster.compose.shell_syntax import UnsupportedError
from quorate.common import user_files
from quorate.errors import ConfigError

_INIT_FOLDER: Final = "/docker-entrypoint-initdb.d"


class Script(NamedTuple):
    """An SQL script, with the database that it first connects to and the path of its file in the container."""

    text: str
    database: str
    path: str


def first_variable(container: Container, names: Iterable[str]) -> str:
    """Return the value of the first variable in ``names`` that is set, either directly or through ``NAME_FILE``."""
    for name in names:
        if path := container.environment.get(f"{name}_FILE"):
            return container.files.read_text(path, any_bytes=False).rstrip("\n")
        if value := container.environment.get(name):
            return str(value)
    return ""


def init_scripts(
    container: Container, database: str, from_shell: Callable[[str], Iterable[Script]]
) -> Iterator[Script]:
    """Yield the SQL of the init files, in their order. ``from_shell`` takes the path of a shell script.

    The server gets the files' own bytes, because it knows their encoding.
    """
    files = container.files
    for path in files.children(_INIT_FOLDER):
        if path.endswith((".sql", ".sql.gz")):
            content = user_files.gunzip(files.read(path), path) if path.endswith(".gz") else files.read(path)
            yield Script(user_files.decode(content, path, any_bytes=True), database, path)
        elif path.endswith(".sh"):
            yield from from_shell(path)
        elif path.endswith((".sql.bz2", ".sql.xz", ".sql.zst")):
            raise ConfigError("this compression is not read, expected .sql or .sql.gz", path, 1)


def client_calls(container: Container, path: str, clients: str, variables: Mapping[str, str]) -> list[Call]:
    """Return a shell script's calls of the programs that match ``clients``, without running anything."""
    origin = container.files.origin(path, 1)
    shell = Shell(container.files, {**container.environment, **variables}, {}, clients, origin)
    try:
        shell.run([path])
    except UnsupportedError as what:
        raise what.config_error(origin, "use a .sql file") from None
    return shell.calls


def write_scripts(home: Home, texts: Iterable[tuple[str, str]]) -> list[str]:
    """Write the SQL of each ``(container path, SQL)`` pair to the member's folder, and return the new files' paths."""
    return [
        home.write(
            f"root/{number}/{posixpath.basename(path).removesuffix('.gz')}", text.encode(errors="surrogateescape")
        )
        for number, (path, text) in enumerate(texts)
    ]

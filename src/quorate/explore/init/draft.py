"""A scenario that is being written."""

import shlex
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import PurePosixPath

import tomli_w


@dataclass
class Draft:
    """The keys that ``--init`` can fill in. See ``scenario.ScenarioFile`` for their meaning."""

    framework: str
    web: str
    libraries: list[str] = field(default_factory=list)
    """The names of the libraries that the project uses."""
    port: int = 0
    services: list[str] = field(default_factory=list)
    build: str = ""
    schema: str = ""
    traffic: str = ""
    openapi: str = ""
    har: str = ""
    workers: dict[str, str] = field(default_factory=dict)
    one_copy: list[str] = field(default_factory=list)
    env: dict[str, str] = field(default_factory=dict)
    database: str = ""
    """The database that the application's own settings name."""
    creates_tables: bool = False
    """Whether the application's settings tell it to run its SQL files itself."""
    notes: list[str] = field(default_factory=list)
    """Things that the user may have to do."""

    def note_others(self, paths: Iterable[PurePosixPath]) -> None:
        """Name the programs that could have been the web app too."""
        if names := ", ".join(dict.fromkeys(map(str, paths))):
            self.notes.append(f"The project has other programs. Add those that you need under [apps]: {names}")

    def text(self) -> str:
        """Return the scenario in TOML."""
        keys: dict[str, str | list[str]] = {
            "services": self.services,
            "budget": "10m",
            "build": self.build,
            "schema": self.schema,
            "traffic": self.traffic,
            "har": self.har,
            "openapi": self.openapi,
            "one_copy": self.one_copy,
        }
        lines = [f"# A scenario for `quorate explore`. The project uses {self.framework}."]
        lines += [_comment(note) for note in self.notes]
        lines += [_toml({key: value for key, value in keys.items() if value})]
        if not (self.traffic or self.har or self.openapi):
            lines.append('# traffic = "curl -fsS -XPOST $WEB/orders"  # any command that sends requests to $WEB')
        if self.openapi:
            lines.append(
                "# login = \"curl -fsS $WEB/login --json '{…}'\"  # prints the token for the generated requests"
            )
        web = {"command": self.web, "port": self.port} if self.port else self.web
        lines += ["", _toml({"apps": {"web": web, **self.workers}, "env": self.env})]
        return "\n".join(lines) + "\n"


def _toml(table: dict[str, object]) -> str:
    return tomli_w.dumps(table).rstrip("\n")


def _comment(text: str) -> str:
    """Return a comment of one line. A note may quote the project, so a line break must not end it."""
    return "# " + "".join(char if char.isprintable() else ascii(char)[1:-1] for char in text)


def in_folder(folder: PurePosixPath, command: str) -> str:
    """Return a command that runs in a subfolder of the project."""
    return f"cd {quoted(folder)} && {command}" if folder.parts and command else command


def quoted(path: PurePosixPath) -> str:
    """Return a path as one word of a command, which cannot be taken for an option."""
    return shlex.quote(f"./{path}" if str(path).startswith("-") else str(path))

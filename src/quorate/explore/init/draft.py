"""A scenario that is being written."""

import json
import shlex
from dataclasses import dataclass, field
from pathlib import PurePosixPath


@dataclass
class Draft:
    """The keys that ``--init`` can fill in. See ``scenario.TEMPLATE`` for their meaning."""

    framework: str
    web: str
    dependencies: str
    """The text of the files that list the project's libraries."""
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
    notes: list[str] = field(default_factory=list)
    """Things that the user may have to do."""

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
        lines += [f"# {note}" for note in self.notes]
        lines += [f"{key} = {_toml(value)}" for key, value in keys.items() if value]
        if not (self.traffic or self.har or self.openapi):
            lines.append('# traffic = "curl -fsS -XPOST $WEB/orders"  # any command that sends requests to $WEB')
        if self.openapi:
            lines.append(
                "# login = \"curl -fsS $WEB/login --json '{…}'\"  # prints the token for the generated requests"
            )
        web = f"{{ command = {_toml(self.web)}, port = {self.port} }}" if self.port else _toml(self.web)
        lines += ["", "[apps]", f"web = {web}", *(f"{name} = {_toml(text)}" for name, text in self.workers.items())]
        lines += ["", "[env]", *(f"{name} = {_toml(value)}" for name, value in self.env.items())]
        return "\n".join(lines) + "\n"


def _toml(value: str | list[str]) -> str:
    return json.dumps(value, ensure_ascii=False)


def in_folder(folder: PurePosixPath, command: str) -> str:
    """Return a command that runs in a subfolder of the project."""
    return f"cd {quoted(folder)} && {command}" if folder.parts and command else command


def quoted(path: PurePosixPath) -> str:
    return shlex.quote(str(path))

"""One container of a compose file: its image, variables, command, files and published ports."""

import copy
import json
import posixpath
import re
import shlex
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple

from quorate.cluster.compose.document import Definition
from quorate.cluster.compose.files import Files, MissingFileError, Mount, Permission, Project
from quorate.cluster.compose.text import Interpolation, Origin, Text
from quorate.errors import ConfigError
from quorate.runtime.net.container import MACHINE, ContainerNetwork


class Instruction(NamedTuple):
    """One instruction of a Dockerfile, such as ``COPY``."""

    keyword: str
    text: Text

    @property
    def words(self) -> list[str]:
        """The command of ``RUN``, ``CMD`` or ``ENTRYPOINT``, from either of its forms."""
        is_json = re.match(r'\[\s*["\]]', self.text)
        words = json.loads(self.text) if is_json else ["sh", "-c", self.text]
        return [Text(word, self.text.origin) for word in words]


_SHARED_FOLDERS: Final = {"configs": "/", "secrets": "/run/secrets"}


class Container:
    """A container's environment, command, files and network, from which a ``Server`` produces a member.

    Attributes:
        replica: The name that all servers of the container share. Each server has its own ``name``.
        origin: The line of the compose file that names the container's service.
        notices: One sentence for each difference from what Docker would do.
    """

    def __init__(self, name: str, origin: Origin, image: str, network: ContainerNetwork, project: Project) -> None:
        self.name = self.replica = name
        self.origin = origin
        self.image = image
        self.network = network
        self.relayed_ports: Mapping[int, int] = {}
        """The published ports on which ``quorate explore`` listens instead of the member. ``network`` omits them."""
        self.host_names: list[str] = []
        self.project = project
        self.files = Files(project)
        self.environment: dict[str, str] = {"HOSTNAME": network.hostname}
        self.entrypoint: list[str] = []
        self.command: list[str] = []
        self.notices: list[str] = []

    def process(self, number: int, environment: dict[str, str]) -> Container:
        """Return the container as one of its servers sees it. All views share the address, files and notices."""
        view = self if number == 1 else copy.copy(self)
        view.name = self.replica if number == 1 else f"{self.replica}.{number}"
        view.environment = environment
        return view

    def origin_of(self, text: object) -> Origin:
        """Return where a value was written in the compose file. If that is unknown, return the line of the service."""
        return text.origin if isinstance(text, Text) else self.origin

    @property
    def command_origin(self) -> Origin:
        return self.origin_of(next(iter(self.command + self.entrypoint), None))

    def published(self, port: int) -> int:
        """Return the port of this machine on which a container port is published, or 0 if it is not published."""
        ports = (outside for outside, inside in self.network.published.items() if inside == port)
        return next(ports, port if self.network.address == MACHINE else 0)

    def endpoint(self, port: int) -> str:
        """Return the address at which clients on this machine reach one of the container's ports."""
        return f"{MACHINE}:{self.published(port)}" if self.published(port) else f"{self.network.address}:{port}"

    def require(self, permission: Permission, what: str, origin: Origin) -> None:
        """Raise ConfigError unless the user has given the permission. ``what`` says why it is needed."""
        if permission not in self.project.permissions:
            raise origin.error(f"{what}; {permission.hint}")

    def require_inside(self, host: str, setting: ConfigError) -> None:
        """Raise ConfigError if ``host`` is not in the compose file and the user has not allowed network access.

        The error points to the line of ``setting``. This check only reports the problem early.
        ``runtime.net.container`` is what confines the server.
        """
        if host not in self.project.services and self.network.address_of(host) not in self.network.hosts.values():
            origin, _ = self.locate(setting)
            self.require(Permission.NETWORK, f"it would contact {host}, which is not in the file", origin)

    def locate(self, error: ConfigError) -> tuple[Origin, str]:
        """Return the line to edit and the message, for an error that names a variable, an option or any file."""
        if isinstance(error, MissingFileError):
            texts = [*self.command, *self.entrypoint, *self.environment.values()]
            return self.origin_of(next((text for text in texts if error.path in text), None)), error.reason
        source = error.file or ""
        if source in self.environment:
            return self.origin_of(self.environment[source]), str(error)
        if source.startswith("-"):
            return self.command_origin, str(error)
        if source.startswith("/") and self.files.is_file(source):
            return self.files.origin(source, error.line), error.reason
        if error.line is not None:
            return Origin(source, error.line), error.reason
        return self.origin, str(error)

    def build(self, instruction: Instruction, context: Path, arguments: Mapping[str, str]) -> None:
        """Apply a Dockerfile instruction other than ``RUN``. Instructions that matter only to Docker are ignored."""
        keyword, origin = instruction.keyword, instruction.text.origin
        text = Interpolation({**arguments, **self.environment}).apply(instruction.text)
        if keyword == "CMD":
            self.command = instruction.words
        elif keyword == "ENTRYPOINT":
            self.entrypoint = instruction.words
        elif keyword == "WORKDIR":
            self.files.working_dir = self.files.absolute(text)
        elif keyword == "ENV":
            first, *rest = shlex.split(text)
            for word in [first, *rest] if "=" in first else [f"{first}={' '.join(rest)}"]:
                name, _, value = word.partition("=")
                self.environment[name] = Text(value, origin)
        elif keyword in ("COPY", "ADD"):
            if "--from" in text or "://" in text:
                self.notices.append(f"{origin.file}:{origin.line}: files from outside the project are not copied")
                return
            words = json.loads(text) if text.startswith("[") else shlex.split(text)
            *patterns, target = [word for word in words if not word.startswith("--")]
            for pattern in patterns:
                relative = pattern.lstrip("/")
                for source in sorted(context.glob(relative)) if "*" in pattern else [context / relative]:
                    self.files.copy_into(target, source.name, Mount(source, origin))

    def configure(self, keys: Mapping[str, Any], shared_files: Mapping[tuple[str, str], Mount]) -> None:
        """Apply the keys of the service, which override the image. Raises ConfigError."""
        if keys.get("entrypoint") is not None:
            self.entrypoint, self.command = list(keys["entrypoint"]), []
        if keys.get("command") is not None:
            self.command = list(keys["command"])
        self.files.working_dir = self.files.absolute(keys.get("working_dir") or ".")
        for target, mount in (keys.get("volumes") or {}).items():
            if mount is not None:
                self.files.mount(target, mount)
        for section, folder in _SHARED_FOLDERS.items():
            for entry in keys.get(section) or ():
                options = {"source": entry} if isinstance(entry, str) else entry
                target = posixpath.join(folder, options.get("target") or options["source"])
                self.files.mount(target, shared_files[section, options["source"]])
        written = keys.get("environment") or {}
        own = {name: value for name, value in written.items() if isinstance(value, str)}
        from_files: dict[str, str] = {}
        # A file that is listed again, for example by an override file, keeps its first position.
        for file in {(each.path, each.spelling): each for each in keys.get("env_file") or ()}.values():
            from_files |= file.read(self.project, own, from_files)
        # A name without a value in ``environment`` removes the value of an env file too.
        self.environment |= {name: value for name, value in from_files.items() if name not in written} | own
        for key in ("volumes_from", "post_start"):
            if keys.get(key):
                self.notices.append(f"`{key}` has no effect")


class Build(NamedTuple):
    """The image from which a service starts, and the instructions that its Dockerfile adds in its last stage."""

    image: str
    instructions: list[Instruction]
    context: Path = Path()
    arguments: Mapping[str, str] = {}

    def command(self, keys: Mapping[str, Any]) -> str:
        """Return the start of a service's command, without quotes and brackets. ``keys`` defines the service."""
        last = {each.keyword: re.findall(r'[^\s\[\]",]+', each.text) for each in self.instructions}
        return " ".join(keys.get("entrypoint") or last.get("ENTRYPOINT") or keys.get("command") or last.get("CMD", []))


def build_of(definition: Definition, project: Project) -> Build:
    """Read a service's ``image`` or ``build``. Raises ConfigError."""
    options = definition.keys.get("build")
    if not options:
        return Build(definition.keys.get("image") or "", [])
    context, origin = options["context"]
    path = context / (options.get("dockerfile") or "Dockerfile")
    inline = options.get("dockerfile_inline")
    start = inline.origin if inline else Origin(str(path), 0)
    arguments = {name: value for name, value in options["args"].items() if value is not None}
    build = Build("", [])
    stages: dict[str, Build] = {}
    for instruction in _instructions(inline or project.read_text(path, origin), start):
        text = Interpolation(arguments).apply(instruction.text)
        if instruction.keyword == "ARG":
            name, _, default = text.partition("=")
            arguments.setdefault(name, default.strip("\"'"))
        elif instruction.keyword == "FROM":
            words = [word for word in text.split() if not word.startswith("--")]
            base = stages.get(words[0], Build(words[0], []))
            build = stages[words[-1]] = Build(base.image, list(base.instructions), context, arguments)
        else:
            build.instructions.append(instruction)
    return stages.get(options.get("target"), build)


def _instructions(content: str, start: Origin) -> Iterator[Instruction]:
    content = content.replace("\r\n", "\n")
    continuation = r"\\[ \t]*\n(?:[ \t]*(?:#.*)?\n)*"
    for match in re.finditer(rf"(?m)^[ \t]*(\w+)[ \t]+((?:{continuation}|.)*)", content):
        line = (start.line or 0) + content.count("\n", 0, match.start()) + 1
        yield Instruction(match[1].upper(), Text(re.sub(continuation, "", match[2]).strip(), Origin(start.file, line)))

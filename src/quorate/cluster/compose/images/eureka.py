"""Eureka's images, and the projects that build their own server with Spring Cloud."""

import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final
from urllib.parse import quote

from quorate.cluster import launcher
from quorate.cluster.compose.container import Build, Container, Instruction
from quorate.cluster.compose.document import Definition
from quorate.cluster.compose.files import Project
from quorate.cluster.compose.server import Home, Server
from quorate.cluster.compose.shell import Call
from quorate.cluster.compose.text import Text
from quorate.cluster.member import MemberSpec
from quorate.cluster.services import eureka
from quorate.common.net.http.origin_check import HOSTS
from quorate.errors import ConfigError
from quorate.servers.eureka import config as configuration
from quorate.servers.eureka.spring import EXTENSIONS, Properties

_BUILD_FILES: Final = ("pom.xml", "build.gradle", "build.gradle.kts")
_DEPENDENCY: Final = re.compile(r"spring-cloud-(starter-|netflix-|starter-netflix-)eureka-server")
_RESOURCES: Final = "src/main/resources"
_CLASSPATH: Final = "/BOOT-INF/classes"
"""The folder of the container that stands for the resources in the application's jar."""


def spring_build(build: Build, definition: Definition, project: Project) -> Build:
    """Return an equivalent build from Eureka's image if the service builds a Eureka server, or else ``build``.

    The project is not compiled. Its resources are used as they are, and its own Java code is not run.
    """
    options = definition.keys.get("build")
    if not options:
        return build
    origin = definition.name.origin
    for folder in ((build.context / (options.get("dockerfile") or "Dockerfile")).parent, build.context):
        try:
            texts = [project.read_text(folder / name, origin) for name in _BUILD_FILES if (folder / name).is_file()]
        except ConfigError:
            continue
        if (folder / _RESOURCES).is_dir() and any(map(_DEPENDENCY.search, texts)):
            kept = [each for each in build.instructions if each.keyword != "RUN" and "--from" not in each.text]
            resources = Instruction("COPY", Text(f"{_RESOURCES} {_CLASSPATH}", origin))
            return Build("eureka", [resources, *kept], Path(folder), build.arguments)
    return build


class Eureka(Server):
    """A Spring Boot application that is a Eureka server."""

    STARTS = "java"
    SIGNATURE = r"\bjava\b"
    service = eureka.NAME

    def __init__(self, container: Container, start: Call, tools: Sequence[Call]) -> None:
        super().__init__(container, start, tools)
        files = container.files
        stems = [f"{_CLASSPATH}/bootstrap", f"{_CLASSPATH}/application", "application", "config/application"]
        paths = [files.absolute(stem + extension) for stem in stems for extension in EXTENSIONS]
        arguments = start.arguments
        if start.program != "java":
            # The image's own script passes this variable to Java.
            arguments = [*container.environment.get("JAVA_OPTS", "").split(), *arguments]
        self._properties = Properties(
            paths, lambda path: files.read_text(path) if files.is_file(path) else None, arguments, container.environment
        )

    def member(self, home: Home) -> MemberSpec:
        container = self.container
        config = configuration.build(
            self._properties, lambda resource: home.copy(configuration.resource_path(resource, _CLASSPATH))
        )
        container.notices += [warning.removeprefix(f"{_CLASSPATH}/") for warning in config.warnings]
        for peer in config.peers:
            container.require_inside(peer.host, ConfigError(""))
        settings = {configuration.SAFEGUARDS: str(home.stage.safeguards).lower()}
        settings |= {setting.key: setting.value for setting in config.effective}
        settings[configuration.ADDRESS] = container.network.address
        command = launcher.quorate("eureka", home.write_properties(eureka.FILE, settings))
        member = home.member(command, {"http": config.port}, config.port)
        return member._replace(
            environment={HOSTS: ",".join(container.host_names)}, credentials=_credentials(config, member.address)
        )


def _credentials(config: configuration.EurekaConfig, address: str) -> dict[str, str]:
    login = "" if config.login is None else ":".join(quote(part, safe="") for part in config.login) + "@"
    url = f"{login}{address}{config.context_path}/eureka/"
    return {"url": f"http://{url}"} if config.tls is None else {"url": f"https://{url}", "ca": "", "unverified": "yes"}

"""Eureka's images, and the projects that build their own server with Spring Cloud.

If Quorate cannot evaluate a project's configuration, it leaves the service out, with a warning.
"""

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
from quorate.servers.eureka.settings import peer_of
from quorate.servers.eureka.spring import EXTENSIONS, Properties, decode, resource_path

_BUILD_FILES: Final = ("pom.xml", "build.gradle", "build.gradle.kts")
_DEPENDENCY: Final = re.compile(r"spring-cloud-(starter-|netflix-|starter-netflix-)eureka-server")
_SOURCES: Final = (".java", ".kt", ".groovy")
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
            if not ((folder / _RESOURCES).is_dir() and any(map(_DEPENDENCY.search, texts))):
                continue
            # Many clients have the server's dependency too.
            sources = [path for path in (folder / "src/main").rglob("*") if path.suffix in _SOURCES]
            if sources and not any("EnableEurekaServer" in project.read_text(path, origin) for path in sources):
                continue
        except ConfigError:
            continue
        kept = [each for each in build.instructions if each.keyword != "RUN" and "--from" not in each.text]
        resources = Instruction("COPY", Text(f"{_RESOURCES} {_CLASSPATH}", origin))
        return Build("eureka", [resources, *kept], Path(folder), build.arguments)
    return build


class Eureka(Server):
    """A Spring Boot application that is a Eureka server."""

    STARTS = r"java|mvnw?|gradlew?|dockerize|.*\.jar"
    SIGNATURE = r"\bjava\b"
    service = eureka.NAME

    def __init__(self, container: Container, start: Call, tools: Sequence[Call]) -> None:
        super().__init__(container, start, tools)
        files = container.files
        stems = [f"{_CLASSPATH}/bootstrap", f"{_CLASSPATH}/application", "application", "config/application"]
        paths = [files.absolute(stem + extension) for stem in stems for extension in EXTENSIONS]
        self._has_resources = any(path.startswith(_CLASSPATH) and files.is_file(path) for path in paths)
        arguments = start.arguments
        if start.program != "java":
            # The image's own script passes this variable to Java.
            arguments = [*container.environment.get("JAVA_OPTS", "").split(), *arguments]
        self._properties = Properties(
            paths,
            lambda path: decode(files.read(path), path) if files.is_file(path) else None,
            arguments,
            container.environment,
        )
        configuration.build(self._properties, str)  # Report errors while the service can still be left out.

    def member(self, home: Home) -> MemberSpec:
        container = self.container
        config = configuration.build(self._properties, lambda resource: home.copy(resource_path(resource, _CLASSPATH)))
        container.notices += [warning.removeprefix(f"{_CLASSPATH}/") for warning in config.warnings]
        settings = {configuration.SAFEGUARDS: str(home.stage.safeguards).lower()}
        if not self._has_resources:
            # The application's name is in the image's jar, which cannot be read.
            settings[configuration.REGISTERS] = "false"
        settings |= {setting.key: setting.value for setting in config.effective}
        for key in [key for key in settings if key.startswith(configuration.ZONE)]:
            settings[key] = ",".join(url for url in settings[key].split(",") if self._may_contact(url, config))
        settings[configuration.ADDRESS] = container.network.address
        command = launcher.quorate("eureka", home.write_properties(eureka.FILE, settings))
        member = home.member(command, {"http": config.port}, config.port)
        return member._replace(
            environment={HOSTS: ",".join(container.host_names)}, credentials=_credentials(config, member.address)
        )

    def _may_contact(self, url: str, config: configuration.EurekaConfig) -> bool:
        """Return whether the URL is kept. Projects often list servers of other deployments."""
        if not url.strip() or (peer := peer_of(url.strip())) not in config.peers:
            return True
        try:
            self.container.require_inside(peer.host, ConfigError(""))
        except ConfigError as error:
            self.container.notices.append(f"a peer is left out: {error.reason}")
            return False
        return True


def _credentials(config: configuration.EurekaConfig, address: str) -> dict[str, str]:
    login = "" if config.login is None else ":".join(quote(part, safe="") for part in config.login) + "@"
    url = f"{login}{address}{config.context_path}/eureka/"
    return {"url": f"http://{url}"} if config.tls is None else {"url": f"https://{url}", "ca": "", "unverified": "yes"}

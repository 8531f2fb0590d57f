"""Reads the settings of a Spring Boot application, and selects a profile with a database that the search has."""

import posixpath
import re
from collections.abc import Mapping, Sequence
from pathlib import PurePosixPath
from typing import Final

from quorate.errors import ConfigError
from quorate.explore.init.libraries import pom
from quorate.explore.init.project import Project, is_test
from quorate.servers.eureka.spring import EXTENSIONS, Properties

_SERVER_URL: Final = re.compile(
    r"(?:jdbc|r2dbc):(?:\w+:)*?(mysql|mariadb|postgres)\w*:(?:\w+:)?//[^/\s]*?(?::(\d{1,5}))?/(\w[\w-]*)"
)
"""Matches the server, the port and the database, also behind a wrapping driver as in ``jdbc:p6spy:mysql:``."""
_USUAL_PROFILES: Final = ("local", "dev", "mysql", "mariadb", "postgres", "postgresql")


class SpringSettings:
    """The settings of one module. A file that it lacks may be in one of the ``shared`` modules.

    Attributes:
        profiles: The profiles to activate, if those that are active by default have no database server.
        server: The server, the port and the database of the data source, if the settings have them.
    """

    def __init__(self, project: Project, module: PurePosixPath, shared: Sequence[PurePosixPath]) -> None:
        self._project = project
        folders = [module / "config", module / "src/main/resources/config", module / "src/main/resources"]
        self._folders = folders + [other / "src/main/resources" for other in shared]
        self._maven: dict[str, str] = {}
        for folder in [*reversed(module.parents), module]:
            if project.has(folder / "pom.xml"):
                self._maven |= project.parse(folder / "pom.xml", _maven_properties) or {}
        self.profiles: list[str] = []
        self._properties = self._load([])
        self.server = _SERVER_URL.match(self._url(self._properties))
        if self._properties and not self.server:
            self._select_profile()

    def get(self, key: str) -> str:
        """Return a property, or an empty string."""
        return self._get(self._properties, key)

    def _select_profile(self) -> None:
        """Replace the active profiles that bring an embedded database with one that brings a server."""
        active = [name.strip() for name in self.get("spring.profiles.active").split(",") if name.strip()]
        without_profile = self._url(self._load(["none"]))
        kept = [name for name in active if self._url(self._load([name])) == without_profile]
        files = [path for path in self._project.files("application-*") if path.parent in self._folders]
        names = [path.stem.removeprefix("application-") for path in files if path.suffix in EXTENSIONS]
        # A profile for production may have the credentials of real services.
        names = [name for name in names if not re.search("prod|prd|live", name) and not is_test(PurePosixPath(name))]
        for name in dict.fromkeys([*_USUAL_PROFILES, *names]):
            properties = self._load([*kept, name])
            if server := _SERVER_URL.match(self._url(properties)):
                self.profiles, self._properties, self.server = [*kept, name], properties, server
                return

    def _load(self, profiles: Sequence[str]) -> Properties | None:
        paths = [str(folder / f"application{suffix}") for folder in self._folders[2::-1] for suffix in EXTENSIONS]
        arguments = [f"--spring.profiles.active={','.join(profiles)}"] if profiles else []
        try:
            properties = Properties(paths, self._read, arguments, {})
        except ConfigError as error:
            self._project.skip(error.file or "Spring's settings", str(error))
            return None
        for setting in properties.unread:
            self._project.skip(f"The source that {setting.key} names", "it is no file of the project")
        return properties

    def _read(self, name: str) -> str | None:
        """Return a file as Maven packages it, with its properties in place of each ``@name@``."""
        path = PurePosixPath(posixpath.normpath(name))
        if path.is_absolute() or ".." in path.parts:
            return None
        others = [folder / path.name for folder in self._folders[3:]] if path.parent == self._folders[2] else []
        for found in filter(self._project.has, [path, *others]):
            return re.sub(r"@([\w.-]+)@", lambda token: self._maven.get(token[1], token[0]), self._project.text(found))
        return None

    def _url(self, properties: Properties | None) -> str:
        """Return the URL of the data source. Libraries for several sources have keys of their own."""
        if properties is None:
            return ""
        others = [each.key for each in properties.unused() if re.search(r"(?i)datasource.*url$|r2dbc\.url$", each.key)]
        return next(filter(None, (self._get(properties, key) for key in ("spring.datasource.url", *others))), "")

    def _get(self, properties: Properties | None, key: str) -> str:
        try:
            found = properties.get(key) if properties else None
        except ConfigError as error:
            self._project.skip(key, str(error))
            return ""
        return found.value if found else ""


def _maven_properties(text: str) -> Mapping[str, str]:
    root = pom(text)
    profiles = root.iterfind("profiles/profile")
    active = [each for each in profiles if each.findtext("activation/activeByDefault", "").strip() == "true"]
    return {each.tag: (each.text or "").strip() for part in (root, *active) for each in part.iterfind("properties/*")}

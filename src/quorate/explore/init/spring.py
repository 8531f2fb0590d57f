"""Recognizes Spring Boot projects that Maven or Gradle builds.

If the active profile has no database server, the scenario selects a profile that has one, but none for production.
"""

import shlex
from pathlib import PurePosixPath
from typing import Final

from quorate.explore.init.draft import Draft, in_folder, quoted
from quorate.explore.init.libraries import libraries, pom
from quorate.explore.init.project import Project, is_test
from quorate.explore.init.spring_settings import SpringSettings

_DOCUMENTS: Final = {"springdoc": "/v3/api-docs", "knife4j-openapi3": "/v3/api-docs", "springfox": "/v2/api-docs"}
"""The path at which each library serves an OpenAPI document."""
_MAIN: Final = r"^[ \t]*@(?:[\w.]+\.)?(SpringBootApplication|SpringCloudApplication)\b"


def recognize(project: Project) -> Draft | None:
    manifests = [path for path in project.files("pom.xml", "build.gradle", "build.gradle.kts") if not is_test(path)]
    mains = [path for path, _ in project.search(_MAIN, "*.java", "*.kt")] if manifests else []
    modules = [each for each in reversed(manifests) if mains and each.parent in mains[0].parents]
    if not modules:
        return None
    root, module = modules[-1].parent, modules[0].parent
    if modules[0].name == "pom.xml":
        tool = "sh mvnw" if project.has(root / "mvnw") and project.has(root / ".mvn") else "mvn"
        is_war = project.parse(modules[0], lambda text: pom(text).findtext("packaging", "").strip()) == "war"
        build, jar = f"{tool} -q -DskipTests package", f"{_folder(module)}target/*.{'war' if is_war else 'jar'}"
    else:
        tool = "sh gradlew" if project.has(root / "gradlew") else "gradle"
        build, jar = f"{tool} -q bootJar", f"{_folder(module)}build/libs/*.jar"
    draft = Draft("Spring Boot", f"java -jar {jar} --server.port=$PORT", libraries(project, manifests))
    draft.build = in_folder(root, build)
    shared = [each.parent for each in manifests if not any(each.parent in main.parents for main in mains)]
    _apply(draft, project, SpringSettings(project, module, shared))
    if any((project.folder / module).glob("build/libs/*-plain.jar")):
        draft.notes.append("build/libs also has a plain jar, which cannot start. In web, name the other jar.")
    draft.note_others(main for main in mains if main != mains[0])
    return draft


def _apply(draft: Draft, project: Project, settings: SpringSettings) -> None:
    if settings.profiles:
        draft.web += " " + shlex.quote(f"--spring.profiles.active={','.join(settings.profiles)}")
    # A project often has the drivers of several databases, but its active settings name only one.
    if settings.server:
        service, port, draft.database = settings.server.groups()
        has_own_port = port not in (None, "3306", "5432") and 0 < int(port) < 1 << 16
        draft.services = [f"{service}:{port}" if has_own_port else service]
    if settings.get("spring.data.redis.sentinel.master") or settings.get("spring.redis.sentinel.master"):
        draft.services = [*draft.services, "sentinel"]
    mode = settings.get("spring.sql.init.mode") or settings.get("spring.datasource.initialization-mode")
    packaged = [path for path in project.files("schema*.sql") if path.parent.match("main/resources")]
    named = settings.get("spring.sql.init.schema-locations") or settings.get("spring.datasource.schema")
    draft.creates_tables = mode.lower() == "always" and bool(named or packaged)
    for library, usual in _DOCUMENTS.items():
        if not draft.openapi and any(library in name for name in draft.libraries):
            keys = ("server.servlet.context-path", "spring.webflux.base-path", "spring.mvc.servlet.path")
            parts = [*map(settings.get, keys), settings.get("springdoc.api-docs.path") or usual]
            draft.openapi = "".join(f"/{part.strip('/')}" for part in parts if part.strip("/"))


def _folder(module: PurePosixPath) -> str:
    return f"{quoted(module)}/" if module.parts else ""

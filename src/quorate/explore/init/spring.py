"""Recognizes Spring Boot projects that Maven or Gradle builds."""

import re
from pathlib import PurePosixPath
from typing import Final

from quorate.explore.init.draft import Draft, in_folder, quoted
from quorate.explore.init.project import Project, is_test

_DOCUMENTS: Final = {"springdoc": "/v3/api-docs", "knife4j-openapi3": "/v3/api-docs", "springfox": "/v2/api-docs"}
"""The path at which each library serves an OpenAPI document."""


def recognize(project: Project) -> Draft | None:
    manifests = project.files("pom.xml", "build.gradle", "build.gradle.kts")
    mains = [
        path
        for path, _ in project.search(r"^@SpringBootApplication", "*Application.java", "*Application.kt", "*App.java")
    ]
    modules = [each for each in reversed(manifests) if mains and each.parent in mains[0].parents]
    if not modules:
        return None
    root, module = modules[-1].parent, modules[0].parent
    if modules[0].name == "pom.xml":
        tool = "sh mvnw" if project.has(root / "mvnw") else "mvn"
        build, jar = f"{tool} -q -DskipTests package", f"{_folder(module)}target/*.jar"
    else:
        tool = "sh gradlew" if project.has(root / "gradlew") else "gradle"
        build, jar = f"{tool} -q bootJar", f"{_folder(module)}build/libs/*.jar"
    settings = [path for path in project.files("application*.y*ml", "application*.properties") if not is_test(path)]
    text = re.sub(r"(?m)^\s*#.*", "", project.text(*settings))
    # A project often has the drivers of several databases, but its settings name only one.
    url = re.search(r"jdbc:(mysql|mariadb|postgres)\w*://[^/\s]*?(?::(\d+))?/([\w-]+)", text)
    draft = Draft("Spring Boot", f"java -jar {jar} --server.port=$PORT", project.text(*manifests))
    draft.build = in_folder(root, build)
    draft.openapi = next((path for library, path in _DOCUMENTS.items() if library in draft.dependencies), "")
    if url:
        draft.services = [url[1] if url[2] in (None, "3306", "5432") else f"{url[1]}:{url[2]}"]
        draft.database = url[3]
    if any((project.folder / module).glob("build/libs/*-plain.jar")):
        draft.notes.append("build/libs also has a plain jar, which cannot start. In web, name the other jar.")
    if len(set(mains)) > 1:
        draft.notes.append(
            f"The project has {len(set(mains))} applications. Add the others that you need under [apps]."
        )
    return draft


def _folder(module: PurePosixPath) -> str:
    return f"{quoted(module)}/" if module.parts else ""

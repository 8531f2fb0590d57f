"""Reads the names of a project's libraries from its manifests, with one parser for each format."""

import ast
import configparser
import re
import tomllib
from collections.abc import Callable, Iterable, Iterator
from pathlib import PurePosixPath
from typing import Final
from xml.etree import ElementTree

from quorate.explore.init.project import Project

_REQUIREMENT: Final = re.compile(r"\s*(?:\w\S*#egg=)?(\w[\w.-]*)\s*(?:\[([^\]]*)\])?")
"""Matches the name and the extras of a Python package (PEP 508). An extra often names the driver."""
_UNUSED_IN_POM: Final = ("dependencyManagement", "pluginManagement", "exclusions")


def libraries(project: Project, manifests: Iterable[PurePosixPath]) -> list[str]:
    """Return the libraries that some files name, in lower case. The project notes each file that is invalid."""
    found = []
    for path in manifests:
        parser = _PARSERS.get(path.name) or _PARSERS[path.suffix]
        found += project.parse(path, parser) or []
    return [name.lower() for name in found]


def _packages(requirements: Iterable[object]) -> list[str]:
    matches = (_REQUIREMENT.match(each.removeprefix("-e ")) for each in requirements if isinstance(each, str))
    return [name.strip() for found in matches if found for name in (found[1], *(found[2] or "").split(",")) if name]


def _requirements(text: str) -> list[str]:
    """Return the packages of a file for pip. Comments and options begin with a sign, so they match no name."""
    return _packages(text.splitlines())


def _pyproject(text: str) -> list[str]:
    root = tomllib.loads(text)
    project, poetry = root.get("project", {}), root.get("tool", {}).get("poetry", {})
    groups = [
        project.get("dependencies", ()),
        poetry.get("dependencies", ()),
        *project.get("optional-dependencies", {}).values(),
        *root.get("dependency-groups", {}).values(),
        poetry.get("dev-dependencies", ()),
        *(group.get("dependencies", ()) for group in poetry.get("group", {}).values()),
        *(each.get("extras", ()) for each in poetry.get("dependencies", {}).values() if isinstance(each, dict)),
    ]
    return _packages(requirement for group in groups for requirement in group)


def _pipfile(text: str) -> list[str]:
    root = tomllib.loads(text)
    return [*root.get("packages", ()), *root.get("dev-packages", ())]


def _setup_cfg(text: str) -> list[str]:
    parser = configparser.ConfigParser(interpolation=None)
    parser.read_string(text)
    extras = parser["options.extras_require"].values() if parser.has_section("options.extras_require") else ()
    return _requirements("\n".join([parser.get("options", "install_requires", fallback=""), *extras]))


def _setup_py(text: str) -> list[str]:
    lists = [node for node in ast.walk(ast.parse(text)) if isinstance(node, ast.List | ast.Tuple)]
    return _packages(item.value for node in lists for item in node.elts if isinstance(item, ast.Constant))


def pom(text: str) -> ElementTree.Element:
    """Return the root of a pom.xml, without the namespaces of its tags. Raises SyntaxError."""
    root = ElementTree.fromstring(text)
    for element in root.iter():
        element.tag = element.tag.rpartition("}")[2]
    return root


def _artifacts(element: ElementTree.Element) -> Iterator[str]:
    if element.tag == "artifactId":
        yield (element.text or "").strip()
    elif element.tag not in _UNUSED_IN_POM and element.findtext("scope", "").strip() != "test":
        for child in element:
            yield from _artifacts(child)


def _gradle(code: str) -> list[str]:
    """Return the coordinates, and the aliases of a version catalog. The file is a program, so this is a pattern."""
    configuration = r"\b(?:implementation|api|runtimeOnly|compile|runtime)\b[ \t(]+(.*)"
    return [name for line in re.findall(configuration, code) for name in re.findall(r"[\w.:-]+", line)]


def _go_mod(text: str) -> list[str]:
    return re.findall(r"(?m)^\s*(?:require\s+)?(\S+/\S+)\s+v\S+(?!\S)(?!.*// indirect)", text)


_PARSERS: Final[dict[str, Callable[[str], list[str]]]] = {
    ".txt": _requirements,
    "pyproject.toml": _pyproject,
    "Pipfile": _pipfile,
    "setup.cfg": _setup_cfg,
    "setup.py": _setup_py,
    "pom.xml": lambda text: list(_artifacts(pom(text))),
    ".gradle": _gradle,
    ".kts": _gradle,
    "go.mod": _go_mod,
    ".prisma": lambda code: re.findall(r'\bprovider\s*=\s*"(\w+)"', code),
}
"""The parser for each name or suffix of a file."""

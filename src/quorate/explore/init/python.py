"""Recognizes Django, FastAPI and Flask projects."""

import os
import re
import shlex
import shutil
from collections.abc import Sequence
from pathlib import PurePosixPath
from typing import Final, NamedTuple

from quorate.explore.init.draft import Draft, in_folder, quoted
from quorate.explore.init.libraries import libraries
from quorate.explore.init.project import Project

_MANIFESTS: Final = ("pyproject.toml", "requirements*.txt", "Pipfile", "setup.py", "setup.cfg")
_INSTALLERS: Final = (
    # The project's file, the program, the command that installs the packages, and the command that runs Python.
    ("uv.lock", "uv", "uv sync --frozen", ".venv/bin/python"),
    ("poetry.lock", "poetry", "poetry install --all-extras", "poetry run python"),
    (
        "requirements.txt",
        "python3",
        "python3 -m venv .venv && .venv/bin/pip install -r requirements.txt",
        ".venv/bin/python",
    ),
)
_WORKERS: Final = (
    # The app's name, a pattern for the source, and the arguments of Python. {module} is the module with the match,
    # and {0} is the match's group.
    ("worker", r"^(\w+) = Celery\(", "-m celery -A {module}:{0} worker --concurrency 1"),
    ("worker", r"^RQ_QUEUES\b", "manage.py rqworker"),
    ("worker", r"huey\.\w*RedisHuey", "manage.py run_huey"),
    ("worker", r"^DRAMATIQ_BROKER\b", "manage.py rundramatiq --processes 1"),
    ("worker", r"^Q_CLUSTER\b", "manage.py qcluster"),
)
_MAIN_MODULES: Final = ("main", "app", "wsgi", "asgi")
_WRITING_TEST: Final = r"(?:client\w*(?:\(\))?|self)\.(?:post|put|patch|delete)\("


class _Application(NamedTuple):
    """A web application, and the folder in which its commands run."""

    framework: str
    root: PurePosixPath
    name: str = ""
    """``module:variable`` or ``module:factory()``, except for Django."""
    others: Sequence[PurePosixPath] = ()
    """The other files that create an application."""


def recognize(project: Project) -> Draft | None:
    application = _django(project) or _find(project, "FastAPI") or _find(project, "Flask")
    if application is None:
        return None
    root = application.root
    build, python = _environment(project, root)
    web, schema = _commands(project, application, python)
    manifests = project.files(*_MANIFESTS)
    manifests += [path for path in project.files("*.txt") if "requirements" in path.parts]
    # The application's own manifests come first, because the first driver selects the database.
    manifests.sort(key=lambda path: root not in path.parents)
    draft = Draft(application.framework, in_folder(root, web), libraries(project, manifests), build=build)
    draft.schema = in_folder(root, schema)
    draft.note_others(application.others)
    for name, pattern, arguments in _WORKERS:
        for path, found in project.search(pattern, "*.py"):
            if root in path.parents:
                command = f"{python} {arguments.format(*found.groups(), module=_module(project, path, root))}"
                draft.workers[name] = in_folder(root, command)
    _add_tests(draft, project, root, python)
    return draft


def _add_tests(draft: Draft, project: Project, root: PurePosixPath, python: str) -> None:
    tests = {path for path, _ in project.search(_WRITING_TEST, "*.py", in_tests=True)}
    tests = {path for path in tests if root in path.parents} or tests
    if not tests:
        return
    folder = PurePosixPath(os.path.relpath(os.path.commonpath([path.parent for path in tests]) or ".", root))
    command = f"{python} -m pytest {quoted(folder)}"
    if draft.framework == "Django":
        if not any(project.search(r"^\s*DJANGO_SETTINGS_MODULE\s*=", "*.ini", "*.toml", "*.cfg")):
            found = re.search(r"""DJANGO_SETTINGS_MODULE["'],\s*["'](\w[\w.]*)""", project.code(root / "manage.py"))
            command += f" --ds {found[1]} -o python_files='test*.py'" if found else ""
        if "pytest-django" not in [name.replace("_", "-") for name in draft.libraries]:
            draft.notes.append("The tests need pytest-django. Install it beside the project's packages.")
    draft.traffic = in_folder(root, command)


def _environment(project: Project, root: PurePosixPath) -> tuple[str, str]:
    """Return the command that installs the project's packages, if that is needed, and the one that runs Python.

    The environment or the lock file may be above the application's folder, as in a workspace.
    """
    folders = [root, *root.parents]
    for python in (folder / name / "bin/python" for folder in folders for name in (".venv", "venv")):
        if project.has(python):
            return "", os.path.relpath(python, root)
    if "VIRTUAL_ENV" not in os.environ and "CONDA_PREFIX" not in os.environ:
        for folder in folders:
            for file, program, build, command in _INSTALLERS:
                if project.has(folder / file) and shutil.which(program):
                    if command.startswith(".venv"):
                        command = os.path.relpath(folder / command, root)
                    # In a member of a workspace, uv installs that member's packages.
                    return in_folder(root if program == "uv" else folder, build), command
    return "", "python3"


def _commands(project: Project, application: _Application, python: str) -> tuple[str, str]:
    """Return the commands for the web app and the migrations."""
    framework, root, name, _ = application
    if framework == "Django":
        return f"{python} manage.py runserver --noreload 127.0.0.1:$PORT", f"{python} manage.py migrate"
    schema = f"{python} -m alembic upgrade head" if project.has(root / "alembic.ini") else ""
    if framework == "FastAPI":
        factory = " --factory" if name.endswith("()") else ""
        return f"{python} -m uvicorn {name.removesuffix('()')}{factory} --port $PORT", schema
    flask = f"FLASK_APP={name.removesuffix('()')} {python} -m flask"
    if project.has(root / "migrations/env.py") and not schema:
        schema = f"{flask} db upgrade"
    return f"{flask} run --no-reload --port $PORT", schema


def _django(project: Project) -> _Application | None:
    for path, _ in project.search("DJANGO_SETTINGS_MODULE|django.core", "manage.py"):
        return _Application("Django", path.parent)
    return None


def _find(project: Project, framework: str) -> _Application | None:
    """Return the application of FastAPI or Flask. It runs in the nearest folder with a manifest or migrations."""
    factories = project.search(r"^def ((?:create|make|get)_app\w*)\(", "*.py")
    made = [(path, found[1]) for path, found in factories if f"{framework}(" in project.code(path)]
    # A factory may need arguments, so a variable that holds its result comes before the factory itself.
    makers = "|".join([framework, *(name for _, name in made)])
    found = [(path, match[1]) for path, match in project.search(rf"^(\w+)(?:: \w+)? = [\w.]*({makers})\(", "*.py")]
    found = found or [(path, f"{name}()") for path, name in made]
    if not found:
        return None
    path, name = min(found, key=lambda each: (each[0].stem not in _MAIN_MODULES, each[1] != "app"))
    roots = {file.parent for file in project.files(*_MANIFESTS, "alembic.ini")}
    # A folder with __init__.py is a package, whose modules import each other through its name.
    roots = {root for root in roots if not project.has(root / "__init__.py")}
    root = next((folder for folder in path.parents if folder in roots), PurePosixPath())
    others = [other for other, _ in found if other != path]
    return _Application(framework, root, f"{_module(project, path, root)}:{name}", others)


def _module(project: Project, path: PurePosixPath, root: PurePosixPath) -> str:
    """Return the name under which a file is imported. ``src`` is a part of it, unless it holds installed packages."""
    parts = PurePosixPath(os.path.relpath(path, root)).with_suffix("").parts
    is_installed = parts[0] == "src" and len(parts) > 2 and not project.has(root / "src/__init__.py")
    is_installed &= any(project.has(root / name) for name in ("pyproject.toml", "setup.py"))
    return shlex.quote(".".join(part for part in parts[is_installed:] if part != "__init__"))

"""Recognizes Django, FastAPI and Flask projects."""

import os
import re
import shlex
import shutil
from pathlib import PurePosixPath
from typing import Final

from quorate.explore.init.draft import Draft, in_folder, quoted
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
_WRITING_TEST: Final = r"(?:client\w*|self)\.(?:post|put|patch|delete)\("


def recognize(project: Project) -> Draft | None:
    manifests = project.files(*_MANIFESTS)
    root = next((path.parent for path in [*manifests, *project.files("manage.py")]), PurePosixPath())
    build, python = _environment(project, root)
    dependencies = project.text(*manifests, *(path for path in project.files("*.txt") if "requirements" in path.parts))
    draft = _django(project, root, python) or _fastapi(project, root, python) or _flask(project, root, python)
    if draft is None:
        return None
    draft.dependencies, draft.build = dependencies, build
    if not draft.schema and project.has(root / "alembic.ini"):
        draft.schema = f"{python} -m alembic upgrade head"
    for name, pattern, arguments in _WORKERS:
        for path, found in project.search(pattern, "*.py"):
            command = f"{python} {arguments.format(*found.groups(), module=_module(path, root))}"
            draft.workers[name] = in_folder(root, command)
    if tests := {str(path.parent) for path, _ in project.search(_WRITING_TEST, "*.py", in_tests=True)}:
        folder = os.path.relpath(os.path.commonpath(tests) or ".", root)
        draft.traffic = f"{python} -m pytest {shlex.quote(folder)}"
        if draft.framework == "Django" and "DJANGO_SETTINGS_MODULE" not in project.text(
            *project.files("*.ini", "*.toml", "*.cfg")
        ):
            for _, found in project.search(r"""DJANGO_SETTINGS_MODULE["'], *["']([\w.]+)""", "manage.py"):
                draft.traffic += f" --ds {found[1]} -o python_files='test*.py'"
        if draft.framework == "Django" and "pytest-django" not in dependencies:
            draft.notes.append("The tests need pytest-django. Install it beside the project's packages.")
    draft.build, draft.schema = in_folder(root, draft.build), in_folder(root, draft.schema)
    draft.web, draft.traffic = in_folder(root, draft.web), in_folder(root, draft.traffic)
    return draft


def _environment(project: Project, root: PurePosixPath) -> tuple[str, str]:
    """Return the command that installs the project's packages, if that is needed, and the one that runs Python."""
    for folder in (root / ".venv", root / "venv", PurePosixPath(".venv")):
        if project.has(folder / "bin/python"):
            return "", os.path.relpath(folder / "bin/python", root)
    if "VIRTUAL_ENV" not in os.environ and "CONDA_PREFIX" not in os.environ:
        for file, program, build, python in _INSTALLERS:
            if project.has(root / file) and shutil.which(program):
                return build, python
    return "", "python3"


def _django(project: Project, root: PurePosixPath, python: str) -> Draft | None:
    for path, _ in project.search("DJANGO_SETTINGS_MODULE|django.core", "manage.py"):
        manage = f"{python} {quoted(PurePosixPath(os.path.relpath(path, root)))}"
        return Draft("Django", f"{manage} runserver --noreload 127.0.0.1:$PORT", "", schema=f"{manage} migrate")
    return None


def _fastapi(project: Project, root: PurePosixPath, python: str) -> Draft | None:
    if app := _application(project, root, "FastAPI"):
        factory = " --factory" if app.endswith("()") else ""
        return Draft("FastAPI", f"{python} -m uvicorn {app.removesuffix('()')}{factory} --port $PORT", "")
    return None


def _flask(project: Project, root: PurePosixPath, python: str) -> Draft | None:
    if app := _application(project, root, "Flask"):
        flask = f"FLASK_APP={app.removesuffix('()')} {python} -m flask"
        schema = f"{flask} db upgrade" if project.has(root / "migrations/env.py") else ""
        return Draft("Flask", f"{flask} run --no-reload --port $PORT", "", schema=schema)
    return None


def _application(project: Project, root: PurePosixPath, framework: str) -> str:
    """Return ``module:variable`` or ``module:factory()`` for the application, or an empty string."""
    for path, found in project.search(rf"^(\w+)(?:: \w+)? = [\w.]*{framework}\(", "*.py"):
        return f"{_module(path, root)}:{found[1]}"
    for path, found in project.search(r"^def ((?:create|make|get)_app\w*)\(", "*.py"):
        if re.search(rf"{framework}\(", project.text(path)):
            return f"{_module(path, root)}:{found[1]}()"
    return ""


def _module(path: PurePosixPath, root: PurePosixPath) -> str:
    parts = PurePosixPath(os.path.relpath(path, root)).with_suffix("").parts
    return shlex.quote(".".join(part for part in parts if part != "__init__").removeprefix("src."))

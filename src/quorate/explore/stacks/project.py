"""Tells the user's own frames from those of libraries, and reads their lines from their files."""

import os
import re
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import Final

from quorate.explore.stacks.frames import CallSite, Frame, Framework, RawFrame, Stack
from quorate.explore.stacks.packages import is_plumbing

_FRAMES_MAX: Final = 3
_LINES_AROUND: Final = 4
_INSTALLED: Final = re.compile(r"/(?:site-packages|dist-packages|lib/python\d[\d.]*)/")
_PACKAGE_PATH: Final = re.compile(r".*/(?:site-packages|dist-packages|node_modules)/(.+)")
_SCRIPT: Final = re.compile(r"\.[cm]?[jt]sx?$")
_NOT_SOURCES: Final = ("node_modules", "target", "build", "venv")
_DISPATCHERS: Final = (
    "asyncio.base_events",
    "asyncio.runners",
    "django.core.handlers.",
    "flask.app",
    "starlette.routing",
    "celery.app.trace",
    "org.springframework.web.servlet.",
    "org.apache.catalina.",
    "express/lib/router/",
    "router/lib/",
    "koa-compose/",
)
"""The modules that call a handler or a task. The user's frames beyond them only pass a request on, or start a loop."""
_PROCEED: Final = "org.springframework.aop.aspectj.MethodInvocationProceedingJoinPoint"
"""The class through which the user's aspect passes a call on."""
_AWAITS_NEXT: Final = re.compile(r"\bawait next\(\)")
"""The line at which a middleware of Node.js passes a request on. An asynchronous stack omits the dispatcher."""
_CALLS_BASE_CLASS: Final = re.compile(r"\bsuper(?:\([^)]*\))?\.")
_SPRING_PROXY: Final = re.compile(r"([\w.]+)\$\$(?:Spring|EnhancerBySpring)CGLIB\$\$\w+")


class SourceFiles:
    """The source files below ``root``, which is the top of the user's project."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._texts: dict[Path, list[str]] = {}

    def call_site(self, stack: Stack) -> CallSite:
        own: list[Frame] = []
        installed: list[Frame] = []
        modules: list[str] = []
        for raw in stack.frames:
            if raw.module.startswith(_DISPATCHERS):
                break
            frame = None if modules[-1:] == [_PROCEED] else self._own_frame(raw)
            if frame and _SCRIPT.search(frame.path) and _AWAITS_NEXT.search(frame.code):
                break
            # A proxy or a view stands for its code only if no frame of that code has been seen.
            if frame and (raw.line or not own):
                own.append(frame)
            elif not own and len(installed) < _FRAMES_MAX and (frame := self._package_frame(raw)):
                installed.append(frame)
            modules.append(raw.module)
        if len(own) > 1 and _CALLS_BASE_CLASS.search(own[0].code):
            del own[0]  # This overrides a method such as ``save``, and its caller has decided to write.
        frameworks = {known for known in Framework for module in modules if module.startswith(known.value)}
        return CallSite(tuple(own[:_FRAMES_MAX]), frozenset(frameworks), () if own else tuple(installed))

    def line(self, path: Path, number: int) -> str:
        return "".join(self._lines(path)[number - 1 : number])

    def _own_frame(self, raw: RawFrame) -> Frame | None:
        if proxy := _SPRING_PROXY.fullmatch(raw.module):
            raw = raw._replace(module=proxy[1], file=f"{proxy[1].rpartition('.')[2]}.java", line=0)
        if raw.file.endswith(".py"):
            path, function = self._python_file(raw), raw.function.rpartition("<locals>.")[2]
            declaration = rf"^\s*class {re.escape(function)}\b"
        elif _SCRIPT.search(raw.file):
            path, function, declaration = None if raw.module else self._in_project(raw.file), raw.function, ""
        else:
            method = re.sub(r"lambda\$(\w+)\$\d+", r"\1", raw.function)
            path, function = self._java_file(raw), f"{raw.module.rpartition('.')[2]}.{method}"
            declaration = rf"^\s*(?!return\b)(?:[\w<>\[\],.?]+ +)+{re.escape(method)}\("
        if path is None:
            return None
        lines = list(enumerate(self._lines(path), 1))
        numbers = [raw.line] if raw.line else [number for number, text in lines if re.match(declaration, text)]
        if len(numbers) != 1 or numbers[0] > len(lines):
            return None
        return Frame(path.relative_to(self._root).as_posix(), numbers[0], function, self._excerpt(path, numbers[0]))

    def _package_frame(self, raw: RawFrame) -> Frame | None:
        if not raw.line or is_plumbing(raw.module):
            return None
        if found := _PACKAGE_PATH.fullmatch(raw.file):
            function = raw.function.rpartition("<locals>.")[2]
            return Frame(found[1], raw.line, function, self._excerpt(Path(raw.file), raw.line))
        is_in_jar = raw.file.endswith((".java", ".kt", ".scala")) and self._java_file(raw) is None
        return Frame(raw.file, raw.line, f"{raw.module}.{raw.function}") if is_in_jar else None

    def _excerpt(self, path: Path, number: int) -> tuple[tuple[int, str], ...]:
        first = max(1, number - _LINES_AROUND)
        return tuple(enumerate(self._lines(path)[first - 1 : number + _LINES_AROUND], first))

    def _python_file(self, raw: RawFrame) -> Path | None:
        if _INSTALLED.search(raw.file) or raw.module.partition(".")[0] == "quorate":
            return None
        return self._in_project(raw.file)

    def _in_project(self, file: str) -> Path | None:
        path = Path(file).resolve()
        return path if path.is_relative_to(self._root) else None

    def _java_file(self, raw: RawFrame) -> Path | None:
        package = re.compile(rf"package +{re.escape(raw.module.rpartition('.')[0])}\s*(?:;|$)")
        paths = [
            path
            for path in self._java_files.get(raw.file, ())
            if "." not in raw.module or any(map(package.match, self._lines(path)))
        ]
        return paths[0] if len(paths) == 1 else None

    @cached_property
    def _java_files(self) -> dict[str, list[Path]]:
        paths = defaultdict(list)
        for path in self._walk():
            paths[path.name].append(path)
        return paths

    def _walk(self) -> Iterator[Path]:
        for folder, subfolders, names in os.walk(self._root):
            is_package = "src" in Path(folder).relative_to(self._root).parts
            subfolders[:] = [name for name in subfolders if name[0] != "." and (is_package or name not in _NOT_SOURCES)]
            yield from (Path(folder, name) for name in names if name.endswith((".java", ".kt")))

    def _lines(self, path: Path) -> list[str]:
        if path not in self._texts:
            self._texts[path] = []
            with suppress(OSError):
                self._texts[path] = path.read_text(encoding="utf-8-sig", errors="replace").split("\n")
        return self._texts[path]

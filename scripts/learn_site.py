"""Builds the folder learn/ of the documentation site: the console's lessons and playgrounds, as static files.

The pages come from the console's own views and templates. A playground runs in Pyodide (see scripts/deps/web).
"""

import asyncio
import io
import json
import subprocess
import sys
import zipfile
from collections.abc import Iterator
from importlib.metadata import distribution
from pathlib import Path

from quorate.console.language import LANGUAGE, _
from quorate.console.query import Query
from quorate.console.rendering import render
from quorate.console.sources import Sources
from quorate.console.views import learn
from quorate.demos import MECHANISMS, page
from quorate.demos.events import LANGUAGES
from quorate.demos.playground import session
from quorate.demos.playground.challenges import MODULES
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment

ROOT = Path(__file__).resolve().parents[1]
SOURCES = ROOT / "src"
STATIC = SOURCES / "quorate/console/static"
PYODIDE = ROOT / ".deps/web/node_modules/pyodide"
DOWNLOADS = ("pyodide.asm.wasm", "python_stdlib.zip", "pyodide-lock.json")
"""The files that Pyodide fetches, by which the page measures its progress."""
SCRIPTS = ("pyodide.mjs", "pyodide.asm.mjs", "package.json")
"""Its other files. The last one names its license and its source."""
VIEWS = {"learn": learn.lessons, "learn/demo": learn.lesson, "learn/playground": learn.playground}
_LIST_MODULES = """
import json, logging, sys
from quorate.demos.playground import session
logging.disable()
session.describe(sys.argv[1])
print(json.dumps({name: getattr(module, "__file__", None) for name, module in sys.modules.items()}))
"""


def file_name(view: str, language: str, name: str = "") -> str:
    """Return the name of the page that stands for a URL of the console."""
    stem = {"learn": "index", "learn/demo": name, "learn/playground": f"{name}-playground"}[view]
    return f"{stem}.zh-CN.html" if language == "zh" else f"{stem}.html"


def archive(name: str) -> bytes:
    """Return the modules that a new process imports to solve a playground's challenges, as a ZIP file."""
    command = [sys.executable, "-c", _LIST_MODULES, name]
    modules = json.loads(subprocess.check_output(command, env={"QUORATE_BUILD": "interpreted"}))
    paths = [SOURCES / "quorate/demos/zh.toml"]
    paths += [Path(file) for module, file in modules.items() if module.partition(".")[0] == "quorate"]
    content = {path.relative_to(SOURCES).as_posix(): path.read_bytes() for path in paths}
    if "h11" in modules:
        wanted = (file for file in distribution("h11").files or () if file.suffix == ".py" or "LICENSE" in file.name)
        content |= {file.as_posix(): file.read_binary() for file in wanted}
    with zipfile.ZipFile(packed := io.BytesIO(), "w") as output:
        for path in sorted(content):
            output.writestr(zipfile.ZipInfo(path), content[path], zipfile.ZIP_DEFLATED)
    return packed.getvalue()


async def _page(view: str, language: str, name: str, download_size: int) -> bytes:
    LANGUAGE.set(language)
    sources = Sources(
        AsyncioEnvironment(asyncio.get_running_loop()), {}, lessons=page.lessons, playgrounds=lambda: session
    )
    site = {
        "home": "../index.html",
        "translation": file_name(view, "en" if language == "zh" else "zh", name),
        "download_size": download_size,
    }
    context = {
        "title": _("Learn"),
        "layout": "standalone.html",
        "site": site,
        "url": lambda view, name="": file_name(view, language, name),
        "static": "static/{}".format,
    }
    found = await VIEWS[view](sources, Query(view, [("name", name)]))
    return render(f"{VIEWS[view].__name__}.html", context | found)


def files() -> Iterator[tuple[str, bytes]]:
    """Yield the path and the content of each file."""
    for path in STATIC.rglob("*"):
        if path.is_file():
            yield f"static/{path.relative_to(STATIC).as_posix()}", path.read_bytes()
    for name in (*DOWNLOADS, *SCRIPTS):
        yield f"python/{name}", (PYODIDE / name).read_bytes()
    pages = [("learn", "", 0), *(("learn/demo", name, 0) for name in MECHANISMS)]
    for name in MODULES:
        yield f"python/{name}.zip", (packed := archive(name))
        size = len(packed) + sum((PYODIDE / each).stat().st_size for each in DOWNLOADS)
        pages.append(("learn/playground", name, size))
    for view, name, size in pages:
        for language in LANGUAGES:
            yield file_name(view, language, name), asyncio.run(_page(view, language, name, size))

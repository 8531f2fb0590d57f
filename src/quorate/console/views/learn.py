"""The Learn section. It runs ``quorate demo``, which has its own servers, and passes the events to ``player.js``.

A console runs demos only if it may change data or inject faults, as that of ``quorate up`` always may. Under
``make up``, the installation of a demo's dependencies is logged to ``console.log`` in the data folder.

A playground needs no process, and no state for each page, because each request has all the moves.
"""

import asyncio
import json
import os
import signal
import subprocess
import tempfile
import time
from collections.abc import Mapping
from typing import Any, Final

from quorate.cluster import console_launcher, launcher
from quorate.cluster.inspection.errors import NotFoundError
from quorate.common.net.http.message import Request, Response, error_response, json_response
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.console.language import LANGUAGE, _
from quorate.console.query import Query
from quorate.console.sources import Sources, require
from quorate.console.views import Context
from quorate.errors import UsageError
from quorate.runtime.process import pdeathsig

_LEASE: Final = 5 * SECOND
"""A run ends if no page has asked for its events for this long. So it survives a reload, but not a closed page."""
_POLL_INTERVAL: Final = 100 * MILLISECOND
_SETUP: Final = "QUORATE_DEMO_SETUP"
"""The environment variable that names a setup program, which takes a demo's name and installs its dependencies."""

_installing = asyncio.Lock()


class DemoRun:
    """One run of a demo, which all pages of that demo share."""

    def __init__(self, name: str) -> None:
        self.state = "running"
        self._output = b""
        self._error = ""
        self._was_left = False
        self._wanted_until = time.monotonic() + _LEASE / SECOND
        self._task = asyncio.create_task(self._run(name))

    def progress(self) -> dict[str, object]:
        """Return the events so far, whether more may follow, the reason if it failed, and whether we have stopped it.

        Each call keeps the run alive for another ``_LEASE``.
        """
        self._wanted_until = time.monotonic() + _LEASE / SECOND
        events = [json.loads(line) for line in self._output.split(b"\n")[:-1]]
        return {
            "events": events,
            "running": self.state != "stopped",
            "installing": self.state == "installing",
            "error": self._error,
            "stopped": self._was_left,
        }

    async def close(self) -> None:
        self._wanted_until = 0
        await self._task

    async def _install(self, name: str) -> None:
        """Run the setup to its end, so that no package is half installed. If it fails, the demo names what it lacks."""
        if program := os.environ.get(_SETUP):
            self.state = "installing"
            async with _installing:
                await asyncio.to_thread(subprocess.call, [program, name], stdin=subprocess.DEVNULL, env=_environment())
            self.state = "running"

    async def _run(self, name: str) -> None:
        try:
            await self._install(name)
            with tempfile.TemporaryFile() as output, tempfile.TemporaryFile() as errors:
                process = _start(name, output.fileno(), errors.fileno())
                while process.returncode is None:
                    await asyncio.sleep(_POLL_INTERVAL / SECOND)
                    if process.poll() is None and time.monotonic() > self._wanted_until:
                        self._was_left = True
                        process.terminate()
                    if not self._was_left:  # The command reports its termination as a failure.
                        self._output = _contents(output.fileno())
                if process.returncode and not self._was_left:
                    reason = _contents(errors.fileno()).decode(errors="replace").strip()
                    self._error = reason or f"quorate demo has ended with status {process.returncode}"
        except OSError as error:
            self._error = f"quorate demo cannot run: {error}"
        finally:
            self.state = "stopped"


def _environment() -> dict[str, str]:
    return {key: value for key, value in os.environ.items() if key != console_launcher.TOKEN}


def _start(name: str, output: int, errors: int) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        launcher.quorate("demo", name, "--json"),
        stdin=subprocess.DEVNULL,
        stdout=output,
        stderr=errors,
        env=_environment(),
        start_new_session=True,
        # After SIGTERM, the command removes its processes and files.
        preexec_fn=pdeathsig.die_with_parent(signal.SIGTERM),
    )


def _contents(descriptor: int) -> bytes:
    """Read a file without moving its offset, because the writing process shares that offset."""
    return os.pread(descriptor, os.fstat(descriptor).st_size, 0)


async def lessons(sources: Sources, query: Query) -> Context:
    return {"lessons": require(sources.lessons)(), "playgrounds": await _playgrounds(sources), "refreshes": False}


async def lesson(sources: Sources, query: Query) -> Context:
    name, known = query.required("name"), require(sources.lessons)()
    if name not in known:
        raise NotFoundError(f"there is no demo {name[:40]!r}, expected one of {', '.join(known)}")
    title = known[name]["title"][LANGUAGE.get()]
    return {
        "title": title,
        "name": name,
        "lesson": json.dumps(known[name]),
        "has_playground": name in await _playgrounds(sources),
        "refreshes": False,
    }


async def _playgrounds(sources: Sources) -> Mapping[str, Mapping[str, Any]]:
    return await asyncio.to_thread(lambda: require(sources.playgrounds)().describe_all())


async def playground(sources: Sources, query: Query) -> Context:
    name, known = query.required("name"), await _playgrounds(sources)
    if name not in known:
        raise NotFoundError(f"there is no playground {name[:40]!r}, expected one of {', '.join(known)}")
    title = _("Playground: {protocol}", protocol=known[name]["title"][LANGUAGE.get()])
    return {"title": title, "name": name, "playground": json.dumps(known[name]), "refreshes": False}


async def replay(sources: Sources, query: Query) -> Response:
    """Respond with the state of the playground ``name`` after ``moves``."""
    load, name, moves = require(sources.playgrounds), query.text("name"), query.text("moves")
    try:
        return json_response(await asyncio.to_thread(lambda: load().replay(name, moves)))
    except UsageError as error:
        return error_response(400, str(error))


def api(sources: Sources, request: Request, query: Query) -> Response:
    """Respond with the progress of the demo ``name``. POST starts it, unless it is running."""
    name = query.text("name")
    run = sources.jobs.get(key := f"demo {name}")
    if request.method == "POST" and (run is None or run.state == "stopped") and name in require(sources.lessons)():
        run = sources.jobs[key] = DemoRun(name)
    if not isinstance(run, DemoRun):
        return json_response({"error": f"the console has no run of the demo {name[:40]!r}"}, 404)
    return json_response(run.progress())

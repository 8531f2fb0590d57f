"""``quorate demo NAME``: shows a consistency mechanism with real processes, and checks the result.

Each demo runs in its own process session and temporary directory. This process only shows the demo's output, and then
kills the demo's processes and removes the directory. So Ctrl-C cannot interrupt a client or the clean-up halfway.
"""

import argparse
import io
import json
import os
import secrets
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from quorate.cli.language import locale_language
from quorate.cluster.data_dir import wait_until_unlocked
from quorate.cluster.services.postgres import find as find_postgres
from quorate.common.extras import importing, install_command
from quorate.common.text_table import table
from quorate.common.time_units import MINUTE, SECOND
from quorate.demos import MECHANISMS, TABLE_MARKER, Mechanism, page
from quorate.demos.events import LANGUAGES, Event, Step, decode, encode, phrase, translate
from quorate.demos.narration import TIMEOUT
from quorate.demos.pager import Pager
from quorate.demos.terminal import BOLD, DIM, EXPLANATION, lines, styled
from quorate.errors import UsageError
from quorate.runtime.disk.secret_files import hide_arguments
from quorate.runtime.process import interpreter, pdeathsig, syscalls
from quorate.runtime.process.tree import signal_group

_ALL: Final = "all"
_OUTBOX: Final = "outbox"
_WITH_POSTGRES: Final = ("optimistic", _OUTBOX)
_TIME_LIMIT: Final = 10 * MINUTE
_SOCKET_ROOM: Final = 64
"""The path length, in bytes, to reserve for a demo's directory and the unix sockets of the clusters in it."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "name",
        metavar="NAME",
        nargs="?",
        default=_ALL,
        choices=(*MECHANISMS, _ALL),
        help=f"one of {', '.join(MECHANISMS)}, or {_ALL} (the default)",
    )
    parser.add_argument("--lang", choices=LANGUAGES, help="the language of the output (default: that of the locale)")
    parser.add_argument(
        "--html",
        metavar="FILE",
        type=Path,
        help="also write the run of one demo as a web page that needs no other file",
    )
    view = parser.add_mutually_exclusive_group()
    view.add_argument("--json", action="store_true", help="print the events of one demo, as one line of JSON each")
    view.add_argument("--step", action="store_true", help="wait for Enter before each step; needs a terminal")
    parser.add_argument(
        "--postgres",
        metavar="ADDRESS",
        default="",
        help="a PostgreSQL database for optimistic and outbox, as a URL or connection string; the demo creates "
        "a schema there, and drops it (default: a temporary server, if PostgreSQL is installed)",
    )


def run(arguments: argparse.Namespace) -> int:
    """Return 0 if every check held, 1 if one did not, or 128 plus the number of the signal that ended the run."""
    if arguments.postgres and arguments.name not in (*_WITH_POSTGRES, _ALL):
        raise UsageError(f"--postgres has no effect on the demo {arguments.name}, expected optimistic, outbox or all")
    if arguments.name == _ALL and (arguments.html or arguments.json):
        raise UsageError(f"--html and --json need the name of one demo, expected one of {', '.join(MECHANISMS)}")
    if arguments.html and (arguments.html.is_dir() or not os.access(arguments.html.parent, os.W_OK)):
        raise UsageError(f"--html {arguments.html} cannot be written, expected a file in a writable directory")
    if arguments.name == _OUTBOX and not arguments.postgres and (lacking := _lacking(_OUTBOX)):
        raise UsageError(f"the demo outbox needs PostgreSQL and its clients: {'; '.join(lacking)}")
    for name, mechanism in MECHANISMS.items():
        if mechanism.client and arguments.name in (name, _ALL):
            with importing("demo", f"the demo {name}"):
                import_module(mechanism.client)
    hide_arguments([arguments.postgres] if arguments.postgres else [])
    language = arguments.lang or locale_language()
    if not isinstance(sys.stdout, io.TextIOWrapper):
        raise UsageError("standard output is closed, expected a terminal, a pipe or a file")
    sys.stdout.reconfigure(errors="replace")
    pager = Pager(language, arguments.step)
    runner = _Runner(pager)
    if arguments.json:
        status = int(_run_one(runner, arguments, arguments.name, _print_json).kind == "failure")
    else:
        status = _narrate(runner, pager, arguments, language)
    return 128 + runner.signal if runner.signal else status


def _print_json(event: Event) -> None:
    sys.stdout.write(encode(event))
    sys.stdout.flush()


def _run_one(runner: _Runner, arguments: argparse.Namespace, name: str, show: Callable[[Event], None]) -> Step:
    """Run a demo, and write its page if ``--html`` is given. Return the step that failed, or else the last check."""
    own_postgres = name in _WITH_POSTGRES and not arguments.postgres and not _lacking(name)
    events = runner.run(MECHANISMS[name], arguments.postgres if name in _WITH_POSTGRES else "", own_postgres, show)
    if arguments.html and not runner.signal:
        try:
            arguments.html.write_text(page.render(name, events, arguments.lang or ""), encoding="utf-8")
        except OSError as error:
            raise UsageError(f"--html {arguments.html} cannot be written: {error.strerror}") from None
    return [event for event in events if isinstance(event, Step) and event.kind in ("check", "failure")][-1]


def _narrate(runner: _Runner, pager: Pager, arguments: argparse.Namespace, language: str) -> int:
    """Run the demos with their output as text, and return 1 if one has failed, or else 0."""

    def show(event: Event) -> None:
        if isinstance(event, Step):
            pager.add(lines(event, language))

    if arguments.step and not pager.stepping:
        pager.add(
            translate(language, "--step needs a terminal for input and output, so this run does not pause.") + "\n"
        )
    for legend in (
        translate(
            language, "Each event has the seconds since the start, and its process. kv/1 → 2 is a message to kv/2."
        ),
        translate(
            language, "✗ is damage that the demo provokes, • an intermediate state, and ✓ a guarantee that held."
        ),
    ):
        pager.add(f"{EXPLANATION}{styled(legend, DIM)}\n")
    rows = [[translate(language, heading) for heading in ("Demo", "Time", "Check", "Result")]]
    status = 0
    epilogue = ""
    for name in MECHANISMS if arguments.name == _ALL else [arguments.name]:
        if name == _OUTBOX and not arguments.postgres and (lacking := _lacking(name)):
            rows.append(
                [name, "", translate(language, "not run"), translate(language, "It needs PostgreSQL; see below")]
            )
            heading = translate(language, "To run the outbox demo:")
            epilogue = f"\n{heading}\n" + "".join(f"    {line}\n" for line in lacking)
            continue
        mechanism, began = MECHANISMS[name], time.monotonic()
        title = styled(f"━━ {translate(language, mechanism.title)} ━━", BOLD)
        pager.add(f"{EXPLANATION}\n{EXPLANATION}{title}\n")
        result = _run_one(runner, arguments, name, show)
        passed = result.kind != "failure"
        verdict = translate(language, "passed" if passed else "FAILED")
        rows.append([name, f"{time.monotonic() - began:.0f} s", verdict, result.text[language]])
        status |= not passed
        files = {"demo": _path(f"demos.{mechanism.demo}"), "source": _path(mechanism.source)}
        reading = translate(language, "Read the demo in {demo}, and the mechanism in {source}", **files)
        runner.show(f"\n{styled(reading, DIM)}\n")
        if runner.signal:
            break
    if arguments.name == _ALL:
        runner.show(f"{EXPLANATION}\n{table(rows)}{epilogue}")
    return status


def _lacking(name: str) -> list[str]:
    """Return installation instructions for anything that is missing to run a demo on its own PostgreSQL server."""
    extras = {"postgres": "psycopg"} | ({"outbox": "confluent_kafka"} if name == _OUTBOX else {})
    lacking = [install_command(extra) for extra, module in extras.items() if not find_spec(module)]
    try:
        find_postgres()
    except UsageError as error:
        lacking.append(str(error))
    return lacking


def _path(module: str) -> Path:
    """Return the file of one of Quorate's modules, relative to the working directory if it is below that."""
    path = page.source_file(module)
    return path.relative_to(Path.cwd()) if path.is_relative_to(Path.cwd()) else path


class _Runner:
    """Runs demos until a signal arrives. ``signal`` is then its number."""

    def __init__(self, pager: Pager) -> None:
        self.signal = 0
        self._pager = pager
        self._group = 0
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT):
            if signal.getsignal(number) != signal.SIG_IGN:
                signal.signal(number, self._interrupt)
        # Ignore Ctrl-Z, which would stop only this process. Stopping the demo's processes too would make the demo
        # exceed its timeouts.
        signal.signal(signal.SIGTSTP, signal.SIG_IGN)

    def _interrupt(self, number: int, frame: object) -> None:
        self.signal = number
        self._kill()

    def _kill(self) -> None:
        """Kill the demo, its helpers and its supervisors. The members of a cluster die with their supervisor."""
        if self._group:
            signal_group(self._group)

    def show(self, text: str) -> None:
        """Print what is left of the last demo's output, and then ``text``."""
        self._pager.add(text)
        while not self.signal and self._pager.advance():
            pass

    def run(
        self, mechanism: Mechanism, postgres: str, own_postgres: bool, show: Callable[[Event], None]
    ) -> list[Event]:
        """Run one demo, ``show`` its events as they come, remove all that it has created, and return the events."""
        module, run_id = f"quorate.demos.{mechanism.demo}", secrets.token_hex(4)
        parent = syscalls.socket_folder_parent(_SOCKET_ROOM)
        with (
            tempfile.TemporaryDirectory(prefix="quorate-demo-", dir=parent) as name,
            open(Path(name, "output.txt"), "ab") as sink,
            open(sink.name, "rb") as output,
        ):
            folder, unread = Path(name), b""
            events: list[Event] = []

            def read() -> None:
                nonlocal unread
                *complete, unread = (unread + output.read()).split(b"\n")
                for event in map(decode, complete):
                    events.append(event)
                    show(event)

            settings = {
                "module": module,
                "id": run_id,
                "postgres": postgres,
                "own_postgres": own_postgres,
            }
            process = subprocess.Popen(
                interpreter.command("-m", "quorate.demos"),
                stdin=subprocess.PIPE,
                stdout=sink,
                env=os.environ | {"TMPDIR": name, "PYTHONSAFEPATH": "1", "PYTHONIOENCODING": "utf-8:replace"},
                start_new_session=True,
                preexec_fn=pdeathsig.die_with_parent(),
            )
            self._group, deadline = process.pid, time.monotonic() + _TIME_LIMIT / SECOND
            try:
                assert process.stdin is not None
                with suppress(BrokenPipeError), process.stdin:
                    process.stdin.write(json.dumps(settings).encode())
                while not self.signal and process.poll() is None and time.monotonic() < deadline:
                    read()
                    self._pager.advance()
            finally:  # Clean up even if printing fails because the reader of standard output has exited.
                self._kill()
                status = process.wait()
                self._group = 0
                for data_dir in folder.glob("*/"):
                    with suppress(FileNotFoundError, NotADirectoryError):
                        wait_until_unlocked(str(data_dir), TIMEOUT / SECOND)
                if postgres and (folder / TABLE_MARKER).exists():
                    import_module("quorate.demos.postgres_ledger").drop(postgres, run_id)
            read()
        if status and not any(isinstance(event, Step) and event.kind == "failure" for event in events):
            reason = phrase("the demo was stopped before its end, with exit status {status}", status=status)
            events.append(Step("failure", reason))
            show(events[-1])
        return events

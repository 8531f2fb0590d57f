"""Records what a real ``quorate`` process executes. ``make coverage`` has every Python process call :func:`start`.

Each process appends to its own journal, one JSON array per line, so the data survive SIGKILL:

- ``["lines", file, [number, ...]]``: from coverage.py's tracer, five times a second. A kill loses the last interval.
- ``["deletion", file, name]``: at once, when a call that :mod:`deletions` finds is made. Line coverage is not enough
  here, because ``[Remove(path) for path in paths]`` counts as executed when ``paths`` is empty.
- ``["option", kind, name]``: an option that the process was started or configured with.
- ``["refused"]``: the process ended with a usage error, so its options do not count.
"""

import atexit
import functools
import json
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from importlib.machinery import ModuleSpec, PathFinder
from itertools import islice
from pathlib import Path
from types import FrameType, ModuleType
from typing import Any

from tests.support.measurement.deletions import OPERATIONS, deletions

PACKAGE = Path(__file__).resolve().parents[3] / "src" / "quorate"
_PROPERTIES = {"zookeeper": "zoo.cfg", "kafka": "server.properties"}
_AUDITED = frozenset({"os.remove", "os.rmdir", "os.rename", "os.truncate", "shutil.rmtree", "shutil.move"})
_SAVE_SECONDS = 0.2


def start(folder: str) -> None:
    """Record into ``folder`` if this process is the program ``quorate``."""
    words = sys.orig_argv[1:]
    while words and words[0].startswith("-"):
        words = words[1:]
    if len(words) > 1 and os.path.basename(words[0]) == "quorate":
        Recorder(folder, words[1])
    elif words[:1] == ["quorate.cluster.owned_supervisor"]:
        Recorder(folder, "up")
    elif words[:1] == ["quorate.cluster.fork_server"]:
        # A recorder's thread also makes it execute its children, which then have their own command's name.
        Recorder(folder, "fork_server")


class Recorder:
    """Records this process, which runs ``quorate COMMAND``. It must be created before the package is imported."""

    def __init__(self, folder: str, command: str) -> None:
        import coverage

        path = f"{folder}/{command}-{os.getpid()}-{time.time_ns()}.jsonl"
        self._journal = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o644)
        self._command = command
        self._written: set[object] = set()
        self._saved: dict[str, set[int]] = {}
        self._hooks: dict[str, dict[str, Callable[..., None]]] = {
            "quorate.common.disk": {f"{name}.__init__": self._operation for name in OPERATIONS},
            "quorate.runtime.disk.file_disk": {"FileDisk.discard": self._operation},
            "quorate.common.properties": {"parse": self._properties},
            "quorate.common.toml": {"Table.__init__": self._table},
            "quorate.servers.sentinel.config.file": {"_Line.__new__": self._directive},
            "quorate.servers.kafka.config.definitions": {"check_topic": self._topic},
            "quorate.cli.main": {"_report": self._error},
        }
        """Hooks by module and function. Each is called with the result and the arguments after the function returns."""
        sys.meta_path.insert(0, self)
        sys.addaudithook(self._audit)
        self._coverage = coverage.Coverage(data_file=None, config_file=False, include=f"{PACKAGE}/*")
        self._start_saving()
        self._coverage.start()
        os.register_at_fork(after_in_child=self._start_saving)
        atexit.register(self._save_lines)

    def _write(self, *entry: object) -> None:
        try:
            os.write(self._journal, json.dumps(entry).encode() + b"\n")
        except OSError:  # a test has limited the size of files
            return

    def _write_once(self, *entry: str) -> None:
        if entry not in self._written:
            self._written.add(entry)
            self._write(*entry)

    # ---- lines

    def _start_saving(self) -> None:
        def save() -> None:
            while True:
                time.sleep(_SAVE_SECONDS)
                self._save_lines()

        threading.Thread(target=save, name="coverage", daemon=True).start()

    def _save_lines(self) -> None:
        # Coverage.save() is not used: it drops the lines that other threads execute while it writes, and a kill
        # in the middle of it damages the database.
        collector: Any = self._coverage._collector
        for file, lines in list(collector.data.items() if collector else ()):
            saved = self._saved.setdefault(file, set())
            if len(lines) > len(saved):
                new = lines - saved
                saved |= new
                self._write("lines", os.path.relpath(file, PACKAGE), sorted(new))

    # ---- hooks

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        """Act as an import finder that installs the hooks of a module as soon as it is loaded."""
        spec = PathFinder.find_spec(name, path) if name in self._hooks else None
        if spec is not None:
            loader: Any = spec.loader
            loader.exec_module = _followed_by(loader.exec_module, self._install)
        return spec

    def _install(self, _: None, module: ModuleType) -> None:
        for path, hook in self._hooks[module.__name__].items():
            *owners, name = path.split(".")
            owner = functools.reduce(getattr, owners, module)
            setattr(owner, name, _followed_by(getattr(owner, name), hook))

    # ---- deletions

    def _audit(self, event: str, _: object) -> None:
        if event in _AUDITED:
            self._deletion(sys._getframe(1))

    def _operation(self, *_: object) -> None:
        self._deletion(sys._getframe(2))

    def _deletion(self, frame: FrameType | None) -> None:
        while frame is not None and not frame.f_code.co_filename.startswith(f"{PACKAGE}/"):
            frame = frame.f_back
        if frame is None or (frame.f_code, frame.f_lasti) in self._written:
            return
        self._written.add((frame.f_code, frame.f_lasti))
        _, line, _, column = next(islice(frame.f_code.co_positions(), frame.f_lasti // 2, None))
        file = Path(frame.f_code.co_filename)
        for deletion in deletions(file):
            if deletion.end == (line, column):
                self._write("deletion", str(file.relative_to(PACKAGE)), deletion.name)

    # ---- options

    def _properties(self, found: Sequence[Any], *_: object) -> None:
        if self._command in _PROPERTIES:
            for setting in found:
                self._write_once("option", _PROPERTIES[self._command], setting.key)

    def _table(self, _: None, table: object, values: dict[str, Any], name: str, file: str) -> None:
        if not name:
            for key in toml_keys(values):
                self._write_once("option", "node.toml", key)

    def _directive(self, line: Any, *_: object) -> None:
        if line.file and line.words:
            self._write_once("option", "sentinel.conf", f"sentinel {line.name}" if line.name else line.words[0])

    def _topic(self, _: None, settings: dict[str, str]) -> None:
        for name in settings:
            self._write_once("option", "topic", name)

    def _error(self, status: int, *_: object) -> None:
        if status == 2:
            self._write("refused")


def _followed_by(function: Callable[..., Any], hook: Callable[..., None]) -> Callable[..., Any]:
    def hooked(*arguments: Any, **named: Any) -> Any:
        result = function(*arguments, **named)
        hook(result, *arguments, *named.values())
        return result

    return hooked


def toml_keys(value: object) -> Iterator[str]:
    """The dotted names of all keys in a TOML value."""
    if isinstance(value, list):
        for item in value:
            yield from toml_keys(item)
    elif isinstance(value, dict):
        for key, item in value.items():
            yield key
            yield from (f"{key}.{below}" for below in toml_keys(item))

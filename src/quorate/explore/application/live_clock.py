"""Moves the clocks of running processes, through the preloaded library in ``live_clock.c``."""

import ctypes
import mmap
import os
import subprocess
import tempfile
import time
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path
from typing import Final

from quorate.common.time_units import DAY, SECOND
from quorate.explore.application.idle import process_tree
from quorate.runtime.process.syscalls import read_procfs

_SOURCE: Final = Path(__file__).with_name("live_clock.c")
_NEVER: Final = 2**63 - 1
_PROBE_SHIFT: Final = 10 * DAY


class _Shared(ctypes.Structure):
    """``struct shared`` in the library."""

    _fields_ = (
        ("wall_offset", ctypes.c_int64),
        ("monotonic_offset", ctypes.c_int64),
        ("horizon", ctypes.c_int64),
        ("moves", ctypes.c_int32),
        ("has_hidden_timer", ctypes.c_int32),
    )


class ClockLibrary:
    """The compiled library. Raises OSError, with the reason, if it cannot be compiled or has no effect."""

    def __init__(self, folder: Path) -> None:
        folder.chmod(0o711)  # If the search runs as root, its SQL servers run as another user.
        self.path = folder / "live_clock.so"
        # This is C23, under the name that the GCC 13 of GitHub's runners knows too.
        options = ["-std=gnu2x", "-O1", "-shared", "-fPIC", "-pthread"]
        command = ["cc", *options, "-o", str(self.path), str(_SOURCE), "-ldl"]
        compiler = subprocess.run(command, capture_output=True, text=True)
        if compiler.returncode:
            errors = [line for line in compiler.stderr.splitlines() if "error" in line]
            raise OSError(f"cc failed: {errors[0] if errors else compiler.stderr.strip()}")
        self.path.chmod(0o755)
        self.announce_move = ctypes.CDLL(str(self.path)).quorate_clock_moved
        clock = _Clock(self)
        clock.move(wall=_PROBE_SHIFT / SECOND)
        probe = subprocess.run(["date", "+%s"], env=os.environ | clock.variables(os.environ), capture_output=True)
        if probe.returncode or int(probe.stdout) < time.time() + _PROBE_SHIFT / SECOND / 2:
            raise OSError("the preloaded library had no effect")


class _Clock:
    """The offsets of one group of processes."""

    def __init__(self, library: ClockLibrary) -> None:
        self._library = library
        descriptor, self.path = tempfile.mkstemp(dir=library.path.parent)
        with open(descriptor, "r+b") as file:
            os.fchmod(descriptor, 0o644)
            file.truncate(ctypes.sizeof(_Shared))
            self._shared = _Shared.from_buffer(mmap.mmap(descriptor, 0))
        self._shared.horizon = _NEVER

    def variables(self, environment: Mapping[str, str]) -> dict[str, str]:
        preloaded = f"{self._library.path} {environment.get('LD_PRELOAD', '')}".strip()
        return {"LD_PRELOAD": preloaded, "QUORATE_CLOCK": self.path}

    @property
    def has_hidden_timer(self) -> bool:
        return bool(self._shared.has_hidden_timer)

    def until_next_timer(self) -> float:
        return float(self._shared.horizon - self._shared.monotonic_offset - time.monotonic_ns()) / SECOND

    def move(self, *, wall: float, monotonic: float = 0.0) -> None:
        self._shared.wall_offset += round(wall * SECOND)
        self._shared.monotonic_offset += round(monotonic * SECOND)
        if monotonic or self._shared.horizon != _NEVER:  # Otherwise no wait is concerned.
            self._shared.horizon = _NEVER
            self._library.announce_move(ctypes.byref(self._shared))


class LocalClocks:
    """An ``interface.Clocks`` for the processes of one application.

    A server's timers fire when silence is skipped, but do not limit a skip. They ignore a shift, which would otherwise
    end the sessions of the apps that keep their time. Only the databases' wall clock follows a shift. Quorate's own
    servers keep theirs, so that Kafka's retention deletes no record that is still to be compared.
    """

    def __init__(self, library: ClockLibrary, apps: Iterable[str]) -> None:
        self._library = library
        self._apps = {app: _Clock(library) for app in apps}
        self._databases, self._own_servers, self._others = _Clock(library), _Clock(library), _Clock(library)
        self._clients = [*self._apps.values(), self._others]
        self._servers = [self._databases, self._own_servers]
        self._lead = 0.0
        self._shifts: dict[_Clock, float] = {}

    def for_servers(self) -> dict[str, str]:
        own = {"QUORATE_FORKED_CLOCK": self._own_servers.path, "QUORATE_CLOCK_TIMERS": "server"}
        return self._databases.variables(os.environ) | own

    def for_commands(self, environment: Mapping[str, str]) -> dict[str, str]:
        """Return an environment that also has the clock of the scenario's commands."""
        return {**environment, **self._others.variables(environment)}

    def for_app(self, name: str, environment: Mapping[str, str]) -> dict[str, str]:
        """Return an environment that also has the clock of an app, or of a helper such as ``http.fake``."""
        return {**environment, **self._apps.get(name, self._others).variables(environment), "QUORATE_CLOCK_TIMERS": "1"}

    def is_loaded_by(self, pids: Iterable[int]) -> bool:
        """Return whether an app's processes have the library. A launcher may have cleared LD_PRELOAD."""
        leaves = [pid for pid in pids if process_tree(pid) == [pid]]
        maps = [text for pid in leaves if (text := read_procfs(f"{pid}/maps"))]
        return bool(maps) and all(str(self._library.path) in text for text in maps)

    @property
    def has_hidden_timer(self) -> bool:
        return any(clock.has_hidden_timer for clock in self._clients)

    def unix_time(self) -> float:
        return time.time() + self._lead + self._shifts.get(self._databases, 0.0)

    def catch_up(self, unix_time: float) -> None:
        seconds = unix_time - self.unix_time()
        if seconds > 0:
            self._lead += seconds
            for clock in *self._clients, *self._servers:
                clock.move(wall=seconds)

    def skip(self, limit: float, *, fires_servers_timers: bool = False) -> float:
        seconds = max(0.0, min(limit, *(clock.until_next_timer() for clock in self._clients)))
        self._lead += seconds
        for clock in self._servers:
            clock.move(wall=seconds, monotonic=seconds if fires_servers_timers else 0.0)
        for clock in self._clients:
            clock.move(wall=seconds, monotonic=seconds)
        return seconds

    def shift(self, apps: Collection[str], seconds: float, *, fires_timers: bool = False) -> None:
        for clock in [self._databases, *(self._apps[app] for app in apps)]:
            clock.move(wall=seconds, monotonic=seconds if fires_timers and clock is not self._databases else 0.0)
            self._shifts[clock] = self._shifts.get(clock, 0.0) + seconds

    def unshift(self) -> None:
        while self._shifts:
            clock, seconds = self._shifts.popitem()
            clock.move(wall=-seconds)

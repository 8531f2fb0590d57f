"""The preloaded library moves the clocks of a running process, and ends its sleeps when they are due."""

import os
import select
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from tests.support.limits import TIMEOUT_S

from quorate.explore.application.live_clock import ClockLibrary, LocalClocks

DAY = 24 * 3600
SLEEPS = {
    "sleep": "time.sleep(DAY)",
    "lock": "threading.Event().wait(DAY)",
    "select": "select.select([], [], [], DAY)",
    "poll": "select.poll().poll(DAY * 1000)",
    "asyncio": "asyncio.run(asyncio.sleep(DAY))",
    "blocked signals": "signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals()); time.sleep(DAY)",
    "forked child": "time.sleep(0.001); os.fork() and (os.wait(), os._exit(0)); time.sleep(DAY)",
    "another program": "os.system(f'sleep {DAY}')",
}


@pytest.fixture(scope="module")
def library(tmp_path_factory: pytest.TempPathFactory) -> ClockLibrary:
    if not shutil.which("cc"):
        pytest.skip("needs a C compiler")
    return ClockLibrary(tmp_path_factory.mktemp("clock"))


@contextmanager
def running(clocks: LocalClocks, code: str) -> Iterator[subprocess.Popen[str]]:
    script = f"import asyncio, os, select, signal, sys, threading, time\nDAY = {DAY}\n{code}"
    environment, pipe = clocks.for_app("app", os.environ), subprocess.PIPE
    with subprocess.Popen([sys.executable, "-uc", script], env=environment, stdin=pipe, stdout=pipe, text=True) as app:
        try:
            yield app
        finally:
            app.kill()


def skip_until_output(clocks: LocalClocks, app: subprocess.Popen[str], *, fires_servers_timers: bool = False) -> str:
    assert app.stdout is not None
    deadline = time.monotonic() + TIMEOUT_S
    while not select.select([app.stdout], [], [], 0.01)[0]:
        assert time.monotonic() < deadline, "the sleep did not end"
        clocks.skip(DAY / 4, fires_servers_timers=fires_servers_timers)
    return app.stdout.readline()


@pytest.mark.parametrize("name", SLEEPS)
def test_a_sleep_ends_once_its_time_is_skipped(library: ClockLibrary, name: str) -> None:
    clocks = LocalClocks(library, ["app"])
    with running(clocks, f"began = time.monotonic()\n{SLEEPS[name]}\nprint(time.monotonic() - began)") as app:
        assert float(skip_until_output(clocks, app)) >= DAY


@pytest.mark.parametrize("code", ["signal.alarm(DAY)", "signal.setitimer(0, DAY)", "os.system('timeout 9 sleep 0.1')"])
def test_a_timer_of_the_kernel_is_reported(library: ClockLibrary, code: str) -> None:
    clocks = LocalClocks(library, ["app"])
    with running(clocks, code) as app:
        assert app.wait(TIMEOUT_S) == 0
    assert clocks.has_hidden_timer


@pytest.mark.parametrize("is_forked", [False, True])
def test_the_timer_of_a_server_fires_only_on_request(library: ClockLibrary, is_forked: bool) -> None:
    clocks = LocalClocks(library, ["app"])
    environment, code = os.environ | clocks.for_servers(), f"import signal, time; signal.alarm({2 * DAY}); print()"
    if is_forked:  # The fork server starts without the variables of a cluster.
        del environment["QUORATE_CLOCK"]
        code = f"import os; os.fork() and (os.wait(), os._exit(0)); {code}"
    shifted_days = 10_000  # The skips go on while the server is stalled, but cannot add up to this within TIMEOUT_S.
    command = [sys.executable, "-uc", f"{code}; time.sleep({DAY}); print(time.time())"]
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True, process_group=0) as server:
        try:
            assert server.stdout is not None
            server.stdout.readline()
            clocks.shift(["app"], shifted_days * DAY, fires_timers=True)
            assert clocks.skip(2 * DAY) == 2 * DAY
            assert not select.select([server.stdout], [], [], 0.2)[0]
            days_ahead = (float(skip_until_output(clocks, server, fires_servers_timers=True)) - time.time()) / DAY
        finally:
            os.killpg(server.pid, signal.SIGKILL)
    assert (days_ahead < shifted_days) is is_forked  # Only the databases follow a shift.
    assert not clocks.has_hidden_timer


@pytest.mark.compat
def test_librdkafka_waits_on_the_moved_clock(library: ClockLibrary) -> None:
    clocks = LocalClocks(library, ["app"])
    clocks.shift(["app"], DAY)
    with running(clocks, "import confluent_kafka\nconfluent_kafka.Producer({}).poll(0.2)\nprint(time.time())") as app:
        assert float(app.communicate(timeout=TIMEOUT_S)[0]) > time.time() + DAY / 2


def test_only_the_wall_clock_goes_back(library: ClockLibrary) -> None:
    clocks = LocalClocks(library, ["app"])
    with running(clocks, "for _ in sys.stdin: print(time.time(), time.monotonic())") as app:

        def days_ahead() -> tuple[int, int]:
            assert app.stdin is not None
            assert app.stdout is not None
            print(file=app.stdin, flush=True)
            wall, monotonic = map(float, app.stdout.readline().split())
            return round((wall - time.time()) / DAY), round((monotonic - time.monotonic()) / DAY)

        assert days_ahead() == (0, 0)
        assert clocks.is_loaded_by([app.pid])
        clocks.shift(["app"], 2 * DAY)
        clocks.shift(["app"], DAY, fires_timers=True)
        assert days_ahead() == (3, 1)
        clocks.unshift()
        assert days_ahead() == (0, 1)


def test_without_a_compiler_the_reason_is_raised(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(OSError, match="cc"):
        ClockLibrary(tmp_path)

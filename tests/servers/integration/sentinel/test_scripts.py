"""Sentinel scripts as real processes: arguments, retries, the time limit, the queue, and descriptor inheritance."""

import asyncio
import socket
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import uvloop
from tests.support.limits import TIMEOUT_S

from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.process.programs import Programs
from quorate.servers.sentinel.config.debug_parameters import DebugParameters
from quorate.servers.sentinel.server.scripts import QUEUED_MAX, RUNNING_MAX, ScriptQueue

pytestmark = pytest.mark.slow


class Bench:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.loop = uvloop.new_event_loop()
        self.events: list[str] = []
        self.parameters = DebugParameters()
        self.parameters.script_retry_delay = 1
        self.scripts = ScriptQueue(
            AsyncioEnvironment(self.loop),
            Programs(self.loop),
            lambda event, text, level: self.events.append(f"{event} {text}"),
            self.parameters,
        )

    def script(self, text: str) -> str:
        path = self.folder / "script.sh"
        path.write_text(f"#!/bin/sh\ncd {self.folder}\n{text}\n")
        path.chmod(0o755)
        return str(path)

    def until(self, condition: Callable[[], object]) -> None:
        deadline = time.monotonic() + TIMEOUT_S
        while not condition():
            assert time.monotonic() < deadline, self.events
            self.loop.run_until_complete(asyncio.sleep(0.002))

    def done(self) -> None:
        self.until(lambda: not self.scripts.jobs)


@pytest.fixture
def bench(tmp_path: Path) -> Iterator[Bench]:
    made = Bench(tmp_path)
    yield made
    made.scripts.stop()
    made.loop.close()


def test_script_gets_its_arguments_and_inherits_no_socket(bench: Bench) -> None:
    with socket.socket() as held:
        held.set_inheritable(True)
        bench.scripts.schedule(bench.script('echo "$1|$2" > said; ls -l /proc/$$/fd > open'), ["+odown", "master m 1"])
        bench.done()
    assert (bench.folder / "said").read_text() == "+odown|master m 1\n"
    assert "socket" not in (bench.folder / "open").read_text()
    assert [event.split()[0] for event in bench.events] == ["+script-child", "-script-child"]


def test_only_exit_status_1_and_signals_are_retried(bench: Bench) -> None:
    path = bench.script('echo x >> tries; case $(wc -l < tries) in 1) exit 1;; 2) kill -9 $$;; 3) exit "$1";; esac')
    bench.scripts.schedule(path, ["3"])
    bench.done()
    assert (bench.folder / "tries").read_text() == "x\n" * 3
    assert bench.events[-1] == f"-script-error {path} 0 3"


def test_missing_script_is_reported(bench: Bench) -> None:
    bench.scripts.schedule("/nowhere", [])
    bench.done()
    assert bench.events[-1] == "-script-error /nowhere 0 2"


def test_hanging_script_is_killed_and_dropped_after_ten_attempts(bench: Bench) -> None:
    bench.parameters.script_max_runtime = 1
    path = bench.script("exec sleep 1000")
    bench.scripts.schedule(path, [])
    bench.done()
    assert sum(event.startswith("-script-timeout") for event in bench.events) == 10
    assert bench.events[-1] == f"-script-error {path} 9 0"


def test_concurrency_is_limited_and_a_full_queue_drops_the_oldest(bench: Bench) -> None:
    path = bench.script('while ! [ -e go ]; do sleep 0.01; done; echo "$1" >> said')
    for number in range(QUEUED_MAX + 1):
        bench.scripts.schedule(path, [str(number)])
    assert (len(bench.scripts.jobs), bench.scripts.running) == (QUEUED_MAX, RUNNING_MAX)
    bench.until(lambda: sum(job.process_id > 0 for job in bench.scripts.jobs) == RUNNING_MAX)
    first, last = bench.scripts.pending()[0], bench.scripts.pending()[-1]
    assert list(first) == ["argv", "flags", "pid", "run-time", "retry-num"]
    assert (first["flags"], first["retry-num"]) == ("running", 1)
    assert (last["argv"], last["flags"], last["run-delay"]) == ([path, str(QUEUED_MAX)], "scheduled", 0)
    (bench.folder / "go").touch()
    bench.done()
    executed = {int(line) for line in (bench.folder / "said").read_text().split()}
    assert executed == set(range(QUEUED_MAX + 1)) - {RUNNING_MAX}

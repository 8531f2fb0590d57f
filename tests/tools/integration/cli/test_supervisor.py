"""The supervisor with real processes: start, failure detection, restart and shutdown."""

import os
import re
import select
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import psutil
import pytest
from tests.support.limits import TIMEOUT_S

pytestmark = pytest.mark.slow


class Platform:
    """A running platform.py, whose standard error is read incrementally."""

    def __init__(self, folder: Path, behaviours: list[str], stop_seconds: float = 10.0) -> None:
        self.folder = folder
        self.process = subprocess.Popen(
            [sys.executable, str(Path(__file__).with_name("platform.py")), str(folder), str(stop_seconds), *behaviours],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )
        self.output = ""

    def wait_ready(self) -> None:
        assert self.process.stdout is not None
        assert self.process.stdout.readline() == b"ready\n"

    def wait_output(self, pattern: str, times: int = 1) -> list[str]:
        """Read standard error until ``pattern`` has matched ``times`` times. Return the matches."""
        assert self.process.stderr is not None
        deadline = time.monotonic() + TIMEOUT_S
        while len(found := re.findall(pattern, self.output)) < times:
            assert select.select([self.process.stderr], [], [], deadline - time.monotonic())[0], self.output
            data = os.read(self.process.stderr.fileno(), 65536)
            assert data, f"ended without {pattern!r}: {self.output}"
            self.output += data.decode()
        return found

    def members(self) -> list[psutil.Process]:
        return psutil.Process(self.process.pid).children()

    def member(self, number: int) -> psutil.Process:
        """Find a running member by its log. ``members`` is ordered by process ID, and those IDs wrap around."""
        log = str(self.folder / str(number) / "log")
        (found,) = [member for member in self.members() if any(file.path == log for file in member.open_files())]
        return found

    def end(self, number: signal.Signals = signal.SIGTERM) -> tuple[int, str]:
        """Send a signal and wait. Return the exit status and the whole standard error."""
        self.process.send_signal(number)
        return self.ended()

    def ended(self) -> tuple[int, str]:
        _, err = self.process.communicate(timeout=TIMEOUT_S)
        return self.process.returncode, self.output + err.decode()


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Callable[..., Platform]]:
    started: list[Platform] = []

    def starter(*behaviours: str, stop_seconds: float = 10.0) -> Platform:
        platform = Platform(tmp_path, list(behaviours), stop_seconds)
        started.append(platform)
        return platform

    yield starter
    for platform in started:
        if platform.process.poll() is None:
            platform.process.kill()
        platform.process.communicate()


def wait_gone(processes: list[psutil.Process]) -> None:
    _, alive = psutil.wait_procs(processes, timeout=TIMEOUT_S)
    assert alive == []


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGHUP])
def test_signal_stops_all_members(start: Callable[..., Platform], number: signal.Signals) -> None:
    platform = start("serving", "serving", "serving")
    platform.wait_ready()
    members = [platform.member(number) for number in (1, 2, 3)]
    assert len(platform.members()) == 3
    status, output = platform.end(number)
    assert status == 0
    # After a slow start, an earlier table lists the members too.
    _, _, output = output.partition("a test: 3 of 3 serve")
    assert output.count(" leader ") == 3
    assert all(re.search(rf"member/{n} +{member.pid} ", output) for n, member in enumerate(members, 1))
    wait_gone(members)


def test_member_that_served_is_always_restarted_at_once(start: Callable[..., Platform]) -> None:
    platform = start("serving", "serving")
    platform.wait_ready()
    known = {member.pid for member in platform.members()}
    for times in range(1, 6):
        victim = max(platform.members(), key=psutil.Process.create_time)
        victim.kill()
        platform.wait_output(
            r"member/\d was killed by SIGKILL and starts again at once; its log ends with: serving\n", times
        )
        # A member that stalls causes further tables, so only one that follows this kill counts.
        platform.wait_output(r"(?s)was killed by SIGKILL.*?a test: 2 of 2 serve", times)
        known |= {member.pid for member in platform.members()}
        assert len(known) == 2 + times
    last = platform.members()
    assert platform.end()[0] == 0
    wait_gone(last)


def test_configuration_error_stops_all_members(start: Callable[..., Platform]) -> None:
    platform = start("serving", "mistaken")
    status, output = platform.ended()
    assert status == 1
    log = platform.folder / "2/log"
    assert output.endswith(
        f"error: member/2 does not start; its log {log} ends with: member: the configuration is wrong\n"
    )


def test_crash_loop_is_given_up_after_backoff(start: Callable[..., Platform]) -> None:
    platform = start("crashing", "serving")
    status, output = platform.ended()
    assert status == 1
    delays = re.findall(
        r"member/1 ended with status 1 and starts again in (\S+) s; its log ends with: member: it broke", output
    )
    assert delays == ["0.1", "0.2", "0.4", "0.8"]
    assert "error: member/1 does not start" in output


def test_member_that_ignores_sigterm_is_killed(start: Callable[..., Platform]) -> None:
    platform = start("stubborn", "serving", stop_seconds=3.0)
    platform.wait_ready()
    members = platform.members()
    status, output = platform.end()
    assert status == 0
    assert output.endswith("member/1 did not end within 3 s and is killed\n")
    wait_gone(members)


@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux's parent-death signal")
def test_members_end_with_a_killed_supervisor(start: Callable[..., Platform]) -> None:
    platform = start("serving", "stubborn")
    platform.wait_ready()
    members = platform.members()
    assert len(members) == 2
    platform.member(1).suspend()
    platform.process.kill()
    wait_gone(members)


def test_a_member_that_hangs_is_shown(start: Callable[..., Platform]) -> None:
    platform = start("serving", "serving")
    platform.wait_ready()
    stopped = platform.member(1)
    stopped.suspend()
    platform.wait_output(r"member/1 .* not answering ")
    stopped.resume()
    platform.wait_output(r"a test: 2 of 2 serve", times=2)
    assert platform.end()[0] == 0


def test_slow_start_shows_pending_members(start: Callable[..., Platform]) -> None:
    platform = start("serving", "electing")
    platform.wait_output(r"a test: 1 of 2 serve\n")
    platform.wait_output(r"member/1 .* leader ")
    platform.wait_output(r"member/2 .* electing ")
    platform.process.terminate()
    out, _ = platform.process.communicate(timeout=TIMEOUT_S)
    assert (platform.process.returncode, out) == (0, b"")

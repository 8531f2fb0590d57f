"""An imitated crash gives the same verdict as a real one, and a later clock leaves no trace in the next run."""

import tempfile
from pathlib import Path

import pytest
from tests.explore.support.scenarios import SERIAL, explore, replay, write

from quorate.explore.experiments.failed_request import REFUSAL
from quorate.explore.experiments.kill import KILL_BEFORE

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("option", "keys", "starts"), [("", "", 1), ("--real-restarts", "", 2), ("", "check = 'true'", 2)]
)
def test_a_crash_is_imitated_unless_a_check_could_see_more_than_the_data(
    tmp_path: Path, option: str, keys: str, starts: int
) -> None:
    scenario = write(tmp_path, "echo >>starts; @ serve_http mark $PORT", "@ post", SERIAL + keys)
    assert "1 passed" in explore(scenario, 0, replay(KILL_BEFORE, "redis SET done"), *option.split())
    assert len((tmp_path / "starts").read_text()) == starts


def test_a_finding_is_confirmed_with_a_real_crash(tmp_path: Path) -> None:
    scenario = write(tmp_path, "echo >>starts; @ serve_http transfer $PORT", "@ post", SERIAL)
    assert "FINDING 1" in explore(scenario, 1, replay(KILL_BEFORE, "redis SET bob"))
    assert len((tmp_path / "starts").read_text()) == 2


def test_a_file_in_scratch_does_not_keep_a_later_time(tmp_path: Path) -> None:
    scenario = write(tmp_path, "@ serve_with_schedule $PORT", "@ post", "quiet = 0.2\nraces = false")
    assert "1 passed after recovery" in explore(scenario, 0, replay(REFUSAL, "redis SET bob"))


@pytest.mark.parametrize("name", ["a b", "a:b"])
def test_the_clock_library_and_scratch_work_with_any_tmpdir(tmp_path: Path, name: str) -> None:
    app = "cat /proc/self/maps >$SCRATCH/maps && grep -q live_clock.so $SCRATCH/maps && @ serve_http mark $PORT"
    scenario = write(tmp_path, app, "@ post", SERIAL)
    # pytest's own folders are too long for unix sockets, so the search would not use them anyway.
    with tempfile.TemporaryDirectory(prefix=name, dir="/tmp") as folder:
        output = explore(scenario, 0, replay(KILL_BEFORE, "redis SET done"), TMPDIR=folder)
    assert "cannot move running clocks" not in output

"""A test compares with the recording without starting the original, and a check notices an outdated recording."""

import subprocess
import sys
from pathlib import Path

import pytest
from tests.support.processes import ROOT

pytestmark = pytest.mark.slow

TESTS = """
import os
from contextlib import nullcontext
import pytest
from tests.support.recordings import Original

def expected(name):
    return {"name": name, "rows": [(number, b"\\xff", None) for number in range(20)], "version": "1"}

@pytest.fixture(scope="module")
def original(recording):
    with Original(recording, lambda: nullcontext(os.environ["VERSION"])) as found:
        yield found

@pytest.mark.parametrize("name", os.environ["NAMES"].split())
def test_same(original, name):
    assert original.responses(lambda version: expected(name) | {"version": version}) == expected(name)
    assert original.responses(lambda version: [name]) == [name]
"""


def run(folder: Path, *options: str, names: str = "a b", **variables: str) -> str:
    """Run the tests. The original can start only if VERSION is given."""
    (folder / "test_same.py").write_text(TESTS)
    return subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "--disable-warnings", "-p", "tests.support.recordings", *options],
        cwd=folder,
        env={"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "NAMES": names, **variables},
        capture_output=True,
        text=True,
    ).stdout


def test_recording_replaces_the_original_until_the_original_changes(tmp_path: Path) -> None:
    assert "has no entry for test_same[a]: run `make record ARGS=test_same.py`" in run(tmp_path)
    assert "2 passed" in run(tmp_path, "--originals=record", VERSION="1")
    assert "2 passed" in run(tmp_path)
    assert "2 passed" in run(tmp_path, "--originals=check", VERSION="1")
    assert "the original differs from" in run(tmp_path, "--originals=check", VERSION="2")
    assert "2 failed" in run(tmp_path, VERSION="2", QUORATE_SOAK_MINUTES="1")


def test_only_a_run_of_the_whole_file_drops_entries(tmp_path: Path) -> None:
    recording = tmp_path / "recordings" / "test_same.txt"
    run(tmp_path, "--originals=record", VERSION="1")
    whole = recording.read_text()
    run(tmp_path, "--originals=record", "test_same.py::test_same[b]", VERSION="1")
    assert recording.read_text() == whole
    run(tmp_path, "--originals=record", names="a", VERSION="1")
    assert recording.read_text() == whole.partition("\n### test_same[b]")[0]

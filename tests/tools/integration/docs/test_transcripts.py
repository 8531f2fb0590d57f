"""Follows the guides as a reader would: saves the files that a page shows, and runs its commands in a shell.

A code block is a file if its first line is a comment with the file's name. A ``console`` block is a transcript: one
command, and lines that it must print in this order. In those lines, ``…`` stands for any text.
"""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

import pytest
import yaml
from tests.support import databases
from tests.support.processes import ROOT, free_ports
from tests.support.snippets import DOCS, snippet

pytestmark = pytest.mark.slow

_FILE = re.compile(r"```\w+\n(# ([\w/]+\.\w+)\n.*?)```", re.DOTALL)
_TRANSCRIPT = re.compile(r"```console\n\$ (.*?)```", re.DOTALL)


class Reader:
    """A folder with the files of one page. ``replacements`` maps the page's ports and paths to this machine's."""

    def __init__(self, page: str, folder: Path, replacements: Mapping[str, object] | None = None) -> None:
        text = (DOCS / page).read_text(encoding="utf-8")
        if replacements:
            text = re.sub("|".join(map(re.escape, replacements)), lambda shown: str(replacements[shown[0]]), text)
        for code, name in _FILE.findall(text):
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).write_text(code, encoding="utf-8")
        self._folder = folder
        self.transcripts: list[str] = _TRANSCRIPT.findall(text)

    def run(self, transcript: str, status: int = 0) -> str:
        """Run the command of a transcript, check its exit status and its output, and return the output."""
        command, *shown = transcript.splitlines()
        done = subprocess.run(
            ["bash", "-c", command], cwd=self._folder, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        )
        assert done.returncode == status, done.stdout
        assert "Traceback" not in done.stdout, done.stdout
        remaining = iter(done.stdout.splitlines())
        for expected in shown:
            pattern = ".+".join(map(re.escape, expected.split("…")))
            assert any(re.fullmatch(pattern, line) for line in remaining), f"no {expected!r} in:\n{done.stdout}"
        return done.stdout

    def run_all(self) -> None:
        assert self.transcripts
        for transcript in self.transcripts:
            self.run(transcript)


@pytest.fixture(autouse=True)
def programs(monkeypatch: pytest.MonkeyPatch) -> None:
    if reason := databases.why_no_postgres() or databases.why_no_mariadb():
        pytest.skip(reason)
    folders = (os.path.dirname(sys.executable), str(databases.INSTALLED / "mariadb/bin"))
    monkeypatch.setenv("PATH", os.pathsep.join((*folders, databases.path_with_postgres())))
    monkeypatch.setenv("no_proxy", "127.0.0.1")


def test_run(tmp_path: Path) -> None:
    Reader("testing/run.md", tmp_path).run_all()


def test_faults(tmp_path: Path) -> None:
    assert "2 passed" in Reader("testing/faults.md", tmp_path).run("pytest -q test_retry.py test_coordinator.py")


def test_libraries(tmp_path: Path) -> None:
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    Reader("fix/libraries.md", tmp_path).run_all()


@pytest.mark.compat
@pytest.mark.usefixtures("mysql_on_path")
def test_mysql(tmp_path: Path) -> None:
    Reader("testing/databases.md", tmp_path).run_all()


def test_compose(tmp_path: Path) -> None:
    database, cache = free_ports(2)
    Reader("testing/compose.md", tmp_path, {"15432": database, "16379": cache}).run_all()


def test_recovery(tmp_path: Path) -> None:
    shutil.copy(ROOT / "examples/transactions/crash_and_recover.py", tmp_path)
    Reader("fix/transactions-recovery.md", tmp_path).run_all()


def test_participants(tmp_path: Path) -> None:
    for name in "folder.py", "test_folder.py":
        shutil.copy(ROOT / "examples" / name, tmp_path)
    Reader("internals/extending.md", tmp_path, {"PATH/TO/CLONE": ROOT}).run_all()


def test_traffic_finds_the_bug(tmp_path: Path) -> None:
    reader = Reader("search/requests.md", tmp_path)
    reader.run(reader.transcripts[0], status=1)


@pytest.mark.soak
@pytest.mark.timeout(1200)
def test_traffic_accepts_the_fix(tmp_path: Path) -> None:
    reader = Reader("search/requests.md", tmp_path)
    search, check_fix = reader.transcripts
    reader.run(search, status=1)
    reports, _, keep, kept_test = Reader("search/ci.md", tmp_path).transcripts
    reader.run(reports, status=1)
    assert {report.suffix for report in tmp_path.glob("report.*")} == {".html", ".xml", ".sarif", ".json"}
    Reader("reference/reports.md", tmp_path).run_all()
    reader.run(keep)
    reader.run(kept_test, status=1)

    app, fix = tmp_path / "likes.py", snippet("search/requests.md", "likes = likes + 1")
    app.write_text(re.sub(r"\[likes\] = .*\n.*\n", fix, app.read_text()))
    tests = (tmp_path / "tests").rename(tmp_path / "away")  # The recording replaces the tests.
    reader.run(check_fix)
    tests.rename(tmp_path / "tests")
    reader.run(kept_test)


@pytest.mark.soak
@pytest.mark.timeout(1200)
def test_traffic_in_ci_passes_with_a_known_finding(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    reader = Reader("search/requests.md", tmp_path)
    _, update_baseline, *_ = Reader("search/ci.md", tmp_path).transcripts
    reader.run(update_baseline)

    job = yaml.safe_load((ROOT / "examples/github_workflow.yml").read_text())["jobs"]["explore"]
    action = yaml.safe_load((ROOT / "action.yml").read_text())
    (search,) = [step for step in action["runs"]["steps"] if step.get("id") == "search"]
    (tmp_path / "search.sh").write_text(search["run"])
    runner = tmp_path_factory.mktemp("runner")
    (runner / "quorate").symlink_to(sys.prefix)
    monkeypatch.setenv("GITHUB_REF", "refs/heads/main")
    monkeypatch.setenv("RUNNER_TEMP", str(runner))
    monkeypatch.setenv("GITHUB_OUTPUT", str(runner / "outputs"))
    inputs = {name: each["default"] for name, each in action["inputs"].items()} | job["steps"][-2]["with"]
    shards, outputs = job["strategy"]["matrix"]["shard"], []
    for shard in shards:
        for name, value in inputs.items():
            variable = f"INPUT_{name.upper().replace('-', '_')}"
            monkeypatch.setenv(variable, value.replace("${{ matrix.shard }}", str(shard)))
        outputs.append(reader.run("bash -eo pipefail search.sh"))
    assert any("1 known" in output for output in outputs), outputs
    assert (runner / "outputs").read_text().count("finished=true") == len(shards)
    assert {report.suffix for report in runner.glob("quorate-reports.*/*")} == {".html", ".json", ".sarif"}

"""A finding that ``--keep`` has saved fails while its bug exists, and passes after its fix."""

import subprocess
import sys
from pathlib import Path

import pytest
from tests.explore.support.scenarios import QUICK, environment, explore

pytestmark = pytest.mark.slow

PROGRAM = """
import os, sys, redis
from http.server import BaseHTTPRequestHandler, HTTPServer
keys = redis.from_url(os.environ["REDIS_URL"])
class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        if self.path == "/like" and os.environ.get("FIXED"):
            keys.incr("likes")
        else:
            keys.set(self.path[1:] + "s", int(keys.get(self.path[1:] + "s") or 0) + 1)
        self.send_response(200)
        self.end_headers()
HTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
"""


def write_scenario(folder: Path, route: str) -> Path:
    path = folder / "explore.toml"
    traffic = f"curl -fsS -XPOST $WEB/{route} $WEB/view"
    path.write_text(f"services = ['redis']\n{QUICK}traffic = '{traffic}'\napps.web = 'python app.py $PORT'")
    return path


def run_pytest(folder: Path, **variables: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "pytest", "-q"]
    return subprocess.run(command, cwd=folder, env=environment(**variables), capture_output=True, text=True)


def test_a_kept_finding_is_a_regression_test(tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(PROGRAM)
    scenario = write_scenario(tmp_path, "like")
    output = explore(scenario, 1, "--jobs=1")
    assert "--keep 1" in output
    number = next(line.split()[1].rstrip(":") for line in output.splitlines() if "(likes) in POST /like" in line)
    assert "has left 2 findings" in explore(scenario, 2, "--keep=3")
    explore(scenario, 0, f"--keep={number}")
    explore(scenario, 0, f"--keep={number}")
    [saved] = tmp_path.glob("explore-tests/*")
    saved.write_text(f"{saved.read_text()}# An edit\n")
    assert "File exists" in explore(scenario, 2, f"--keep={number}")

    with_bug = run_pytest(tmp_path)
    assert (with_bug.returncode, "FINDING 1: lost update" in with_bug.stdout) == (1, True), with_bug.stdout
    fixed = run_pytest(tmp_path, FIXED="1")  # The other route still has its bug.
    assert (fixed.returncode, "1 passed" in fixed.stdout) == (0, True), fixed.stdout

    write_scenario(tmp_path, "heart")
    (tmp_path / "pytest.ini").write_text("[pytest]\nquorate_explore_options = --jobs 1")
    renamed = run_pytest(tmp_path, FIXED="1")
    assert (renamed.returncode, "the test needs POST /like" in renamed.stdout) == (1, True), renamed.stdout
    assert "(--jobs 1)" in renamed.stdout

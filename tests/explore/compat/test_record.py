"""``quorate explore --record``, with a user in Chromium."""

import os
import re
import signal
import subprocess
from pathlib import Path

import pytest
from tests.explore.support.scenarios import EXPLORE, environment, with_traffic
from tests.support.browser import CHROMIUM, Page
from tests.support.limits import TIMEOUT_S

pytestmark = [pytest.mark.compat, pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")]


def test_ctrl_c_begins_the_search_of_what_the_user_has_clicked(tmp_path: Path) -> None:
    project = tmp_path / "project"  # The browser's profile has SQLite files, so it must be elsewhere.
    project.mkdir()
    command = [*EXPLORE, str(with_traffic(project, "skip = ['POST /users']")), "--record", "--jobs=1"]
    with subprocess.Popen(
        command,
        env=environment(SECRET="fixed"),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,
    ) as search:
        try:
            assert search.stdout is not None
            url = next(url for line in search.stdout for url in re.findall(r"web at (http://[\d.:]+)", line))
            with Page(url, tmp_path / "profile") as page:
                page.follow("#users")
                page.open(url)
                page.follow("#star")
                page.follow("#pin")
                os.killpg(search.pid, signal.SIGINT)  # A terminal signals the whole group.
            output, _ = search.communicate(timeout=TIMEOUT_S)
        finally:
            search.terminate()
    assert search.returncode == 1, output
    assert "lost update: a write relies on a read that is out of date (note:1)" in output

"""A race counts only if its requests have overlapped, whatever the server's threads and connections are."""

from pathlib import Path

import pytest
from tests.explore.support.scenarios import QUICK, explore, http_server, replay, server, write

from quorate.explore.experiments.race import PAUSE, PAUSE_RESPONSE

pytestmark = pytest.mark.slow

ONE_COPY = QUICK + "one_copy = true"
PAUSED_WRITE = replay(PAUSE, "redis SET count", competitor="go")


def test_a_second_copy_that_cannot_start_is_explained(tmp_path: Path) -> None:
    scenario = write(tmp_path, "mkdir lock && @ serve_http count $PORT", "@ post", QUICK)
    output = explore(scenario, 3, "--jobs=1")
    assert "the second copy of apps.web exited with status 1" in output
    assert "$SCRATCH" in output
    assert 'one_copy = ["web"]' in output


def test_each_copy_has_its_own_scratch_folder(tmp_path: Path) -> None:
    scenario = write(tmp_path, "mkdir ${SCRATCH:?}/lock && @ serve_http count $PORT", "@ post", QUICK)
    output = explore(scenario, 1, PAUSED_WRITE)
    assert "is 1, expected 2" in output
    assert "second web -> redis" in output
    assert "gets status 200" in output


def test_the_requests_of_one_copy_race_on_a_shared_connection(tmp_path: Path) -> None:
    paused_read = replay(PAUSE_RESPONSE, "redis LLEN guests", competitor="go")
    output = explore(server(tmp_path, "book_on_shared_connection", ONE_COPY), 1, paused_read)
    assert "doubled Redis key guests" in output
    assert "second web" not in output
    assert "A web -> redis" in output
    assert "B web -> redis" in output


def test_a_race_without_an_overlap_is_not_tested(tmp_path: Path) -> None:
    output = explore(server(tmp_path, "count_under_mutex", ONE_COPY), 3, "--jobs=1")
    assert "go waited inside the application" in output
    assert "incomplete: 0 findings from 0 races" in output
    assert "1 not tested" in output


def test_a_race_must_not_double_a_mail(tmp_path: Path) -> None:
    output = explore(http_server(tmp_path, "welcome"), 1, replay(PAUSE, "smtp DATA", competitor="go"))
    assert "doubled outgoing mail: to=ann@example.com, subject=Welcome" in output

"""The recording and the baseline of an earlier commit still open, and those of a later one are refused."""

import gzip
import shutil
from pathlib import Path

import msgpack
import pytest
from tests.explore.support.scenarios import QUICK, explore

from quorate.errors import NewerFormatError
from quorate.explore.explain import known_findings
from quorate.explore.requests import archive

STORED = Path(__file__).with_name("stored")


def test_the_recording_has_its_request_and_its_rows() -> None:
    traffic = archive.read(STORED / "likes.recording")
    (kind,) = traffic.kinds
    (sample,) = kind.samples
    assert (traffic.request_count, kind.name, set(kind.updated)) == (1, "POST /posts/{id}/likes", {"posts"})
    assert (sample.request[:3], sample.status) == (("web", "POST", b"/posts/7/likes"), 204)
    assert b"7\t41\n" in sample.snapshot.stores["postgres"]["posts"]


@pytest.mark.slow
def test_a_search_of_the_recording_finds_the_bug_that_the_baseline_knows(tmp_path: Path) -> None:
    shutil.copytree(STORED, tmp_path, dirs_exist_ok=True)
    scenario = tmp_path / "likes.toml"
    # The search must not be able to record the traffic again.
    scenario.write_text(QUICK + scenario.read_text().replace('traffic = "', 'traffic = "exit 1; '))
    files = f"--recording={tmp_path}/likes.recording", f"--baseline={tmp_path}/known-findings.txt"
    assert "1 known" in explore(scenario, 0, "--jobs=1", *files)


@pytest.mark.slow
def test_a_recording_of_a_large_table_replays_on_a_server_with_other_rows(tmp_path: Path) -> None:
    shutil.copy(STORED / "likes.py", tmp_path)
    (tmp_path / "schema.sql").write_text(
        "create table posts (id int primary key, likes int, salt float8, at timestamptz);"
        "insert into posts select n, 0, random(), now() from generate_series(1, 5000) n"
    )
    scenario = tmp_path / "likes.toml"
    scenario.write_text(
        f'{QUICK}services = ["postgres"]\nschema = "psql -f schema.sql"\n'
        'traffic = "curl -fsS -XPOST $WEB/posts/4321/likes"\n[apps]\nweb = "python likes.py $PORT"\n'
    )
    for options in (), (f"--recording={archive.default_path(scenario)}",):
        assert "posts (id=4321): likes is 1, expected 2" in explore(scenario, 1, "--jobs=1", *options)


def test_a_newer_recording_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "newer.recording"
    path.write_bytes(gzip.compress(msgpack.packb(["quorate recording 99", "another layout"])))
    with pytest.raises(NewerFormatError, match=r"newer\.recording has format version 99"):
        archive.read(path)


def test_a_newer_baseline_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "known.txt"
    path.write_text("quorate-format 2\n")
    with pytest.raises(NewerFormatError, match=r"known\.txt has format version 2"):
        known_findings.read(path)

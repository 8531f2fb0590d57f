"""Searches of the requests that an API test suite sends."""

import re
from pathlib import Path

import pytest
from tests.explore.support.scenarios import explore, with_traffic

from quorate.runtime.process import faketime

pytestmark = pytest.mark.slow


def test_a_race_between_two_tests_is_found_accepted_and_replayed(tmp_path: Path) -> None:
    scenario, baseline = with_traffic(tmp_path), f"--baseline={tmp_path}/known.txt"
    output = explore(scenario, 0, "--jobs=2", baseline, "--update-baseline", SECRET="fixed")
    assert re.findall(r"FINDING \d", output) == ["FINDING 1"]
    assert (
        "race of POST /notes/{id}/pin and POST /notes/{id}/star | changed note:*.value.pin"
        in (tmp_path / "known.txt").read_text()
    )

    (replay,) = re.findall(r"--replay (\S+)", output)
    with_traffic(tmp_path, "traffic = 'false'")
    assert "1 known" in explore(scenario, 0, f"--replay={replay}", baseline, SECRET="fixed")


def test_failed_traffic_a_new_secret_and_a_call_to_itself_are_explained(tmp_path: Path) -> None:
    scenario = with_traffic(tmp_path, "traffic = '@ test; @ test /itself; exit 7'\nraces = false")
    output = " ".join(explore(scenario, 3, "--jobs=1").split())
    assert "It exited with status 7" in output
    assert "generates a secret at each start" in output
    assert "calls itself through $WEB" in output


def test_traffic_that_never_arrives_is_not_a_pass(tmp_path: Path) -> None:
    assert "traffic sent no request to $WEB" in explore(with_traffic(tmp_path, "traffic = 'true'"), 3, "--jobs=1")


@pytest.mark.soak
@pytest.mark.skipif(not faketime.find_library(), reason=faketime.MISSING)
@pytest.mark.parametrize("actions", ["", "[actions]\nusers = '@ test /users'"], ids=["alone", "beside an action"])
def test_timers_are_not_reported_as_tested_if_the_clock_never_moved_for_traffic(tmp_path: Path, actions: str) -> None:
    scenario = with_traffic(tmp_path, "traffic = '@ test /users'\nraces = false", actions)
    text = scenario.read_text().replace("later = false", "later = true")
    scenario.write_text(re.sub(r"web = '(.*) serve", r"web = '\1 migrate && \1 serve", text))
    output = explore(scenario, 0, "--jobs=1", SECRET="fixed")
    assert re.findall(r"Work that .*", output) == ["Work that starts more than 0.2 s after its action."]
    assert "libfaketime" not in output


@pytest.mark.soak
@pytest.mark.skipif(not faketime.find_library(), reason=faketime.MISSING)
def test_a_probe_that_finds_no_timer_claims_no_late_work(tmp_path: Path) -> None:
    scenario = with_traffic(tmp_path, "traffic = '@ test /users /visits'\nraces = false", "worker = '@ work'")
    scenario.write_text(scenario.read_text().replace("later = false", "later = true"))
    output = explore(scenario, 1, "--jobs=1", SECRET="fixed")
    assert re.findall(r"Work that .*", output) == ["Work that starts more than 0.2 s after its action."]


@pytest.mark.soak
def test_the_job_of_a_recorded_request_gets_faults(tmp_path: Path) -> None:
    scenario = with_traffic(tmp_path, "traffic = '@ test /visits /visits'", "worker = '@ work'")
    assert "accepted work is not done (visits)" in explore(scenario, 1, "--jobs=2")


@pytest.mark.soak
def test_the_shards_together_run_each_experiment_once(tmp_path: Path) -> None:
    def experiments(shard: str) -> int:
        options = (f"--shard={shard}", f"--baseline={tmp_path}/known.txt", "--update-baseline", "--jobs=1")
        output = explore(with_traffic(tmp_path), 0, *options, SECRET="fixed")
        return sum(map(int, re.findall(r"from (\d+) races? and (\d+) fault", output)[0]))

    assert experiments("1/2") + experiments("2/2") == experiments("1/1")

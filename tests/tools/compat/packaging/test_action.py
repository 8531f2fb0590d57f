"""The GitHub action in action.yml, as far as it can be checked without GitHub."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import yaml
from tests.support.processes import ROOT

ACTION = yaml.safe_load((ROOT / "action.yml").read_text())
STEPS = ACTION["runs"]["steps"]
BRANCH, PULL_REQUEST = "refs/heads/main", "refs/pull/7/merge"
GAP = 'redis.config_set("timeout", 77); '
"""A statement whose effect the search cannot undo, so that the search is incomplete."""


def test_actionlint_accepts_the_steps(tmp_path: Path) -> None:
    """actionlint checks only workflows, so this makes one from the action's inputs and steps."""
    inputs = {name: {"type": "string"} for name in ACTION["inputs"]}
    job = {"runs-on": "ubuntu-24.04", "outputs": {"reports": ACTION["outputs"]["reports"]["value"]}, "steps": STEPS}
    (tmp_path / "a.yml").write_text(yaml.dump({"on": {"workflow_call": {"inputs": inputs}}, "jobs": {"a": job}}))
    command = [str(ROOT / ".deps/newest-python/bin/actionlint"), "-shellcheck=", str(tmp_path / "a.yml")]
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def run_search(folder: Path, **variables: str) -> tuple[subprocess.CompletedProcess[str], bool]:
    """Run the action's search in a folder. Return the process, and whether its findings would be uploaded."""
    [search] = [step for step in STEPS if step.get("id") == "search"]
    (folder / "quorate").symlink_to(sys.prefix)
    defaults = dict.fromkeys(search["env"], "") | {"INPUT_SHARD": "1/1"}
    variables = defaults | variables | {"RUNNER_TEMP": str(folder), "GITHUB_OUTPUT": str(folder / "outputs")}
    command = ["bash", "-eo", "pipefail", "-c", search["run"]]
    done = subprocess.run(command, cwd=folder, env=os.environ | variables, capture_output=True, text=True)
    return done, "finished=true" in (folder / "outputs").read_text()


def test_an_input_is_never_run_and_a_failed_search_is_not_uploaded(tmp_path: Path) -> None:
    assert not any("${{" in step.get("run", "") for step in STEPS)
    name = '--a"; touch ran; $(touch ran)'
    done, is_uploaded = run_search(tmp_path, INPUT_SCENARIO=name, GITHUB_REF=PULL_REQUEST)
    assert (done.returncode, name in done.stderr, is_uploaded) == (2, True, False), done.stderr
    assert not (tmp_path / "ran").exists()


def test_the_reports_of_a_search_that_fails_are_not_uploaded(tmp_path: Path) -> None:
    scenario = 'services = ["redis"]\nbuild = "false"\napps.worker = "true"\nactions.add = "true"'
    (tmp_path / "explore.toml").write_text(scenario)
    done, is_uploaded = run_search(tmp_path, INPUT_SCENARIO="explore.toml", GITHUB_REF=PULL_REQUEST)
    assert list(tmp_path.glob("quorate-reports.*/explore.sarif")), done.stderr
    assert (done.returncode, is_uploaded) == (3, False), done.stderr


@pytest.mark.parametrize(
    ("statement", "ref", "is_expected"),
    [
        pytest.param("", BRANCH, True, id="complete"),
        pytest.param(GAP, BRANCH, False, id="partial", marks=pytest.mark.soak),
        pytest.param(GAP, PULL_REQUEST, True, id="partial in a pull request", marks=pytest.mark.soak),
    ],
)
def test_only_a_pull_request_uploads_a_partial_search(
    tmp_path: Path, statement: str, ref: str, is_expected: bool
) -> None:
    scenario = shutil.copytree(ROOT / "examples/recipes", tmp_path / "project") / "redis_applied_twice.toml"
    app = scenario.with_suffix(".py")
    app.write_text(app.read_text().replace("redis.incr(", f"{statement}redis.incr("))
    path = os.pathsep.join([os.path.dirname(sys.executable), os.environ["PATH"]])
    done, is_uploaded = run_search(tmp_path, INPUT_SCENARIO=str(scenario), GITHUB_REF=ref, FIXED="0", PATH=path)
    assert (done.returncode, is_uploaded) == (1, is_expected), done.stdout + done.stderr

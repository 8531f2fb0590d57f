"""The GitHub action in action.yml, as far as it can be checked without GitHub."""

import os
import subprocess
import sys
from pathlib import Path

import yaml
from tests.support.processes import ROOT

ACTION = yaml.safe_load((ROOT / "action.yml").read_text())
STEPS = ACTION["runs"]["steps"]


def test_actionlint_accepts_the_steps(tmp_path: Path) -> None:
    """actionlint checks only workflows, so this makes one from the action's inputs and steps."""
    inputs = {name: {"type": "string"} for name in ACTION["inputs"]}
    job = {"runs-on": "ubuntu-24.04", "outputs": {"reports": ACTION["outputs"]["reports"]["value"]}, "steps": STEPS}
    (tmp_path / "a.yml").write_text(yaml.dump({"on": {"workflow_call": {"inputs": inputs}}, "jobs": {"a": job}}))
    command = [str(ROOT / ".deps/newest-python/bin/actionlint"), "-shellcheck=", str(tmp_path / "a.yml")]
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def test_an_input_is_never_run_and_a_failed_search_is_not_uploaded(tmp_path: Path) -> None:
    assert not any("${{" in step.get("run", "") for step in STEPS)
    [search] = [step for step in STEPS if step.get("id") == "search"]
    (tmp_path / "quorate").symlink_to(sys.prefix)
    name = '--a"; touch ran; $(touch ran)'
    variables = dict.fromkeys(search["env"], "") | {"INPUT_SCENARIO": name, "INPUT_SHARD": "1/1"}
    variables |= {"RUNNER_TEMP": str(tmp_path), "GITHUB_OUTPUT": str(tmp_path / "outputs")}
    command = ["bash", "-eo", "pipefail", "-c", search["run"]]
    done = subprocess.run(command, cwd=tmp_path, env=os.environ | variables, capture_output=True, text=True)
    assert (done.returncode, name in done.stderr) == (2, True), done.stderr
    assert not (tmp_path / "ran").exists()
    assert "finished" not in (tmp_path / "outputs").read_text()

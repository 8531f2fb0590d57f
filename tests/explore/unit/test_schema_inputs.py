"""The files on which a kept result of ``schema`` depends."""

from pathlib import Path

import pytest

from quorate.explore.services.schema_inputs import input_files, paths_in


def test_inputs_outside_the_project_count_and_outputs_do_not(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    wanted = ["project/app.py", "schema.sql", "shared/1.sql", "seeds/users.csv"]
    for name in *wanted, "log", "project/report.json", "project/__pycache__/app.pyc", "project/node_modules/pg/a.js":
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    project = tmp_path / "project"
    (project / "migrations").symlink_to("../shared")
    (project / "loop").symlink_to(".")
    named = paths_in(f"psql --file=../schema.sql && load '{tmp_path}/seeds' / >> ../log", project)
    found = {path.resolve() for path in input_files([project, *named], [project / "report.json"])}
    assert found == {tmp_path / name for name in (*wanted, "project/node_modules")}

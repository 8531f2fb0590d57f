"""The command that ``--init`` drafts for a project's SQL files."""

import subprocess
from pathlib import Path

from quorate.explore.init.project import Project
from quorate.explore.init.recognize import draft_for


def test_the_sections_that_undo_a_migration_are_left_out(tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text("app = Flask(__name__)")
    for name in "12":
        (tmp_path / f"{name}.sql").write_text(f"-- +goose Up\ncreate table t{name};\n-- +goose Down\ndrop table;\n")
    draft = draft_for(Project(tmp_path))
    assert draft is not None
    printed = subprocess.check_output(["sh", "-c", draft.schema.rpartition(" | ")[0]], cwd=tmp_path, text=True)
    assert printed == "-- +goose Up\ncreate table t1;\n-- +goose Up\ncreate table t2;\n"

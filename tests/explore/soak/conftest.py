import os
import shlex
import shutil
from pathlib import Path

import pytest
from tests.support.databases import MariaDB


@pytest.fixture
def mysql_client(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Provide the command ``mysql`` for the schemas. The tests' MySQL has no client, so MariaDB's is used."""
    if not shutil.which("mysql"):
        (tmp_path / "bin").mkdir()
        (tmp_path / "bin/mysql").write_text(f'#!/bin/sh\nexec {shlex.quote(MariaDB.program("mariadb"))} "$@"\n')
        (tmp_path / "bin/mysql").chmod(0o755)
        monkeypatch.setenv("PATH", str(tmp_path / "bin"), prepend=os.pathsep)

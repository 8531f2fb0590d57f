"""The command that installs an extra must exist where Quorate was installed."""

import sys
from pathlib import Path

import pytest

from quorate.common.extras import install_command


def test_environment_without_pip(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "pip", None)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert " -m ensurepip && " in install_command("tls")
    (tmp_path / "uv").touch(0o755)
    assert install_command("tls").startswith("uv pip install --python ")

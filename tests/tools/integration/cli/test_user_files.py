"""The one reader of users' files, and the commands that use it."""

import gzip
import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from quorate.cli.main import main
from quorate.common import user_files
from quorate.errors import ConfigError

COMMANDS = {
    "explore.toml": ["explore"],
    "txn.toml": ["txn", "list", "--config", "txn.toml"],
    "node.toml": ["serve", "node.toml"],
    "consul.hcl": ["consul", "validate", "consul.hcl"],
}


def read_yaml(path: Path) -> object:
    return user_files.yaml_nodes(user_files.read_bytes(path), str(path))


@pytest.mark.parametrize(
    ("read", "start"), [(user_files.read_toml, "a = "), (user_files.read_json, ""), (read_yaml, "a: ")]
)
def test_nesting_is_limited(tmp_path: Path, read: Callable[[Path], object], start: str) -> None:
    file = tmp_path / "file"
    file.write_text(start + "[" * 99 + "]" * 99)
    assert read(file)
    for depth in (102, 100_000):
        file.write_text(start + "[" * depth + "]" * depth)
        with pytest.raises(ConfigError, match=r"at most 100 levels|maximum nesting depth"):
            read(file)


def test_a_long_dotted_key_is_refused(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("a." * 100_000 + "a = 1")
    with pytest.raises(ConfigError, match="at most 100 levels"):
        user_files.read_toml(tmp_path / "file")


def test_the_unpacked_size_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(user_files, "DATA_BYTES", 1 << 20)
    with pytest.raises(ConfigError, match=r"a\.gz: the file is too large"):
        user_files.gunzip(gzip.compress(bytes(2 << 20), 1), "a.gz")


def test_a_format_without_an_encoding_keeps_its_bytes() -> None:
    data = "requirepass 北京\r\n".encode("gbk")
    assert user_files.decode(b"\xef\xbb\xbf" + data, "a", any_bytes=True).encode(errors="surrogateescape") == data
    with pytest.raises(ConfigError, match=r"a:1: .*UTF-16"):
        user_files.decode("port 1".encode("utf-16"), "a", any_bytes=True)


@pytest.mark.slow
@pytest.mark.parametrize("name", COMMANDS)
def test_each_command_reads_its_file_alike(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def error(content: bytes) -> str:
        Path(name).write_bytes(content)
        assert main(COMMANDS[name]) != 0
        return "".join(capsys.readouterr())

    monkeypatch.chdir(tmp_path)
    assert error(b"\xef\xbb\xbfnothing = 1\r\n") == error(b"nothing = 1\n")
    assert f"{name}:2: the text is not in UTF-8" in error("\n# 北京\n".encode("gbk"))
    assert f"{name}: the file is too large, expected at most 16 MiB" in error(bytes(17 << 20))


@pytest.mark.slow
def test_a_latin_1_terminal_gets_escapes() -> None:
    variables = os.environ | {"PYTHONIOENCODING": "latin-1"}
    done = subprocess.run([sys.executable, "-m", "quorate", "explore", "--help"], env=variables, capture_output=True)
    assert (done.returncode, done.stderr) == (0, b"")
    assert rb"\u2026" in done.stdout

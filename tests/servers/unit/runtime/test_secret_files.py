"""Permissions and contents of key files and of files that contain passwords."""

import errno
import os
from pathlib import Path

import pytest

from quorate.errors import UsageError
from quorate.runtime.disk.secret_files import KeyFile, describe_access_error, make_key, read_keys, serve_privately


def test_new_key_is_valid_and_owner_only(tmp_path: Path) -> None:
    path = tmp_path / "cluster.key"
    make_key(str(path))
    assert path.stat().st_mode & 0o777 == 0o600
    (key,) = read_keys(str(path))
    assert len(key) == 64
    with pytest.raises(UsageError, match="already exists"):
        make_key(str(path))


@pytest.mark.parametrize(
    ("text", "mode", "why"),
    [
        ("k" * 64, 0o640, r"users other than its owner may read or change the cluster's key \(mode 640\)"),
        ("short", 0o600, "key 1 of 1: expected at least 32 visible ASCII characters, found 5"),
        ("k" * 64 + "\n" + "k " * 32, 0o600, "key 2 of 2: expected at least 32"),
        ("# none yet\n", 0o600, "expected a key, found none"),
    ],
)
def test_invalid_key_is_rejected_without_leaking_it(text: str, mode: int, why: str, tmp_path: Path) -> None:
    path = tmp_path / "cluster.key"
    path.write_text(text)
    path.chmod(mode)
    with pytest.raises(UsageError, match=why) as refused:
        KeyFile(str(path))
    assert "kkk" not in str(refused.value)


def test_valid_keys_are_reloaded_and_invalid_ones_ignored(tmp_path: Path) -> None:
    path = tmp_path / "cluster.key"
    path.touch(0o600)
    path.write_text("a" * 32)
    keys = KeyFile(str(path))
    path.write_text("b" * 32 + "\n" + "a" * 32)
    assert keys() == (b"b" * 32, b"a" * 32)
    path.write_text("")
    assert keys() == (b"b" * 32, b"a" * 32)


@pytest.mark.parametrize(
    ("text", "mode", "warned"),
    [
        ("ssl.keyStore.password=secret\n", 0o644, True),
        ("ssl.keyStore.password=secret\n", 0o600, False),
        ("ssl.keyStore.passwordPath=/etc/password\n", 0o644, False),
        ("# requirepass secret\nport 26379\n", 0o644, False),
        ("port 26379\nrequirepass secret\n", 0o644, True),
        ("sentinel sentinel-pass x\n", 0o644, True),
        ("user bob on >x +@all\n", 0o644, True),
        ('[acl.tokens]\ninitial_management = "x"\n', 0o644, True),
        ('credentials = "digest:a:x"\n', 0o644, True),
        ('decisions = "zookeeper://bob:x@a:2181"\n', 0o644, True),
        ('password_file = "x"\n', 0o644, False),
        ("sentinel auth-pass master secret\n", 0o644, True),
        ("ssl.keystore.key=…\n", 0o644, True),
        ("listener.name.inside.plain.sasl.jaas.config=org…\n", 0o644, True),
        ('[acl.tokens.web]\nsecret = "0c8e1d7a"\n', 0o644, True),
        ('[acl.tokens.web]\nrules = "x"\n', 0o644, False),
    ],
)
def test_readable_file_with_passwords_causes_warning(
    text: str, mode: int, warned: bool, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    path = tmp_path / "server.conf"
    path.write_text(text)
    path.chmod(mode)
    before = os.umask(0o022)
    try:
        serve_privately(str(path))
        assert os.umask(0o022) == 0o077
    finally:
        os.umask(before)
    assert ("contains passwords" in caplog.text) == warned


def test_access_error_names_the_directory_owner(monkeypatch: pytest.MonkeyPatch) -> None:
    denied = OSError(errno.EACCES, "Permission denied")
    monkeypatch.setattr(os, "geteuid", lambda: 4_000_000_000)
    output = "permission denied: / belongs to root, and this process runs as user 4000000000"
    assert describe_access_error("/is not there/at all", denied) == output
    assert describe_access_error("/", OSError(errno.ENOSPC, "No space left on device")) == "no space left on device"
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    assert describe_access_error("/", denied) == "permission denied"

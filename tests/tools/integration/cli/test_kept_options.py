"""The settings that a data folder of ``quorate up`` keeps."""

import json
from pathlib import Path

import pytest

from quorate.cluster.data_dir import MARKER
from quorate.cluster.uniform.kept_options import FILE, KeptOptions
from quorate.errors import UsageError

pytestmark = pytest.mark.slow


@pytest.fixture
def folder(tmp_path: Path) -> str:
    (tmp_path / MARKER).touch()
    return str(tmp_path)


def test_settings_are_listed_changed_and_dropped(folder: str) -> None:
    first = KeptOptions(folder)
    redis = {"requirepass": "1234", "maxmemory": "1mb", "hz": "5", "loadmodule": "x.so"}
    notes = first.update({"kafka": {"log.retention.ms": "-1"}, "redis": redis}, {"kv": {"tls": True}})
    assert not notes
    assert first.by_service()["redis"] == redis
    first.save()
    assert Path(first.path).stat().st_mode & 0o777 == 0o600

    second = KeptOptions(folder)
    assert second.drop(["redis.HZ", "kv.typo"]) == "warning: --unset kv.typo: the data folder keeps no such setting\n"
    notes = second.update({"redis": {"maxmemory": "2mb"}}, {"kafka": {"tls": True}})
    assert notes.endswith(": kafka.log.retention.ms=-1, redis.requirepass, redis.loadmodule, security.kv\n")
    second.save()

    third = KeptOptions(folder)
    assert third.by_service()["redis"] == {"requirepass": "1234", "maxmemory": "2mb", "loadmodule": "x.so"}
    assert list(third.security) == ["kv", "kafka"]


@pytest.mark.parametrize(
    ("name", "value", "message"),
    [
        ("redis.include", "x", "manages this setting"),
        ("redis.hz", "5\nloadmodule x.so", "on one line"),
        ("redis.hz", 5, "is damaged"),
    ],
)
def test_the_file_is_checked_like_the_command_line(folder: str, name: str, value: object, message: str) -> None:
    Path(folder, FILE).write_text(json.dumps({"set": {name: value}, "security": {}}))
    with pytest.raises(UsageError, match=f"{FILE}.*{message}"):
        KeptOptions(folder)

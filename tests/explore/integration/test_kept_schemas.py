"""Searches that run at once, or one after another, share the folder of kept schemas."""

import os
import time
from contextlib import closing
from pathlib import Path

import pytest

from quorate.cluster.services.database import DATA
from quorate.explore.services.schema_cache import SchemaCache, SchemaResult


@pytest.fixture(autouse=True)
def _own_cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))


def opened(*, rebuilds: bool = False) -> closing[SchemaCache]:
    return closing(SchemaCache("settings", list, rebuilds=rebuilds))


def keep(folder: Path, table: str, *, rebuilds: bool = False) -> None:
    member = folder / table / "member"
    (member / DATA).mkdir(parents=True)
    (member / DATA / table).touch()
    with opened(rebuilds=rebuilds) as cache:
        cache.keep(str(member.parent), [member], SchemaResult(time.time(), [], {}), ["127.0.0.1:1"])


def tables(cache: SchemaCache) -> list[str]:
    return os.listdir(Path(cache.initial_data, "member", DATA))


def test_a_rebuild_leaves_a_running_search_its_result(tmp_path: Path) -> None:
    keep(tmp_path, "old")
    with opened() as running:
        keep(tmp_path, "new", rebuilds=True)
        with opened() as later:
            assert (tables(running), tables(later)) == (["old"], ["new"])


def test_a_rebuild_that_keeps_nothing_still_ends_the_old_result(tmp_path: Path) -> None:
    keep(tmp_path, "old")
    with opened(rebuilds=True):
        pass
    with opened() as later:
        assert later.result is None


def test_an_expired_result_is_removed_once_no_search_uses_it(tmp_path: Path) -> None:
    keep(tmp_path, "old")
    with opened() as running:
        folder = Path(running.initial_data).parent
        os.utime(folder, (time.time() - 2 * 3600,) * 2)
        with opened():
            assert tables(running) == ["old"]
    with opened():
        assert not folder.exists()

"""The URL cache: initial load, refresh, and stale data after a failed refresh."""

import asyncio
import logging
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import uvloop
from tests.support.limits import TIMEOUT_S

from quorate.errors import UsageError
from quorate.runtime.net import url_cache
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.net.url_cache import UrlCache

pytestmark = pytest.mark.slow


@pytest.fixture
def env() -> Iterator[AsyncioEnvironment]:
    loop = uvloop.new_event_loop()
    yield AsyncioEnvironment(loop)
    loop.close()


def until(env: AsyncioEnvironment, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline, "timed out waiting for the condition"
        env.loop.run_until_complete(asyncio.sleep(0.001))


def test_refresh_is_rate_limited_and_keeps_data_on_failure(
    env: AsyncioEnvironment, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    file = tmp_path / "keys"
    file.write_text("one")
    fetched = UrlCache(env, file.as_uri(), 3_600_000)
    assert fetched.data == b"one"
    file.write_text("two")
    fetched.again()  # too soon
    monkeypatch.setattr(url_cache, "_PAUSE", 0)
    assert fetched.data == b"one"
    fetched.again()
    until(env, lambda: fetched.data == b"two")
    file.unlink()
    with caplog.at_level(logging.WARNING):
        fetched.again()
        until(env, lambda: "stays in use" in caplog.text)
    assert fetched.data == b"two"


def test_an_unusual_error_is_a_failed_read(
    env: AsyncioEnvironment, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(url: str, timeout: float) -> None:
        raise OverflowError("a malformed response")

    (file := tmp_path / "keys").write_text("one")
    fetched = UrlCache(env, file.as_uri(), 3_600_000)
    monkeypatch.setattr(url_cache, "urlopen", fail)
    assert isinstance(fetched._try(), OverflowError), "the worker would end the process"
    with pytest.raises(UsageError, match="cannot be read: a malformed response"):
        UrlCache(env, file.as_uri(), 1000)


def test_periodic_refresh(env: AsyncioEnvironment, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(url_cache, "_PAUSE", 0)
    file = tmp_path / "keys"
    file.write_text("one")
    fetched = UrlCache(env, file.as_uri(), 1)
    file.write_text("two")
    until(env, lambda: fetched.data == b"two")


@pytest.mark.parametrize("url", ["file:///nowhere", "http://127.0.0.1:1/keys", "nonsense"])
def test_unreadable_url_is_an_error(env: AsyncioEnvironment, url: str) -> None:
    with pytest.raises(UsageError, match="cannot be read"):
        UrlCache(env, url, 1000)


def test_oversized_content_is_an_error(env: AsyncioEnvironment, tmp_path: Path) -> None:
    (tmp_path / "keys").write_bytes(bytes((1 << 20) + 1))
    with pytest.raises(UsageError, match="more than 1048576 bytes"):
        UrlCache(env, (tmp_path / "keys").as_uri(), 1000)

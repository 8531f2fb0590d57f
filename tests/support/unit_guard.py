"""Keeps the unit tier fast and deterministic: a unit test starts no process and opens no connection."""

import sys
from collections.abc import Iterator

import pytest

FORBIDDEN_EVENTS = frozenset(("subprocess.Popen", "os.fork", "os.posix_spawn", "socket.bind", "socket.connect"))
_events: set[str] = set()


def _record(event: str, arguments: tuple[object, ...]) -> None:
    if event in FORBIDDEN_EVENTS:
        _events.add(event)


sys.addaudithook(_record)


@pytest.fixture(autouse=True)
def no_processes_or_sockets() -> Iterator[None]:
    _events.clear()
    yield
    assert not _events, f"a unit test called {sorted(_events)}; move it to the integration tier"

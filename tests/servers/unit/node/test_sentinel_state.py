"""The file in which a sentinel keeps its epochs and votes."""

import asyncio
import os
from contextlib import closing
from pathlib import Path

import pytest

from quorate.node.sentinel.state_file import StateFile
from quorate.runtime.process import syscalls
from quorate.runtime.process.worker import Worker
from quorate.servers.sentinel.config.file import ConfigFile


def test_loaded_state_is_made_durable(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The previous process may have been killed between its rename and the fsync of the directory."""
    path = tmp_path / "sentinel.conf"
    path.write_text("sentinel current-epoch 2\n")
    synced: list[int] = []
    monkeypatch.setattr(syscalls, "fsync", lambda descriptor: synced.append(os.fstat(descriptor).st_ino))
    with closing(asyncio.new_event_loop()) as loop, closing(Worker(loop, "state")) as worker:
        StateFile(worker, ConfigFile(str(path)))
    assert synced == [tmp_path.stat().st_ino]

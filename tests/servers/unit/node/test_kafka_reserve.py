"""The broker's reserve of disk space."""

import os
from pathlib import Path

import pytest

from quorate.node.kafka.reserve import DiskReserve


@pytest.mark.parametrize(("user", "full"), [(0, False), (1000, True)])
def test_root_can_use_the_blocks_that_the_file_system_keeps_for_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, user: int, full: bool
) -> None:
    blocks, free, available = 1 << 20, 50_000, 0
    monkeypatch.setattr(
        os, "statvfs", lambda _: os.statvfs_result((4096, 4096, blocks, free, available, 0, 0, 0, 0, 255))
    )
    monkeypatch.setattr(os, "geteuid", lambda: user)
    assert DiskReserve(str(tmp_path)).is_disk_full() is full

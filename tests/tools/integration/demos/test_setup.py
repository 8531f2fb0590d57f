"""The console of ``make up`` installs what a demo needs when the demo is run."""

import asyncio
from pathlib import Path

import pytest

from quorate.console.views.learn import DemoRun


def test_setups_run_one_at_a_time_and_to_their_end(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    setup = tmp_path / "setup"
    setup.write_text('#!/bin/sh\n{ echo "$1"; sleep 0.2; echo done; } >>"$0.log"\n')
    setup.chmod(0o755)
    monkeypatch.setenv("QUORATE_DEMO_SETUP", str(setup))

    async def open_and_close_two_pages() -> None:
        runs = [DemoRun("zab"), DemoRun("kafka")]
        await asyncio.gather(*(run.close() for run in runs))
        assert all(run.progress()["stopped"] for run in runs)

    asyncio.run(open_and_close_two_pages())
    assert setup.with_suffix(".log").read_text().split() == ["zab", "done", "kafka", "done"]

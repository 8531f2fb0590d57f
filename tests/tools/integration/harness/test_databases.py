"""The database servers of ``tests.support.databases``."""

import gc
import os
from pathlib import Path

import pytest
from tests.support.databases import Postgres, why_no_postgres

pytestmark = pytest.mark.slow


def test_garbage_collector_does_not_delete_a_folder(tmp_path: Path) -> None:
    """Deleting takes seconds, and would stall whichever thread the collector has interrupted."""
    if reason := why_no_postgres():
        pytest.skip(reason)
    folder = Postgres(tmp_path / "first").folder
    gc.collect()
    assert folder.exists()

    Postgres(tmp_path / "second")
    is_left_to_pytest = os.geteuid() != 0
    assert folder.exists() == is_left_to_pytest

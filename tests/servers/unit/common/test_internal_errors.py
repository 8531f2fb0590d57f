"""Which log records count as internal errors, and for how long."""

import logging
import time
from collections import deque

import pytest

from quorate.common import internal_errors
from quorate.common.time_units import SECOND


def test_only_repeated_recent_errors_make_a_node_fail(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(internal_errors, "_times", deque())
    monkeypatch.setattr(internal_errors, "_total", 0)
    log = logging.getLogger("quorate.anything")
    seen = []
    with internal_errors.counted(lambda call: None):
        log.error("an expected failure has no traceback")
        for _ in range(4):
            log.error("a bug", exc_info=RuntimeError())
            seen.append(internal_errors.repeated())
    assert seen == [0, 0, 3, 4]
    later = time.monotonic() + internal_errors.WINDOW // SECOND + 1
    monkeypatch.setattr(time, "monotonic", lambda: later)
    assert (internal_errors.repeated(), internal_errors.total()) == (0, 4)

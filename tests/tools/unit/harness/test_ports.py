"""The ports that the tests get."""

from itertools import cycle

import pytest
from tests.support import processes


def test_ports_that_browsers_refuse_are_left_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(processes, "_own_ports", lambda: cycle(range(6664, 6800)))
    # Another test process may own this block, so nothing is bound.
    monkeypatch.setattr(processes, "_is_free", lambda port, host: True)
    assert processes.free_ports(3) == [6664, 6670, 6671]

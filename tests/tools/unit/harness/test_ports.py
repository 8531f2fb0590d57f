"""The ports that the tests get."""

from itertools import count

import pytest
from tests.support import processes


@pytest.mark.parametrize("expected", [[6664, 6670, 6671], [9091, 9097, 9098]], ids=["refused by browsers", "Kafka's"])
def test_unsuitable_ports_are_left_out(expected: list[int], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(processes, "_own_ports", lambda: count(expected[0]))
    # Another test process may own this block, so nothing is bound.
    monkeypatch.setattr(processes, "_is_free", lambda port, host: True)
    assert processes.free_ports(3) == expected

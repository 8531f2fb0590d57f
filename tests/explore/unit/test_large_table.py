"""A baseline has the rows that a scan has found."""

import pytest

from quorate.explore.services.large_table import LargeTable, Scan


@pytest.mark.parametrize(("may_repeat", "rows"), [(True, ("b",)), (False, ("a", "b"))])
def test_a_key_that_redis_has_repeated_counts_once(may_repeat: bool, rows: tuple[str, ...]) -> None:
    scan = Scan(may_repeat=may_repeat)
    scan.add([("key", "a"), ("other", "a"), ("key", "b")])
    assert LargeTable.of_scan(scan, "").baseline.find(["key", "other"]) == {"key": rows, "other": ("a",)}

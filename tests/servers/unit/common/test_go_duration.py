"""Durations as Go's ``time.Duration`` prints them."""

import pytest

from quorate.common.go_duration import format_duration, parse_duration


@pytest.mark.parametrize(
    "text", ["0s", "1ns", "500µs", "123.456789ms", "1.5s", "10s", "1m0s", "1m0.000001s", "24h0m0s", "-1m30s"]
)
def test_a_duration_is_printed_as_go_prints_it(text: str) -> None:
    assert format_duration(parse_duration(text)) == text

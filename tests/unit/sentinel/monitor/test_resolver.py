"""Validation of IP addresses and host names."""

from quorate.common.address import is_address
from quorate.sentinel.config.identifiers import is_name


def test_address_and_host_name_syntax() -> None:
    assert is_address("10.0.0.1")
    assert is_address("::1")
    assert not is_address("localhost")
    assert is_name("redis-1.example")
    for wrong in ("", "a b", "a\nsentinel myid x", 'a"', "ä", "x" * 300):
        assert not is_name(wrong)

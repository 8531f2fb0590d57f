"""Tests for the offset checkpoint files in a log directory."""

import pytest

from quorate.kafka.log.checkpoints import pack_offsets, unpack_offsets


def test_offset_checkpoint_round_trip() -> None:
    offsets = {("orders", 0): 7, ("orders", 1): 0}
    assert unpack_offsets(pack_offsets(offsets)) == offsets


def test_empty_file_created_by_kafka_is_valid() -> None:
    assert unpack_offsets(b"") == {}


@pytest.mark.parametrize("content", [b"0\n", b"0\n1\n", b"1\n0\n", b"0\n1\norders 0\n", b"\0\0\0\0"])
def test_damaged_checkpoint_is_detected(content: bytes) -> None:
    assert unpack_offsets(content) is None

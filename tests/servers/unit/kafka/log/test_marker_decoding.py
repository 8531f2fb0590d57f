"""Tests that the usual transaction marker, which is decoded in one step, is read like any other control batch."""

import pytest

from quorate.servers.kafka.log import producer_state
from quorate.servers.kafka.log.producer_state import EndTxnMarker, read_marker
from quorate.servers.kafka.protocol import ErrorCode, KafkaError
from quorate.servers.kafka.protocol.batches import CONTROL, TRANSACTIONAL, Record, build, read_batch


def outcome(data: bytes) -> EndTxnMarker | ErrorCode | None:
    try:
        return read_marker(data, 0, read_batch(data))
    except KafkaError as error:
        return error.code


def test_both_decoders_agree_on_every_changed_byte(monkeypatch: pytest.MonkeyPatch) -> None:
    marker = build([Record(b"\0\0\0\1", b"\0\0\0\0\0\7", 55)], attributes=TRANSACTIONAL | CONTROL, producer_id=1)
    assert outcome(marker) == EndTxnMarker(False, 7, 55)
    changed = [marker[:at] + bytes((byte,)) + marker[at + 1 :] for at in range(len(marker)) for byte in (0, 2, 56, 255)]
    found = [*map(outcome, changed)]
    monkeypatch.setattr(producer_state, "_USUAL_BATCH", None)
    assert found == [*map(outcome, changed)]

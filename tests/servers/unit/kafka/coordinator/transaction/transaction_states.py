"""Helpers for tests of transaction state transitions."""

from typing import Any

import pytest

from quorate.servers.kafka.coordinator.transaction.metadata import (
    EMPTY,
    ONGOING,
    TransactionMetadata,
)
from quorate.servers.kafka.protocol import ErrorCode, KafkaError

PARTITIONS = frozenset({("t", 0), ("t", 2), ("u", 1)})


def state(status: int = EMPTY, epoch: int = 3, **more: Any) -> TransactionMetadata:
    return TransactionMetadata(7, epoch, 1000, status, PARTITIONS if status == ONGOING else frozenset(), 10, 20, **more)


def error_code(call: Any, *arguments: Any) -> ErrorCode:
    with pytest.raises(KafkaError) as raised:
        call(*arguments)
    return raised.value.code

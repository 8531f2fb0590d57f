"""Tests that a broker gives out only the producer ids that the controller has allocated to it."""

from collections.abc import Callable
from typing import Any

import pytest
from tests.servers.unit.kafka.coordinator.transaction.transaction_states import error_code

from quorate.servers.kafka.coordinator.transaction.producer_ids import PREFETCH_THRESHOLD, ProducerIdManager
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message


class Controllers:
    """Keeps the callbacks of the requests, so that the test can respond."""

    def __init__(self) -> None:
        self.waiting: list[Callable[[Message | KafkaError], None]] = []

    def request(
        self,
        api: Api,
        message: Message,
        callback: Callable[[Message | KafkaError], None],
        _: int,
        client: object = None,
    ) -> None:
        assert (api, message) == (Api.ALLOCATE_PRODUCER_IDS, {"broker_id": 1, "broker_epoch": 5})
        self.waiting.append(callback)


def block(start: int, code: ErrorCode = ErrorCode.NONE) -> Message:
    return {"error_code": code, "producer_id_start": start, "producer_id_len": 1000}


@pytest.mark.parametrize("failure", [KafkaError(ErrorCode.REQUEST_TIMED_OUT), block(0, ErrorCode.STALE_BROKER_EPOCH)])
def test_failed_allocation_gives_no_ids_and_is_repeated(failure: Message | KafkaError) -> None:
    controllers: Any = Controllers()
    ids = ProducerIdManager(1, lambda: 5, controllers)
    for response in (failure, block(3000)):
        assert error_code(ids.generate) == error_code(ids.generate) == ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
        controllers.waiting.pop()(response)
        assert controllers.waiting == []
    assert ids.generate() == 3000


def test_next_block_is_requested_shortly_before_the_current_one_is_used_up() -> None:
    controllers: Any = Controllers()
    ids = ProducerIdManager(1, lambda: 5, controllers)
    error_code(ids.generate)
    controllers.waiting.pop()(block(0))
    given = []
    while not controllers.waiting:
        given.append(ids.generate())
    assert len(given) == 1001 - PREFETCH_THRESHOLD
    controllers.waiting.pop()(block(5000))
    given += [ids.generate() for _ in range(PREFETCH_THRESHOLD)]
    assert given == [*range(1000), 5000]

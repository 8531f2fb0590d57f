"""Producer ids.

The controllers hand out ids in blocks of 1,000, so that no two brokers give the same one, ever. The next block is asked for before this one is used up. Kafka answers
COORDINATOR_LOAD_IN_PROGRESS until the first block is there; ours answers when it is there.
"""

from collections import deque
from collections.abc import Callable

from quorate.common.environment import MILLISECOND
from quorate.kafka.metadata.interfaces import ControllerClient
from quorate.kafka.protocol import Api, ErrorCode, KafkaError, Message

PREFETCH_THRESHOLD = 100
"""With fewer ids left than these, the next block is asked for."""
_TIMEOUT = 10_000 * MILLISECOND

ProducerIdCallback = Callable[[int | KafkaError], None]


class ProducerIdManager:
    """``broker_epoch()``: of this broker's registration, as the controllers want it with every request for ids."""

    def __init__(self, broker: int, broker_epoch: Callable[[], int], controllers: ControllerClient) -> None:
        self._broker = broker
        self._broker_epoch = broker_epoch
        self._controllers = controllers
        self._blocks: deque[range] = deque()
        self._waiting: deque[ProducerIdCallback] = deque()
        self._requesting = False

    def generate(self, callback: ProducerIdCallback) -> None:
        """A new id, maybe at once. COORDINATOR_LOAD_IN_PROGRESS if the controllers give none: the client may ask again."""
        self._waiting.append(callback)
        self._serve()

    def _serve(self) -> None:
        waiting, blocks = self._waiting, self._blocks
        while waiting and blocks:
            block = blocks.popleft()
            if len(block) > 1:
                blocks.appendleft(block[1:])
            waiting.popleft()(block[0])
        if not self._requesting and sum(map(len, blocks)) < PREFETCH_THRESHOLD:
            self._requesting = True
            message = {"broker_id": self._broker, "broker_epoch": self._broker_epoch()}
            self._controllers.request(Api.ALLOCATE_PRODUCER_IDS, message, self._allocated, _TIMEOUT)

    def _allocated(self, response: Message | KafkaError) -> None:
        self._requesting = False
        if isinstance(response, KafkaError) or response["error_code"]:
            waiting = list(self._waiting)
            self._waiting.clear()
            for callback in waiting:
                callback(KafkaError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS))
            return
        start = response["producer_id_start"]
        self._blocks.append(range(start, start + response["producer_id_len"]))
        self._serve()

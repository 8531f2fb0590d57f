"""The broker's supply of producer ids. Mirrors Kafka's ``RPCProducerIdManager``.

The controller allocates ids in blocks of 1,000, so that no two brokers ever give out the same id. The next block is
requested before the current one is used up. Kafka responds with COORDINATOR_LOAD_IN_PROGRESS until it has the first
block. Quorate delays the response until then.
"""

from collections import deque
from collections.abc import Callable

from quorate.common.environment import MILLISECOND
from quorate.kafka.metadata.interfaces import ControllerClient
from quorate.kafka.protocol import Api, ErrorCode, KafkaError, Message

PREFETCH_THRESHOLD = 100
"""The next block is requested when fewer ids than this are left."""
_TIMEOUT = 10_000 * MILLISECOND

ProducerIdCallback = Callable[[int | KafkaError], None]


class ProducerIdManager:
    """Gives out producer ids. ``broker_epoch()`` returns the broker epoch, which every request for a block needs."""

    def __init__(self, broker: int, broker_epoch: Callable[[], int], controllers: ControllerClient) -> None:
        self._broker = broker
        self._broker_epoch = broker_epoch
        self._controllers = controllers
        self._blocks: deque[range] = deque()
        self._waiting: deque[ProducerIdCallback] = deque()
        self._requesting = False

    def generate(self, callback: ProducerIdCallback) -> None:
        """Pass a new id to ``callback``, possibly within this call.

        If the controller allocates none, it gets the retriable error COORDINATOR_LOAD_IN_PROGRESS.
        """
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

"""The broker's supply of producer ids. Mirrors Kafka's ``RPCProducerIdManager``.

The controller allocates ids in blocks of 1,000, so that no two brokers ever give out the same id. The next block is
requested before the current one is used up. As in Kafka, the first client asks for the first block, and must retry.
"""

from collections import deque
from collections.abc import Callable

from quorate.common.time_units import SECOND
from quorate.servers.kafka.metadata.interfaces import ControllerClient
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message

PREFETCH_THRESHOLD = 100
"""The next block is requested when fewer ids than this are left."""
_TIMEOUT = 10 * SECOND


class ProducerIdManager:
    """Gives out producer ids. ``broker_epoch()`` returns the broker epoch, which every request for a block needs."""

    def __init__(self, broker: int, broker_epoch: Callable[[], int], controllers: ControllerClient) -> None:
        self._broker = broker
        self._broker_epoch = broker_epoch
        self._controllers = controllers
        self._unused: deque[int] = deque()
        self._requesting = False

    def generate(self) -> int:
        """Return a new id. Raises KafkaError with the retriable COORDINATOR_LOAD_IN_PROGRESS if none is left."""
        producer_id = self._unused.popleft() if self._unused else None
        if not self._requesting and len(self._unused) < PREFETCH_THRESHOLD:
            self._requesting = True
            message = {"broker_id": self._broker, "broker_epoch": self._broker_epoch()}
            self._controllers.request(Api.ALLOCATE_PRODUCER_IDS, message, self._allocated, _TIMEOUT)
        if producer_id is None:
            raise KafkaError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)
        return producer_id

    def _allocated(self, response: Message | KafkaError) -> None:
        self._requesting = False
        if not isinstance(response, KafkaError) and not response["error_code"]:
            start = response["producer_id_start"]
            self._unused.extend(range(start, start + response["producer_id_len"]))

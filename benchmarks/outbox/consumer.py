"""The read_committed consumer that receives the events of all modes."""

import threading
import time
from collections.abc import Collection

import confluent_kafka
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from benchmarks.outbox.application import PAYLOAD, TOPIC


class Consumer:
    """Polls in a thread.

    Attributes:
        arrivals: The ``time.monotonic`` at which each order's event first arrived.
    """

    def __init__(self, bootstrap: str) -> None:
        self.arrivals: dict[int, float] = {}
        self._duplicates = self._damaged = 0
        self._closing = False
        self._client = confluent_kafka.Consumer(
            {
                "bootstrap.servers": bootstrap,
                "group.id": "benchmark",
                "isolation.level": "read_committed",
                "enable.auto.commit": False,
            }
        )
        self._client.assign([confluent_kafka.TopicPartition(TOPIC, 0, confluent_kafka.OFFSET_BEGINNING)])
        self._thread = threading.Thread(target=self._poll)
        self._thread.start()

    def _poll(self) -> None:
        payload = PAYLOAD.encode()
        while not self._closing:
            message = self._client.poll(0.2)
            if message is None:
                continue
            now = time.monotonic()
            if message.error():
                raise confluent_kafka.KafkaException(message.error())
            order = int(message.key() or b"")
            self._duplicates += order in self.arrivals
            self._damaged += message.value() != payload
            self.arrivals.setdefault(order, now)

    def wait_for(self, orders: Collection[int]) -> None:
        """Wait until the events of these orders have arrived."""
        missing = sorted(orders)

        def arrived() -> bool:
            while missing and missing[-1] in self.arrivals:
                missing.pop()
            return not missing

        wait_until(arrived, TIMEOUT_S, "the event of every committed order arrives")

    def check(self, rows: set[int]) -> None:
        """Exit with an error unless each row has exactly one intact event, and each event has a row."""
        faults = {
            "rows without an event": len(rows - self.arrivals.keys()),
            "events without a row": len(self.arrivals.keys() - rows),
            "duplicate events": self._duplicates,
            "events with a wrong value": self._damaged,
        }
        if any(faults.values()):
            raise SystemExit(f"expected one event per row, found {faults}")

    def close(self) -> None:
        self._closing = True
        self._thread.join()
        self._client.close()

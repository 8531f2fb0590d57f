"""Shows the messages of the Kafka demo's partition, and its replicas, from the brokers' trace events."""

import time
from typing import Any

from quorate.demos.narration import Demo
from quorate.demos.replica_log import ReplicaLog
from quorate.demos.server_trace import Traced
from quorate.servers.kafka.protocol import ErrorCode
from quorate.testing import KafkaService


class KafkaState:
    """Reports each replica's records and high watermark, and the ISR."""

    def __init__(self, demo: Demo, kafka: KafkaService, topic: str) -> None:
        self._demo, self._kafka, self._topic = demo, kafka, topic
        self._logs = {broker.name: ReplicaLog() for broker in kafka}
        self._began = time.time()

    def show_message(self, message: Traced, is_refused: bool) -> None:
        """Show a message, and the state of the broker that has logged it. A refused Produce adds no records."""
        fields, state = message.event.fields, message.event.state
        broker, first, end = message.receiver, fields.get("offset", state["end"]), state["end"]
        match message.event.name:
            case "Produce":
                end += fields["records"] * (not is_refused)
                text = "Produce: {count} records"
            case "Fetch":
                text = "Fetch: I have {first} records; send me the next ones when you have any"
            case "FetchResponse":
                text = "FetchResponse: here are the records {first} to {last}"
            case _ if fields["error"]:
                broker, text = message.sender, "ProduceResponse: {error}"
            case _:
                broker, end = message.sender, max(end, fields["end"])
                text = "ProduceResponse: the records up to {last} are acknowledged"
        error = ErrorCode(fields.get("error", 0)).name
        values: dict[str, Any] = {
            "first": first,
            "last": fields.get("end", end) - 1,
            "count": fields.get("records"),
            "error": error,
        }
        at = max(message.at, self._began)  # A Fetch may have been waiting since the previous part.
        self._demo.message(message.sender, message.receiver, text, at=at, **values)
        self._show_log(broker, end, state["high_watermark"])

    def show_partition(self) -> None:
        """Report the current leader, ISR and logs."""
        partition, leader = self._kafka.partition(self._topic), self._kafka.leader_of(self._topic)
        ends = self._kafka.log_end_offsets(self._topic)
        for number, broker in enumerate(self._kafka, 1):
            in_sync = "yes" if number in partition.isr else "no"
            role = "leader" if broker == leader else "follower"
            self._demo.node(broker, role=role, leads=broker == leader, facts={"in the ISR": in_sync})
            if number in ends:
                self._show_log(broker.name, ends[number], partition.end_offset or 0)

    def _show_log(self, name: str, end: int, high_watermark: int) -> None:
        log = self._logs[name]
        log.update(dict.fromkeys(range(end), ""))
        log.committed = high_watermark - 1
        self._demo.node(name, log=log.ranges(), marker="high watermark")

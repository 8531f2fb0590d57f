"""Reads the replicas of the Kafka demo's partition from the brokers' segment files."""

from pathlib import Path
from struct import Struct

from quorate.demos.narration import Demo
from quorate.demos.replica_log import ReplicaLog
from quorate.testing import KafkaService, Member

_BATCH = Struct(">qii7xi")
"""The header of a record batch: its first offset, its length, its leader epoch, and its last offset's delta."""
_OFFSET_AND_LENGTH_BYTES = 12


class KafkaState:
    """Reports each replica's log, and the records that have moved since the last report."""

    def __init__(self, demo: Demo, kafka: KafkaService, topic: str) -> None:
        self._demo, self._topic = demo, topic
        self._logs = {broker: ReplicaLog() for broker in kafka}

    def show_logs(self, leader: Member) -> None:
        """Report the changes in the files. New records appear as a Produce on the leader, or a Fetch on a follower."""
        demo = self._demo
        # The leader is read last, so that its log has every record that its followers have fetched.
        readings = [(broker, self._on_disk(broker)) for broker in sorted(self._logs, key=leader.__eq__)]
        for broker, found in reversed(readings):
            log = self._logs[broker]
            if gone := log.update(found, last=-1):
                demo.event(broker, "truncates the records {first} to {last}", first=min(gone), last=max(gone))
                demo.node(broker, log=log.ranges())
            if (new := found.keys() - log.entries.keys()) and broker.pid:
                if broker == leader:
                    demo.message(
                        "producer", leader, "Produce: records {first} to {last}", first=min(new), last=max(new)
                    )
                else:
                    demo.message(
                        leader, broker, "Fetch: copies records {first} to {last}", first=min(new), last=max(new)
                    )
            log.update(found)
            demo.node(broker, log=log.ranges(), marker="high watermark")

    def show_leader(self, leader: Member) -> None:
        for broker in self._logs:
            self._demo.node(broker, role="leader" if broker == leader else "follower", leads=broker == leader)

    def show_isr(self, isr: list[int], watermark: int) -> None:
        """Report the ISR and the high watermark, which are those of the leader."""
        facts = {"ISR": ", ".join(map(str, sorted(isr))), "high watermark": watermark}
        self._demo.node(self._topic, role="topic", facts=facts)
        for number, (broker, log) in enumerate(self._logs.items(), 1):
            if number in isr and broker.pid:
                log.committed = watermark - 1
            self._demo.node(broker, facts={"in the ISR": "yes" if number in isr else "no"}, log=log.ranges())

    def _on_disk(self, broker: Member) -> dict[int, str]:
        """Return the leader epoch of each record, by its offset."""
        records: dict[int, str] = {}
        for segment in Path(broker.log).parent.rglob(f"{self._topic}-0/*.log"):
            data, at = segment.read_bytes(), 0
            while at + _BATCH.size <= len(data):
                first, length, epoch, delta = _BATCH.unpack_from(data, at)
                if not length:  # The rest is preallocated.
                    break
                records |= dict.fromkeys(range(first, first + delta + 1), f"epoch {epoch}")
                at += _OFFSET_AND_LENGTH_BYTES + length
        return records

"""Changes the order in which Kafka's consumers get the records of a run, by rewriting the responses to their fetches.

A record in another partition is delayed by hiding that partition, as if its leader were slow. Two records in one
partition swap their offsets instead. A consumer then gets them as it could if the topic had more partitions.
"""

from collections.abc import Callable, Sequence
from typing import Final

from quorate.cluster.inspection.kafka import Record
from quorate.explore.application.traffic import Call, Traffic
from quorate.faults import kinds
from quorate.faults.policy import Exchange, Fault, Link
from quorate.faults.protocols.kafka import KafkaAdapter, KafkaRequest
from quorate.servers.kafka.protocol import batches, decode_response, encode_response

_DECOMPRESSED_MAX: Final = 1 << 28
_Partition = tuple[str, int]


class LateRecords:
    """Hides all records until ``delay`` or ``end`` is called. ``rewrite`` must see every response."""

    def __init__(self, traffic: Traffic) -> None:
        self.has_delivered = False
        self._traffic = traffic
        self._is_hidden: Callable[[_Partition], bool] = lambda _: True
        self._replacements: dict[tuple[_Partition, int], Record] = {}

    def delay(self, earlier: Record, later: Record, records: Sequence[Record]) -> bool:
        """Deliver one of the run's records before another. Return False if their partition has that order already."""
        partition = earlier.topic, earlier.partition
        is_shared = partition == (later.topic, later.partition)
        if is_shared and later.offset <= earlier.offset:
            return False
        self._is_hidden = lambda other: other == partition and not is_shared
        if is_shared:
            rest = [
                each for each in records if (each.topic, each.partition) == partition and each.offset >= earlier.offset
            ]
            # The records with the same key stay behind the delayed one.
            moved = sorted(rest, key=lambda each: each == earlier or (each.key is not None and each.key == earlier.key))
            self._replacements = {(partition, old.offset): new for old, new in zip(rest, moved, strict=True)}
        self._traffic.release()
        return True

    def end(self) -> None:
        """Hide nothing any more. Swapped records keep their new offsets."""
        self._is_hidden = lambda _: False
        self._traffic.release()

    def rewrite(self, call: Call, exchange: Exchange) -> Fault | None:
        is_fetch = call.point.operation in call.point.traits.record_fetches
        return (
            _Rewrite(self)
            if is_fetch and call.operation.outcome and call.operation.outcome.shape == "records"
            else None
        )

    def respond(self, link: Link, exchange: Exchange, response: bytes) -> None:
        request, adapter = exchange.request, link.adapter
        assert isinstance(request, KafkaRequest)
        assert isinstance(adapter, KafkaAdapter)
        fields = decode_response(request.header.api, request.header.version, response[4:])[1]
        has_records = False
        for topic in fields["responses"]:
            for row in topic["partitions"]:
                partition = topic["topic"] or adapter.topic_of(topic["topic_id"]), row["partition_index"]
                data = b"" if self._is_hidden(partition) else bytes(row["records"] or b"")
                row["records"] = self._with_replacements(partition, data)
                has_records |= bool(data)
        self.has_delivered |= has_records
        if not has_records:  # The consumer would otherwise ask again at once, and never be idle.
            hold = kinds.Hold()
            hold.after(link, exchange, response)
            self._traffic.run.pauses.append(hold.release)
        link.replace_response(exchange, "", encode_response(request.header, fields))

    def _with_replacements(self, partition: _Partition, data: bytes) -> bytes:
        parts = []
        for at, batch in batches.batches(data):
            offsets = range(batch.base_offset, batch.next_offset)
            if not any((partition, offset) in self._replacements for offset in offsets):
                parts.append(data[at : at + batch.size])
                continue
            records = list(batches.records(data, at, batch, _DECOMPRESSED_MAX))
            for record in records:
                if new := self._replacements.get((partition, record.offset)):
                    record.key, record.value, record.headers, record.timestamp = (
                        new.key,
                        new.value,
                        new.headers,
                        new.timestamp,
                    )
            parts.append(
                batches.build(
                    records,
                    leader_epoch=batch.leader_epoch,
                    attributes=batch.attributes & ~batches.CODECS,
                    producer_id=batch.producer_id,
                    producer_epoch=batch.producer_epoch,
                    base_sequence=batch.base_sequence,
                )
            )
        return b"".join(parts)


class _Rewrite(Fault):
    def __init__(self, records: LateRecords) -> None:
        self._records = records

    def after(self, link: Link, exchange: Exchange, response: bytes) -> None:
        self._records.respond(link, exchange, response)

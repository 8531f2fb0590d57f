"""The search's support for Kafka. Its store has the committed records that a run has added to the topics."""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from itertools import islice
from typing import Final

from quorate.cluster.inspection.kafka import KafkaClient, Login, Record
from quorate.explore.common import payloads
from quorate.explore.common.data import DataEntry, EntryKind
from quorate.explore.common.footprints import EVERYTHING
from quorate.explore.services.store import Store, StoreError
from quorate.explore.services.traits import SentRecord, Server, ServiceTraits
from quorate.faults.protocols.kafka import KafkaRequest
from quorate.faults.request import Request, RequestOutcome
from quorate.servers.kafka.protocol import KafkaError, batches

_DECOMPRESSED_MAX: Final = 1 << 24
_MESSAGES_MAX: Final = 20
_WRITES: Final = ("Produce", "EndTxn")
_TRACING_HEADERS: Final = ("traceparent", "tracestate", "baggage", "b3", "x-b3-", "x-datadog-", "sentry-trace")
"""Headers that are not compared. A retry has a new tracing span, but it is still the same message."""


class Kafka(ServiceTraits):
    """Kafka, with the classic protocol for consumer groups or that of KIP-848."""

    usual_port = 9092
    variable = address_variables = "KAFKA_BOOTSTRAP_SERVERS"
    url_schemes = "kafka"
    upkeep = ("Heartbeat", "ConsumerGroupHeartbeat")
    refreshes = ("Metadata",)
    subscriptions = group_joins = ("JoinGroup", "ConsumerGroupHeartbeat")
    offset_fetches = ("OffsetFetch",)
    record_fetches = ("Fetch",)
    offset_commits = ("OffsetCommit",)
    sleeps_between_polls = False

    def create_store(self, server: Server) -> Store:
        return KafkaStore(server.variables)

    def is_repeated_by_client(self, outcome: RequestOutcome) -> bool:
        return True

    def may_lose(self, request: Request, *, uses_sentinel: bool) -> bool:
        return isinstance(request, KafkaRequest) and request.fields.get("acks") in (0, 1)

    def messages(self, request: Request) -> tuple[SentRecord, ...]:
        with suppress(KafkaError):
            if isinstance(request, KafkaRequest) and request.operation == "Produce":
                return tuple(islice(_produced(request), _MESSAGES_MAX))
        return ()

    def touched_names(self, request: Request) -> list[str]:
        return list(request.names.get("topic", [EVERYTHING])) if request.operation in _WRITES else []


def _produced(request: KafkaRequest) -> Iterator[SentRecord]:
    for name, topic in zip(request.names.get("topic", ()), request.fields["topic_data"], strict=False):
        for data in (bytes(partition["records"] or b"") for partition in topic["partition_data"]):
            for at, batch in batches.batches(data):
                records = batches.records(data, at, batch, _DECOMPRESSED_MAX)
                yield from (SentRecord.of(name, record.key, record.value) for record in records)


class KafkaStore(Store):
    """The records in all topics of a cluster.

    Topics are not restored, because deleting one would disturb its consumers. Instead, each run reads only the records
    after the offsets at which it started.
    """

    def __init__(self, variables: Mapping[str, str]) -> None:
        """Connect as the application does, with the ``variables`` of ``KafkaService.env``."""
        login = None
        if password := variables.get("KAFKA_SASL_PASSWORD"):
            login = Login(variables["KAFKA_SASL_MECHANISM"], variables["KAFKA_SASL_USERNAME"], password)
        self.client = KafkaClient(variables["KAFKA_BOOTSTRAP_SERVERS"], login=login)
        self.starts: dict[str, dict[int, int]] = {}

    async def mark(self) -> None:
        self.starts = await self._end_offsets()

    async def read(self) -> list[DataEntry]:
        return list(map(_entry, await self.records()))

    async def records(self) -> list[Record]:
        """Return the records since ``mark``."""
        records: list[Record] = []
        for topic, ends in (await self._end_offsets()).items():
            starts = dict.fromkeys(ends, 0) | self.starts.get(topic, {})
            if starts != ends:
                records += await self.client.read(topic, offset=starts, limit=None, max_bytes=None)
        return records

    async def close(self) -> None:
        self.client.close()

    async def _end_offsets(self) -> dict[str, dict[int, int]]:
        offsets: dict[str, dict[int, int]] = {}
        for topic in await self.client.topics():
            for partition in topic.partitions:
                if partition.end_offset is None:
                    raise StoreError(f"cannot read topic {topic.name}: partition {partition.id} reports no end offset")
                offsets.setdefault(topic.name, {})[partition.id] = partition.end_offset
        return offsets


def _entry(record: Record) -> DataEntry:
    fields = {} if record.key is None else payloads.fields("key", record.key)
    fields |= payloads.fields("value", record.value)
    for name, value in record.headers:
        if not name.lower().startswith(_TRACING_HEADERS):
            fields |= payloads.fields(f"headers.{name}", value)
    return DataEntry(EntryKind.RECORD, record.topic, fields)

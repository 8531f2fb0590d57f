"""The Kafka client of the commands, the console and the fixtures."""

import ssl
from collections.abc import AsyncGenerator, Callable, Collection, Mapping, Sequence
from contextlib import aclosing
from typing import Final, Self

from quorate.cluster.inspection.errors import AlreadyExistsError
from quorate.cluster.inspection.kafka import groups, search, topics
from quorate.cluster.inspection.kafka.connections import Connections, address_of, gather
from quorate.cluster.inspection.kafka.consumer import Consumer
from quorate.cluster.inspection.kafka.model import (
    Broker,
    ClusterInfo,
    Group,
    NewRecord,
    OffsetReset,
    Record,
    ResetTarget,
    SearchResult,
    Topic,
    TopicSetting,
)
from quorate.cluster.inspection.kafka.producer import Producer
from quorate.errors import UsageError
from quorate.servers.kafka.client.login import Login

_GROUPS_AT_ONCE: Final = 50


class KafkaClient(Connections):
    """A client of one cluster. It connects on demand, and tasks of one event loop may share it.

    Use it with ``async with``, or call ``close``. Every method raises an ``InspectionError`` if it fails, or UsageError
    for an invalid argument. After a change of leader or coordinator, a request is retried until the timeout. If no
    broker has ever responded, a failure to connect is raised at once.

    Args:
        bootstrap: Some of the brokers, as ``host:port,...``.
        tls: The context for TLS, or None for plain TCP.
        login: The credentials for SASL, or None.
        timeout: How long each step is retried, in seconds.
    """

    def __init__(
        self, bootstrap: str, *, tls: ssl.SSLContext | None = None, login: Login | None = None, timeout: float = 30.0
    ) -> None:
        super().__init__(bootstrap, tls, login, timeout)
        self._producer = Producer(self)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    async def cluster(self) -> ClusterInfo:
        """Return the cluster's id and its live brokers."""
        response = await self.retry(lambda: self.metadata([]))
        brokers = [Broker(row["node_id"], address_of(row), row["rack"]) for row in response["brokers"]]
        return ClusterInfo(response["cluster_id"], sorted(brokers, key=lambda broker: broker.id))

    # ---- topics

    async def topics(self, *, internal: bool = False, offsets: bool = True) -> list[Topic]:
        """Return the topics, sorted by name.

        ``internal`` includes Kafka's internal topics. If ``offsets`` is false, the partition leaders are not asked for
        their offsets.
        """
        found = await self.retry(lambda: topics.find_all(self, None))
        found = [topic for topic in found if internal or not topic.internal]
        return await topics.with_offsets(self, found) if offsets else found

    async def topic(self, name: str, *, offsets: bool = True) -> Topic:
        """Return one topic. Raises NotFoundError."""
        found = await self.retry(lambda: topics.find(self, name))
        return (await topics.with_offsets(self, [found]))[0] if offsets else found

    async def topic_settings(self, name: str) -> list[TopicSetting]:
        """Return all settings of a topic by name, including defaults. Raises NotFoundError."""
        return await self.retry(lambda: topics.settings(self, name))

    async def create_topic(
        self,
        name: str,
        partitions: int | None = None,
        replication_factor: int | None = None,
        config: Mapping[str, str] | None = None,
    ) -> None:
        """Create a topic, and wait until the brokers know it. Raises AlreadyExistsError.

        An argument of None selects the broker's default.
        """
        counts = (-1 if count is None else count for count in (partitions, replication_factor))
        if not await topics.create(self, name, next(counts), next(counts), config or {}):
            raise AlreadyExistsError(f"topic {name} already exists")

    async def alter_topic(
        self, name: str, partitions: int | None = None, config: Mapping[str, str | None] | None = None
    ) -> None:
        """Change a topic, and wait until the brokers know of the change. Raises NotFoundError.

        Args:
            name: The topic's name.
            partitions: The new number of partitions, which cannot be lower than the current one.
            config: The settings to change. None restores a setting's default.
        """
        await topics.alter(self, name, partitions, config or {})

    async def delete_topic(self, name: str) -> None:
        """Delete a topic, and wait until the brokers know of the deletion. Raises NotFoundError."""
        await topics.delete(self, name)

    # ---- records

    async def produce(self, topic: str, records: Sequence[NewRecord], *, compression: str = "none") -> list[Record]:
        """Write records to an existing topic, once each, and return them with their partitions and offsets.

        Keys are partitioned as by Kafka's Java producer. Records without a key or a partition all go to one partition,
        which the client chooses at random, so that they keep their order. After an error, some records may have been
        written. ``compression`` is none, gzip, snappy, lz4 or zstd.
        """
        return await self._producer.produce(topic, records, compression)

    async def stream(
        self,
        topic: str,
        *,
        partitions: Sequence[int] | None = None,
        offset: int | Mapping[int, int] | None = None,
        timestamp: int | None = None,
        last: int | None = None,
        follow: bool = False,
        committed: bool = True,
        last_max_bytes: int | None = None,
    ) -> AsyncGenerator[list[Record]]:
        """Yield a topic's records in non-empty lists, from the beginning unless an argument says otherwise.

        Each partition is in offset order, and partitions are merged by timestamp. No group is joined.

        Args:
            topic: The topic's name.
            partitions: The partitions to read, or None for all.
            offset: The first offset, for all partitions or by partition.
            timestamp: Start at each partition's first record from this time on (milliseconds since the Unix epoch).
            last: Start with this many of the newest records, counted over all the partitions.
            follow: Wait for new records, instead of stopping where the topic ended at the start of the call.
            committed: Skip aborted transactions and stop before open ones (``isolation.level=read_committed``).
            last_max_bytes: With ``last``, drop the oldest records that exceed this total size.
        """
        if sum(start is not None for start in (offset, timestamp, last)) > 1:
            raise UsageError("only one of an offset, a time and a number of last records can be given")
        consumer = Consumer(self, await self.topic(topic, offsets=False), partitions, committed)
        await consumer.seek(offset, timestamp)
        if last is not None and (newest := await consumer.last(last, last_max_bytes)):
            yield newest
        for source in (consumer.existing, consumer.follow) if follow else (consumer.existing,):
            async with aclosing(source()) as chunks:
                async for chunk in chunks:
                    if chunk:
                        yield chunk

    async def read(
        self,
        topic: str,
        *,
        partitions: Sequence[int] | None = None,
        offset: int | Mapping[int, int] | None = None,
        timestamp: int | None = None,
        last: int | None = None,
        committed: bool = True,
        limit: int | None = 1000,
        max_bytes: int | None = 16 << 20,
    ) -> list[Record]:
        """Return the first records of ``stream``, up to ``limit`` records and a total size of ``max_bytes``.

        A single record may exceed ``max_bytes``. With ``last``, the limits keep the newest records. None means no
        limit.
        """
        chunks = self.stream(
            topic,
            partitions=partitions,
            offset=offset,
            timestamp=timestamp,
            last=last if last is None or limit is None else min(last, limit),
            committed=committed,
            last_max_bytes=max_bytes,
        )
        found: list[Record] = []
        size = 0
        async with aclosing(chunks):
            async for chunk in chunks:
                for record in chunk:
                    size += record.size
                    if len(found) == limit or (found and max_bytes is not None and size > max_bytes):
                        return found
                    found.append(record)
        return found

    async def search(
        self,
        topic: str,
        matches: Callable[[Record], bool],
        *,
        partitions: Sequence[int],
        offsets: Mapping[int, int],
        timestamp: int | None,
        limit: int,
        max_bytes: int,
    ) -> SearchResult:
        """Scan committed records in the order of ``stream``, for a few seconds at most.

        Args:
            topic: The topic's name.
            matches: Selects the records to return.
            partitions: The partitions to read.
            offsets: The first offset by partition. To continue a search, update them with its result's ``positions``.
            timestamp: Also skip to each partition's first record from this time on.
            limit: Stop after this many matches.
            max_bytes: Stop when the matches have reached this total size.
        """
        consumer = Consumer(self, await self.topic(topic, offsets=False), partitions, committed=True)
        await consumer.seek(offsets, timestamp)
        return await search.scan(consumer, matches, limit, max_bytes)

    async def held_back(self, topic: str, partitions: Sequence[int]) -> dict[int, range]:
        """Return the offsets of each partition that a reader of committed records cannot reach yet.

        They begin with an open transaction, and include all later records, also those outside of transactions.
        """
        keys = [(topic, partition) for partition in partitions]
        ends = await topics.list_offsets(self, keys, topics.LATEST)
        stable = await topics.list_offsets(self, keys, topics.LATEST, committed=True)
        return {key[1]: range(stable[key], ends[key]) for key in keys}

    # ---- groups

    async def group_ids(self, *, only_consumers: bool = False) -> list[str]:
        """Return the ids of all groups, sorted. ``only_consumers`` omits others, such as share and Connect groups."""
        return await self.retry(lambda: groups.list_ids(self, only_consumers))

    async def groups(self, *, ids: Sequence[str] | None = None, limit: int | None = 1000) -> list[Group]:
        """Return the first ``limit`` groups in ``ids``, with their members and lag. ``ids`` defaults to all groups."""
        ids = (await self.group_ids() if ids is None else ids)[:limit]
        found: list[Group] = []
        for at in range(0, len(ids), _GROUPS_AT_ONCE):
            some = ids[at : at + _GROUPS_AT_ONCE]
            found += filter(None, await gather(groups.describe_if_visible(self, id) for id in some))
        return await groups.with_lag(self, found)

    async def group(self, id: str) -> Group:
        """Return one group, with its members and lag. Raises NotFoundError."""
        found = await self.retry(lambda: groups.describe(self, id))
        return (await groups.with_lag(self, [found]))[0]

    async def reset_offsets(
        self,
        id: str,
        target: ResetTarget,
        value: int = 0,
        *,
        selection: Mapping[str, Collection[int]] | None = None,
        dry_run: bool = False,
    ) -> list[OffsetReset]:
        """Set the committed offsets of a group that has no members, and return the changes.

        As in Kafka's tool, an offset that is out of range is moved to the start or the end of the partition's log.

        Args:
            id: The group's id. With a ``selection``, a missing group is created.
            target: The start or the end of each partition, the offset ``value``, the first record from the time
                ``value`` on (milliseconds since the Unix epoch), or the committed offset plus ``value``.
            value: The number for ``target``.
            selection: The partitions by topic, where an empty list means all. The default is all partitions of the
                topics in which the group has committed an offset. For a shift, it is only the partitions with a
                committed offset.
            dry_run: Only return the changes.
        """
        resets = await groups.plan_reset(self, id, selection or {}, target, value)
        if not dry_run:
            # Only the commit is repeated, so that a lost response does not shift the offsets twice.
            await self.retry(lambda: groups.commit(self, id, resets))
        return resets

    async def apply_reset(self, id: str, resets: Sequence[OffsetReset]) -> None:
        """Commit the result of a dry run. Raises VersionMismatchError if it is out of date."""
        await groups.check_plan(self, id, resets)
        await self.retry(lambda: groups.commit(self, id, resets))

    async def delete_group(self, id: str) -> None:
        """Delete a group that has no members, with its committed offsets. Raises NotFoundError."""
        await self.retry(lambda: groups.delete(self, id))

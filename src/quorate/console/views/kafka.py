"""The views of Kafka's topics, records, groups and brokers.

Kafka has no index for a search by key or value, so a search reads the records, oldest first. It stops after 50 matches,
100,000 records or three seconds, and offers to continue. It can continue only if the topic has at most about 1,000
partitions. A larger topic must be searched one partition at a time.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Final

from quorate.cluster.inspection.errors import InspectionError, NotFoundError
from quorate.cluster.inspection.kafka import Group, Record, Topic
from quorate.console.language import _, counted
from quorate.console.query import PAGE_SIZE, Query, natural
from quorate.console.sources import Sources, require
from quorate.console.values import finder
from quorate.console.views import Context, Summary, health

_BYTES_MAX: Final = 4 << 20
"""The limit on the total size of the records on one page. A single record may exceed it."""
_GROUPS_MAX: Final = 200
"""The number of groups whose lag the overview adds up."""


def _end_offsets(topics: Iterable[Topic]) -> dict[tuple[str, int], int]:
    return {(t.name, p.id): p.end_offset for t in topics for p in t.partitions if p.end_offset is not None}


def _health(topics: Sequence[Topic]) -> tuple[str, str]:
    found = [partition for topic in topics for partition in topic.partitions]
    if offline := sum(partition.leader is None for partition in found):
        return health(offline, _("{count} offline"))
    return health(
        sum(len(partition.isr) < len(partition.replicas) for partition in found), _("{count} under-replicated"), "warn"
    )


def total_lag(groups: Iterable[Group]) -> int | None:
    """Return the total lag of the groups that consume any partition, or None if any group's lag is unknown."""
    lags = [group.lag for group in groups if group.offsets]
    return None if None in lags else sum(lag or 0 for lag in lags)


async def summary(sources: Sources) -> Summary:
    kafka = require(sources.kafka)
    everything = await kafka.topics(internal=True)
    found = [topic for topic in everything if not topic.internal]
    sources.plots.rate("throughput", _end_offsets(found))
    # Show the topics even if the lag is unknown. The user may lack access to the groups, or a coordinator may be down.
    lag = None
    with suppress(InspectionError):
        lag = total_lag(await kafka.groups(limit=_GROUPS_MAX))
    sources.plots.gauge("lag", lag)
    detail = counted(sum(len(topic.partitions) for topic in found), "{count} partition", "{count} partitions")
    return Summary(*_health(everything), len(found), counted(len(found), "topic", "topics"), detail)


async def topics(sources: Sources, query: Query) -> Context:
    found = await require(sources.kafka).topics(internal=bool(query.text("internal")))
    return {"page": query.page(found, lambda topic: topic.name), "health_of": _health}


async def brokers(sources: Sources, query: Query) -> Context:
    kafka = require(sources.kafka)
    cluster = await kafka.cluster()
    found = [partition for topic in await kafka.topics(internal=True, offsets=False) for partition in topic.partitions]
    replicas = Counter(id for partition in found for id in partition.replicas)
    live = {broker.id: broker for broker in cluster.brokers}
    return {
        "cluster": cluster,
        "live": live,
        "page": query.page(sorted({*live, *replicas})),
        "leaders": Counter(partition.leader for partition in found),
        "replicas": replicas,
        "in_sync": Counter(id for partition in found for id in partition.isr),
    }


async def _topic(sources: Sources, query: Query) -> tuple[Topic, Context]:
    """Return the topic of the URL, and the variables that all of its tabs share."""
    topic = await require(sources.kafka).topic(query.required("name"))
    throughput = sources.plots.rate(("topic", topic.name), _end_offsets([topic]))
    return topic, {"title": topic.name, "topic": topic, "health": _health([topic]), "throughput": throughput}


async def partitions(sources: Sources, query: Query) -> Context:
    topic, context = await _topic(sources, query)
    return context | {"page": query.page(topic.partitions)}


async def settings(sources: Sources, query: Query) -> Context:
    topic, context = await _topic(sources, query)
    found = await require(sources.kafka).topic_settings(topic.name)
    return context | {"settings": sorted(found, key=lambda setting: not setting.overridden)}


async def records(sources: Sources, query: Query) -> Context:
    """Show the newest records, or scan forward for those that the URL selects. ``after`` continues an earlier page."""
    topic, context = await _topic(sources, query)
    kafka, chosen = require(sources.kafka), query.number("partition")
    if chosen is not None and chosen >= len(topic.partitions):
        raise NotFoundError(_("topic {name} has no partition {partition}", name=topic.name, partition=chosen))
    selected = [partition for partition in topic.partitions if chosen in (None, partition.id)]
    searching = any(map(query.text, ("key", "value", "until")))
    # Skip the partitions whose leader did not report its offsets in time, except in a search. A search is not
    # refreshed, so it waits for a slow leader.
    ids = [one.id for one in selected if (one.leader if searching else one.end_offset) is not None]
    tail = not (searching or query.text("offset") or query.text("time"))
    context |= {"unreadable": len(selected) - len(ids), "tail": tail, "searching": searching, "following": None}
    context["held_back"] = sum(map(len, (await kafka.held_back(topic.name, ids)).values()))
    if tail:
        newest = await kafka.read(topic.name, partitions=ids, last=PAGE_SIZE, max_bytes=_BYTES_MAX)
        return context | {"records": newest[::-1]}
    cursor = _cursor(query.text("after"))
    found = await kafka.search(
        topic.name,
        _filter(query),
        partitions=ids,
        offsets=dict.fromkeys(ids, query.number("offset") or 0) | cursor,
        timestamp=query.time("time"),
        limit=PAGE_SIZE,
        max_bytes=_BYTES_MAX,
    )
    scanned = (query.number("scanned") or 0) + found.scanned
    if found.remaining:
        after = ",".join(f"{id}:{offset}" for id, offset in sorted((cursor | found.positions).items()))
        context["following"] = query.here(after=after, scanned=scanned if searching else None)
    # A search is too expensive to repeat every two seconds.
    return context | {"records": found.records, "result": found, "scanned": scanned, "refreshes": not searching}


def _filter(query: Query) -> Callable[[Record], bool]:
    """Return a predicate for the records that match the key, the value and the time range in the URL.

    Timestamps can be out of order, so a record after the end of the range does not end the search.
    """
    key, value = (finder(query.text(name)) for name in ("key", "value"))
    since, until = query.time("time"), query.time("until")

    def matches(record: Record) -> bool:
        return (
            (since is None or record.timestamp >= since)
            and (until is None or record.timestamp < until)
            and key(record.key or b"")
            and value(record.value or b"")
        )

    return matches


def _cursor(text: str) -> dict[int, int]:
    """Parse ``PARTITION:OFFSET,...``."""
    pairs = (pair.partition(":") for pair in text.split(",") if pair)
    return {natural("after", id): natural("after", offset) for id, _colon, offset in pairs}


async def record(sources: Sources, query: Query) -> Context | bytes:
    name = query.required("name")
    partition, offset = (natural(what, query.required(what)) for what in ("partition", "offset"))
    kafka = require(sources.kafka)
    if partition >= len((await kafka.topic(name, offsets=False)).partitions):
        raise NotFoundError(_("topic {name} has no partition {partition}", name=name, partition=partition))
    held_back = offset in (await kafka.held_back(name, [partition]))[partition]
    found = await kafka.read(name, partitions=[partition], offset=offset, committed=not held_back, limit=1)
    if not found or found[0].offset != offset:
        raise NotFoundError(
            _(
                "partition {partition} of topic {name} has no committed record at offset {offset}",
                partition=partition,
                name=name,
                offset=offset,
            )
        )
    if query.text("download"):
        return found[0].value or b""
    return {
        "title": _("Partition {partition}, offset {offset}", partition=partition, offset=offset),
        "record": found[0],
        "held_back": held_back,
    }


async def groups(sources: Sources, query: Query) -> Context:
    kafka = require(sources.kafka)
    page = query.page(await kafka.group_ids(), str)
    return {"page": page, "groups": await kafka.groups(ids=page.rows)}


async def group(sources: Sources, query: Query) -> Context:
    found = await require(sources.kafka).group(query.required("name"))
    committed = {(one.topic, one.partition): one.committed for one in found.offsets if one.committed is not None}
    return {
        "title": found.id,
        "group": found,
        "page": query.page(found.offsets),
        "clients": {member.id: member.client_id for member in found.members},
        "lag_max": max((one.lag or 0 for one in found.offsets), default=0),
        "lag": sources.plots.gauge(("lag", found.id), found.lag),
        "progress": sources.plots.rate(("progress", found.id), committed),
    }

"""The data that a run leaves on the servers, and its differences from that of the runs without a fault.

The differences are warnings about what a test does not assert. Only resources that the application has written are
read, and only up to a limit, so a capture is also safe on an upstream server.
"""

import base64
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple
from urllib.parse import quote

from quorate.cluster.control_client import ClusterError
from quorate.errors import QuorateError
from quorate.faults.request_log import LoggedRequest
from quorate.inspection.errors import NotFoundError
from quorate.inspection.kafka import KafkaClient
from quorate.inspection.zookeeper import ZooKeeperClient
from quorate.kv.client.aio import Client
from quorate.testing.consul import RegistryService
from quorate.testing.kafka import KafkaService
from quorate.testing.parts import ServiceSet
from quorate.testing.redis import RedisService
from quorate.testing.store import KvService
from quorate.testing.zookeeper import ZooKeeperService

_LIMIT: Final = 1000
"""A service with this many written resources is not compared, nor is a resource with this many entries."""
_VALUE_LIMIT: Final = 4096
"""The number of bytes of a value that are compared."""
_SHOWN: Final = 80
_SEQUENCE_NUMBER: Final = re.compile(r"\d{10}$")
_TIME_OR_ID: Final = re.compile(
    r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d[\d:.,]*|(?<!\d)[12]\d{9}(?:\d{3}){0,3}(?:\.\d+)?(?!\d)"
    r"|[0-9a-f]{8}(?:-?[0-9a-f]{4}){3}-?[0-9a-f]{12}"
)
"""Times are masked even if the recordings agree on them, because the recordings may run in the same second."""
_WORD: Final = re.compile(r"[\w-]+")
"""A random token may have any number of hyphens and underscores."""


class StoredValue(NamedTuple):
    """A record, or the value of a znode or key."""

    resource: str
    """The resource as a warning names it, such as ``topic orders``."""
    value: str
    partition: int | None = None
    """The partition within which the entries are ordered, or None if they have no order."""
    lock: str = ""
    """The reason why the entry may be a lock, as a clause."""
    service: str = ""


class State(NamedTuple):
    """The entries of all resources that a run has written."""

    entries: Sequence[StoredValue] = ()
    unread: Sequence[tuple[str, str]] = ()
    """Each service whose state could not be read, with the reason. Only the other services are compared."""


def capture(parts: ServiceSet, requests: Sequence[LoggedRequest]) -> State:
    """Read the resources that the ``requests`` have tried to write. It changes nothing, and raises no error."""
    entries: list[StoredValue] = []
    unread = []
    for service, (selector, read) in _READERS.items():
        own = [one for one in requests if one.service == service]
        names = sorted({name for one in own if one.write for name in one.names.get(selector, ())})
        try:
            if len(names) >= _LIMIT:
                raise ClusterError(f"the test writes {len(names)} {selector}s, and the limit is {_LIMIT - 1}")
            entries += [entry._replace(service=service) for entry in read(parts, names, own)] if names else ()
        except (QuorateError, OSError) as error:
            unread.append((service, str(error)))
    return State(entries, unread)


def _text(value: bytes | None) -> str:
    return "null" if value is None else repr(value[:_VALUE_LIMIT].decode(errors="backslashreplace"))


def _kafka(parts: ServiceSet, topics: Sequence[str], requests: Sequence[LoggedRequest]) -> list[StoredValue]:
    produced = {name for one in requests if one.operation == "Produce" for name in one.names.get("topic", ())}

    async def read(client: KafkaClient) -> list[StoredValue]:
        entries = []
        for topic in filter(produced.__contains__, topics):
            with suppress(NotFoundError):
                records = await client.read(topic, last=_LIMIT, limit=_LIMIT)
                for record in records if len(records) < _LIMIT else ():
                    key = "" if record.key is None else f" with key {_text(record.key)}"
                    entries.append(StoredValue(f"topic {topic}", _text(record.value) + key, record.partition))
        return entries

    return parts.get(KafkaService)._run(read)


def _zookeeper(parts: ServiceSet, paths: Sequence[str], requests: Sequence[LoggedRequest]) -> list[StoredValue]:
    undeleted = _undeleted(requests)

    async def read(client: ZooKeeperClient) -> list[StoredValue]:
        entries = []
        for path in paths:
            if (prefix := _SEQUENCE_NUMBER.sub("", path)) != path and prefix in paths:
                continue
            # The request for a sequential znode names only its prefix.
            is_prefix = path.endswith("/") or await client.stat(path) is None
            found = await _sequential(client, path) if is_prefix else [path]
            if len(found) >= _LIMIT:
                continue
            resource = f"znode {path}{'*' if is_prefix else ''}"
            for name in found:
                with suppress(NotFoundError):
                    znode = await client.get(name)
                    if not znode.stat.ephemeral_owner:
                        entries.append(StoredValue(resource, _text(znode.data), 0 if is_prefix else None))
                    undeleted[path] -= not znode.stat.ephemeral_owner
            # These are ephemeral: they either still exist, or have vanished with their session.
            entries += [StoredValue(f"znode {path}", "", lock="its session never deleted it")] * undeleted[path]
        return entries

    return parts.get(ZooKeeperService)._run(read)


async def _sequential(client: ZooKeeperClient, prefix: str) -> list[str]:
    parent = prefix.rpartition("/")[0]
    stat = await client.stat(parent or "/")
    names = await client.children(parent or "/") if stat and stat.num_children < _LIMIT else []
    return [path for name in names if (path := f"{parent}/{name}") != prefix == _SEQUENCE_NUMBER.sub("", path)]


def _undeleted(requests: Sequence[LoggedRequest]) -> Counter[str]:
    """Count the znodes that were certainly created, and that neither a request nor an injected fault has deleted."""
    counts: Counter[str] = Counter()
    for request in requests:
        if request.fault in ("expire", "kill_client"):
            counts.clear()
        succeeded = not request.outcome or request.fault in ("drop_response", "delay_response")
        for path in request.names.get("path", ()):
            created_as = path if path in counts else _SEQUENCE_NUMBER.sub("", path)
            if request.operation == "create":
                counts[path] += succeeded and request.fault != "kill_client"
            elif request.operation == "delete" and (succeeded or request.outcome == "no response"):
                counts[created_as] = max(0, counts[created_as] - 1)
            elif request.operation == "multi":  # The log does not say which of its parts are deletions.
                counts[created_as] = 0
    return counts


def _consul(parts: ServiceSet, keys: Sequence[str], _: Sequence[LoggedRequest]) -> Iterator[StoredValue]:
    consul = parts.get(RegistryService)
    agent = consul.addresses[0]
    for key in filter(None, keys):
        try:
            (found,) = consul._request(agent, "GET", f"/v1/kv/{quote(key, errors='surrogateescape')}?consistent")
        except ClusterError as error:
            if ": 404 " in str(error):
                continue
            raise
        yield StoredValue(f"Consul key {key}", _text(base64.b64decode(found["Value"] or "")))
        if found.get("Session"):
            yield StoredValue(f"Consul key {key}", "", lock="a session still holds it")


def _store(parts: ServiceSet, keys: Sequence[str], _: Sequence[LoggedRequest]) -> list[StoredValue]:
    async def read(client: Client) -> list[StoredValue]:
        return [
            StoredValue(f"key {key}", _text(item.value), lock="it still has a lease" if item.lease else "")
            for key in keys
            if key and (item := await client.get(key.encode(errors="surrogateescape")))
        ]

    return parts.get(KvService)._run(read)


def _pairs(reply: list[bytes]) -> list[bytes]:
    return [b"%s: %s" % pair for pair in zip(reply[::2], reply[1::2], strict=True)]


_REDIS_READS: Final[dict[str, tuple[str, Callable[[Any], list[bytes]]]]] = {
    "string": (f"GETRANGE 0 {_VALUE_LIMIT}", lambda reply: [reply]),
    "list": (f"LRANGE 0 {_LIMIT}", list),
    "stream": (f"XRANGE - + COUNT {_LIMIT}", lambda reply: [b" ".join(fields) for _, fields in reply]),
    "set": (f"SRANDMEMBER {_LIMIT}", list),
    "hash": (f"HRANDFIELD {_LIMIT} WITHVALUES", _pairs),
    "zset": (f"ZRANGE 0 {_LIMIT} WITHSCORES", _pairs),
}
"""For each type, a command with a bounded reply, and the entries in that reply."""


def _redis(parts: ServiceSet, keys: Sequence[str], _: Sequence[LoggedRequest]) -> Iterator[StoredValue]:
    redis = parts.get(RedisService)
    master = next((one for one in redis.addresses if b"role:master" in redis._command(one, "INFO", "replication")), "")
    if not master:
        raise ClusterError(f"none of {', '.join(redis.addresses)} is a master")
    # The log does not name a request's database.
    for database in re.findall(r"^db(\d+):", redis._command(master, "INFO", "keyspace").decode(), re.MULTILINE):
        select = ("SELECT", database)
        facts = redis._pipeline(master, select, *((word, key) for key in keys for word in ("TYPE", "PTTL")))[1:]
        found = [row for row in zip(keys, facts[::2], facts[1::2], strict=True) if row[1] in _REDIS_READS]
        reads = [(word, key, *rest) for key, kind, _ in found for word, *rest in [_REDIS_READS[kind][0].split()]]
        for (key, kind, ttl), reply in zip(found, redis._pipeline(master, select, *reads)[1:], strict=True):
            values = _REDIS_READS[kind][1](reply)
            lock = "it stays until its TTL ends" if ttl >= 0 and kind == "string" else ""
            for value in values if len(values) < _LIMIT else ():
                yield StoredValue(f"Redis key {key}", _text(value), 0 if kind in ("list", "stream") else None, lock)


_READERS: Final[dict[str, tuple[str, Callable[[ServiceSet, Sequence[str], Sequence[LoggedRequest]], Any]]]] = {
    "kafka": ("topic", _kafka),
    "zookeeper": ("path", _zookeeper),
    "consul": ("key", _consul),
    "redis": ("key", _redis),
    "kv": ("key", _store),
}
"""For each service, the selector that names its resources, and the function that reads them."""


def compare(recordings: Sequence[State], state: State) -> list[str]:
    """Return a warning for each difference between ``state`` and the states of the runs without a fault.

    Times, UUIDs and all words that are not in every recording are ignored, in names as in values. If the recordings
    still disagree about a resource, only its number of entries is compared, provided that they agree on that.
    """
    unread = {service for one in (*recordings, state) for service, _ in one.unread}
    *recordings, state = (
        State([entry for entry in one.entries if entry.service not in unread]) for one in (*recordings, state)
    )
    texts = [" ".join(f"{entry.resource} {entry.value}" for entry in one.entries) for one in recordings]
    stable = set.intersection(*(set(_WORD.findall(_TIME_OR_ID.sub("*", text))) for text in texts))

    def masked(text: str) -> str:
        return _WORD.sub(lambda word: word[0] if word[0] in stable else "*", _TIME_OR_ID.sub("*", text))

    def grouped(one: State) -> defaultdict[tuple[str, bool], list[StoredValue]]:
        groups = defaultdict(list)
        for entry in sorted(one.entries, key=lambda entry: entry.partition or 0):
            groups[masked(entry.resource), not entry.value].append(entry)
        return groups

    actual, recorded = grouped(state), [grouped(one) for one in recordings]
    return [
        warning
        for group in sorted({*actual, *recorded[0]})
        for warning in _differences([one[group] for one in recorded], actual[group], masked)
    ]


def _differences(
    recorded: list[list[StoredValue]], actual: list[StoredValue], masked: Callable[[str], str]
) -> Iterator[str]:
    """Yield the warnings for the resources that have one name, apart from its random parts."""
    usual = recorded[0]
    if any(len(one) != len(usual) for one in recorded) or not (usual or actual):
        return
    last = (actual or usual)[-1]
    expected, *others, found = (Counter(masked(entry.value) for entry in one) for one in (*recorded, actual))
    shown = {masked(entry.value): _short(entry.value) for entry in (*usual, *actual)}
    extra, missing = found - expected, expected - found
    if last.lock and len(actual) > len(usual):
        yield f"a lock is left behind: {last.resource} ({last.lock})"
    elif not last.value:
        return  # Fewer locks than usual do no harm.
    elif any(other != expected for other in others):
        if len(actual) != len(usual):
            yield f"a count differs: {last.resource} has {len(actual)} entries, and {len(usual)} without the fault"
    elif last.partition is None and extra and missing:
        now, before = (_some([shown[value] for value in values]) for values in (extra, missing))
        yield f"a value differs: {last.resource} has {now}, and {before} without the fault"
    elif extra or missing:
        noun = "value" if last.partition is None else "record"
        if doubled := [shown[value] for value in extra if value in expected]:
            yield f"a {noun} is doubled: {last.resource} has {_some(doubled)} more often than without the fault"
        if new := [shown[value] for value in extra if value not in expected]:
            yield f"a {noun} is new: {last.resource} has {_some(new)} only with the fault"
        if missing:
            yield f"a {noun} is missing: {last.resource} lacks {_some([shown[value] for value in missing])}"
    elif last.partition is not None:
        first, *orders, order = ([(one.partition, masked(one.value)) for one in each] for each in (*recorded, actual))
        if order != first and Counter(order) == Counter(first) and all(other == first for other in orders):
            early, late = next((shown[a[1]], shown[b[1]]) for a, b in zip(order, first, strict=True) if a != b)
            yield f"records are reordered: {last.resource} has {early} before {late}"


def _short(value: str) -> str:
    return value if len(value) <= _SHOWN else f"{value[:_SHOWN]}…"


def _some(values: Sequence[str]) -> str:
    return ", ".join(values[:2]) + (f" and {len(values) - 2} more" if len(values) > 2 else "")

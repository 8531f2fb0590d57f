"""The search's support for Redis. Its store has the keys in all databases of a server."""

import re
from collections.abc import Iterator
from dataclasses import replace
from typing import Any, Final
from urllib.parse import unquote, urlsplit

from quorate.cluster.inspection.sentinel import SentinelInspector
from quorate.common.time_units import SECOND
from quorate.explore.common import payloads
from quorate.explore.common.data import EXPIRES, DataEntry, EntryKind
from quorate.explore.common.footprints import EVERYTHING, stable_name
from quorate.explore.network.gateway import Gateway, Handover, ServerLink
from quorate.explore.services import lua_scripts
from quorate.explore.services.store import Contents, Store
from quorate.explore.services.traits import Server, ServiceTraits
from quorate.faults.protocols.redis import RedisRequest
from quorate.faults.request import Request, RequestOutcome

_UNNAMED_KEYS: Final = re.compile(
    r"KEYS|SCAN|DBSIZE|RANDOMKEY|SORT(_RO)?|Z(UNION|INTER|DIFF)STORE|GEORADIUS(BYMEMBER)?"
)
"""Matches the Redis commands that may touch other keys than those in ``Request.names``."""

# Scripts are atomic, so the application cannot move a job between two keys while they are read.
_READ: Final = """
local reads = {string = {'GET'}, hash = {'HGETALL'}, set = {'SMEMBERS'}, list = {'LRANGE', 0, -1},
    zset = {'ZRANGE', 0, -1, 'WITHSCORES'}, stream = {'XRANGE', '-', '+'}}
local found = {}
for _, key in ipairs(redis.call('KEYS', '*')) do
    local kind = redis.call('TYPE', key).ok
    local read = reads[kind] or {'DUMP'}
    found[#found + 1] = {key, kind, redis.call('PTTL', key), redis.call(read[1], key, unpack(read, 2))}
end
return found
"""
_DUMP: Final = """
local found = {}
for _, key in ipairs(redis.call('KEYS', '*')) do
    found[#found + 1] = {key, redis.call('PTTL', key), redis.call('DUMP', key)}
end
return found
"""
_AGE: Final = """
for _, key in ipairs(redis.call('KEYS', '*')) do
    local ttl = redis.call('PTTL', key)
    if ttl >= 0 then redis.call('PEXPIRE', key, string.format('%d', math.max(ttl - ARGV[1], 0))) end
    if redis.call('TYPE', key).ok == 'stream' then
        for _, group in ipairs(redis.call('XINFO', 'GROUPS', key)) do
            for _, pending in ipairs(redis.call('XPENDING', key, group[2], '-', '+', 10000)) do
                redis.call('XCLAIM', key, group[2], pending[2], 0, pending[1], 'IDLE', pending[3] + ARGV[1], 'JUSTID')
            end
        end
    end
end
"""
"""A script that simulates the passing of time.

It shortens the TTLs. It also raises the idle time of pending stream entries, so that other consumers claim them.
"""
_TIMEOUT: Final = 30 * SECOND
_LENGTH_DIGITS_MAX: Final = 16


class Redis(ServiceTraits):
    """Redis or Valkey."""

    usual_port = 6379
    variable = "REDIS_URL"
    address_variables = "REDIS_HOSTS|REDIS_SENTINEL_HOSTS"
    url_schemes = "rediss?|valkeys?|sentinel"
    can_rewind = True
    allows_several_clusters = True
    upkeep = ("PING",)
    subscriptions = ("SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE")

    def create_gateway(self, url: str) -> Gateway:
        return RedisGateway(url)

    def create_store(self, server: Server) -> Store:
        return RedisStore(server.url)

    def is_repeated_by_client(self, outcome: RequestOutcome) -> bool:
        return outcome.error == "NOSCRIPT"

    def stable_operation(self, operation: str) -> str:
        # A client sends a script's text once per connection or server, and then its hash. Both are the same step.
        return operation.replace("EVALSHA", "EVAL")

    def observe(self, request: Request) -> None:
        if isinstance(request, RedisRequest) and request.script:
            lua_scripts.learn(request.script)

    def touched_names(self, request: Request) -> list[str]:
        keys = request.names["key"]
        if isinstance(request, RedisRequest) and request.is_queued:
            return []
        if request.names.get("script") or _UNNAMED_KEYS.fullmatch(request.operation) or (request.write and not keys):
            return [EVERYTHING]
        return [stable_name(key) for key in keys]


class RedisGateway(Gateway):
    """Replaces the login in a connection's first command, which is where clients send it."""

    async def log_in(self, client: Handover, server: ServerLink) -> None:
        await server.connect()
        if (first := await client.read(1)) != b"*":
            await server.write(first)
            return
        count = int(await _read_line(client))
        words = [await _read_word(client)] if count > 0 else []
        if words and words[0].upper() in (b"AUTH", b"HELLO"):
            words += [await _read_word(client) for _ in range(count - 1)]
            # The user "default" of a server without a password accepts any password.
            login = [(self.user or "default").encode(), (self.password or "any").encode()]
            if words[0].upper() == b"AUTH":
                words[1:] = login
            elif b"AUTH" in (names := [word.upper() for word in words]):
                words[names.index(b"AUTH") + 1 : names.index(b"AUTH") + 3] = login
            count = len(words)
        await server.write(b"*%d\r\n" % count + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words))


async def _read_line(client: Handover) -> bytes:
    line = b""
    while not line.endswith(b"\n") and len(line) < _LENGTH_DIGITS_MAX:
        line += await client.read(1)
    return line


async def _read_word(client: Handover) -> bytes:
    size = int((await _read_line(client)).removeprefix(b"$"))
    return (await client.read(size + 2))[:size]


class RedisStore(Store):
    """One server, given as ``host:port`` or as a URL."""

    def __init__(self, address: str) -> None:
        url = urlsplit(address if "://" in address else f"redis://{address}")
        host = url.netloc.rpartition("@")[2]
        self._address = host if url.port else f"{host}:6379"
        user, password = unquote(url.username or ""), unquote(url.password or "")
        self._client = SentinelInspector(self._address, timeout=_TIMEOUT / SECOND, user=user, password=password)

    async def save(self) -> Contents:
        """Map each ``database/key`` to its TTL in milliseconds, or -1 if it has none, followed by its dump."""
        return {
            f"{database}/{_argument(key)}": b"%d %s" % (ttl_ms, dump)
            for database, keys in (await self._in_each_database(_DUMP)).items()
            for key, ttl_ms, dump in keys
        }

    async def restore(self, contents: Contents) -> None:
        # FLUSHALL would fail the application's blocked XREADGROUP, so only keys that differ are touched.
        present = await self.save()
        commands: list[tuple[str, ...]] = []
        for name in {**present, **contents}:
            database, _, key = name.partition("/")
            if name not in contents:
                commands += [("SELECT", database), ("DEL", key)]
            elif present.get(name) != contents[name]:
                ttl_ms, _, dump = contents[name].partition(b" ")
                ttl = str(int(ttl_ms) + 1)  # For RESTORE, 0 means no TTL.
                commands += [("SELECT", database), ("RESTORE", key, ttl, _argument(dump), "REPLACE")]
        await self._execute(("MULTI",), *commands, ("EXEC",))

    async def read(self) -> list[DataEntry]:
        entries: list[DataEntry] = []
        for database, keys in (await self._in_each_database(_READ)).items():
            prefix = "" if database == "0" else f"db{database}/"
            for key, kind, ttl_ms, value in sorted(keys):
                for entry in _entries(prefix + payloads.text(key), kind, value):
                    # Compare only whether the key has a TTL, because the remaining time differs between runs.
                    expiring = replace(entry, fields={**entry.fields, EXPIRES: "true"}, ttl=ttl_ms / 1000)
                    entries.append(entry if ttl_ms < 0 else expiring)
        return entries

    async def age(self, seconds: float) -> None:
        await self._in_each_database(_AGE, str(round(seconds * 1000)))

    async def _in_each_database(self, script: str, *arguments: str) -> dict[str, Any]:
        keyspace = await self._execute(("INFO", "keyspace"))
        return {
            database: await self._execute(("SELECT", database), ("EVAL", script, "0", *arguments))
            for database in re.findall(r"^db(\d+):", keyspace.decode(), re.MULTILINE)
        }

    async def _execute(self, *commands: tuple[str, ...]) -> Any:
        """Return the reply to the last of the commands."""
        return (await self._client.execute(self._address, *commands))[-1]


def _argument(data: bytes) -> str:
    return data.decode(errors="surrogateescape")


def _entries(key: str, kind: bytes, value: Any) -> Iterator[DataEntry]:
    """Yield a hash as one row, and a collection as one entry for each member."""
    match kind:
        case b"hash":
            yield DataEntry(EntryKind.KEY, key, _named_fields(value))
        case b"list" | b"set":
            for member in value:
                yield DataEntry(EntryKind.KEY, key, payloads.fields("member", member))
        case b"zset":
            for member, score in _pairs(value):
                yield DataEntry(EntryKind.KEY, key, payloads.fields("member", member) | {"score": score.decode()})
        case b"stream":
            for _, names_and_values in value:
                yield DataEntry(EntryKind.RECORD, key, _named_fields(names_and_values))
        case _:
            yield DataEntry(EntryKind.KEY, key, payloads.fields("value", value))


def _pairs(reply: list[bytes]) -> list[tuple[bytes, bytes]]:
    return sorted(zip(reply[::2], reply[1::2], strict=True))


def _named_fields(reply: list[bytes]) -> dict[str, str]:
    fields = {}
    for name, value in _pairs(reply):
        fields.update(payloads.fields(payloads.text(name), value))
    return fields

"""The scripts that read keys, and the forms in which a key is compared and restored. This module does no I/O."""

import hashlib
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any, Final, NamedTuple

import msgpack

from quorate.explore.common import payloads
from quorate.explore.common.data import EXPIRES, DataEntry, EntryKind

# Scripts are atomic, so the application cannot move a job between two keys while they are read.
READ: Final = """
local reads = {string = {'GET'}, hash = {'HGETALL'}, set = {'SMEMBERS'}, list = {'LRANGE', 0, -1},
    zset = {'ZRANGE', 0, -1, 'WITHSCORES'}, stream = {'XRANGE', '-', '+'}}
local has_field_ttls = not redis.pcall('HPTTL', '', 'FIELDS', 1, '').err or redis.call('EXISTS', '') == 1
local function expiring_fields(key, fields)
    local expiring = {}
    for index = 1, has_field_ttls and #fields or 0, 2 do
        local ttl = redis.pcall('HPTTL', key, 'FIELDS', 1, fields[index])[1]
        if ttl and ttl >= 0 then expiring[#expiring + 1] = fields[index] end
    end
    return expiring
end
local function consumer_groups(key)
    local pending, positions = {}, {}
    for _, group in ipairs(redis.call('XINFO', 'GROUPS', key)) do
        positions[#positions + 1] = {group[2], group[8]}
        for _, entry in ipairs(redis.call('XPENDING', key, group[2], '-', '+', 1000000000)) do
            pending[#pending + 1] = {group[2], entry[1]}
        end
    end
    return pending, positions
end
local cursor, keys, found = '0', KEYS, {}
if ARGV[1] == 'all' then keys = redis.call('KEYS', '*') end
if ARGV[1] == 'scan' then cursor, keys = unpack(redis.call('SCAN', ARGV[2], 'COUNT', 2000)) end
for _, key in ipairs(keys) do
    local kind = redis.call('TYPE', key).ok
    if kind ~= 'none' then
        local read, ttl = reads[kind] or {'DUMP'}, redis.call('PTTL', key)
        local value = redis.call(read[1], key, unpack(read, 2))
        local expiring = kind == 'hash' and expiring_fields(key, value) or {}
        local needs_dump = ARGV[1] ~= 'all' and (kind == 'stream' or not reads[kind] or #expiring > 0)
        local dump, pending, positions = needs_dump and redis.call('DUMP', key) or '', {}, {}
        if kind == 'stream' then pending, positions = consumer_groups(key) end
        found[#found + 1] = {key, kind, ttl, value, expiring, dump, pending, positions}
    end
end
return {cursor, cmsgpack.pack(found)}
"""
"""Reads all keys, the next batch of a scan, or the named keys. It returns a cursor, and the input of ``parse``."""
DUMP: Final = """
local found = {}
for _, key in ipairs(redis.call('KEYS', '*')) do
    found[#found + 1] = {key, redis.call('PTTL', key), redis.call('DUMP', key)}
end
return found
"""
AGE: Final = """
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
_HYPERLOGLOG: Final = b"HYLL"
_HYPERLOGLOG_HEADER: Final = 16
_REGISTERS: Final = 16384
_ADDERS: Final = {b"string": "SET", b"hash": "HSET", b"set": "SADD", b"list": "RPUSH", b"zset": "ZADD"}


def argument(data: bytes) -> str:
    return data.decode(errors="surrogateescape")


class Key(NamedTuple):
    """A key with its value."""

    database: int
    name: bytes
    kind: bytes
    ttl_ms: int
    """It is -1 if the key does not expire."""
    value: Any
    expiring_fields: Sequence[bytes]
    dump: bytes
    """The result of DUMP, if ``value`` is not enough to restore the key, and the key is on a large server."""
    pending: Sequence[Sequence[bytes]] = ()
    """The group and the id of each entry of a stream that was delivered, but not acknowledged."""
    positions: Sequence[Sequence[bytes]] = ()
    """The name of each consumer group of a stream, and the id of the last entry that was delivered to it."""

    @property
    def id(self) -> str:
        return f"{self.database}/{argument(self.name)}"

    @property
    def row(self) -> str:
        """The key as a row of a ``LargeTable``. See ``is_volatile``."""
        is_volatile = self.ttl_ms >= 0 or self.dump
        return ("v" if is_volatile else "s") + str(msgpack.packb(self), "latin-1")

    @classmethod
    def of_row(cls, row: str) -> Key:
        return cls(*msgpack.unpackb(row[1:].encode("latin-1")))

    def commands(self) -> Iterator[tuple[str, ...]]:
        """Yield the commands that create the key in the selected database."""
        name = argument(self.name)
        if self.dump:
            yield "RESTORE", name, "0", argument(self.dump), "REPLACE"
        else:
            values = [self.value] if self.kind == b"string" else self.value
            yield "DEL", name
            yield _ADDERS[self.kind], name, *map(argument, values[::-1] if self.kind == b"zset" else values)
        if self.ttl_ms >= 0:
            yield "PEXPIRE", name, str(self.ttl_ms + 1)

    def entries(self) -> Iterator[DataEntry]:
        """Yield a hash as one row, and a collection as one entry for each member."""
        resource = (f"db{self.database}/" if self.database else "") + payloads.text(self.name)
        kind = EntryKind.RECORD if self.kind == b"stream" else EntryKind.KEY
        for fields in self._members():
            entry = DataEntry(kind, resource, fields, is_ordered=self.kind == b"list")
            # Compare only whether the key has a TTL, because the remaining time differs between runs.
            yield (
                entry if self.ttl_ms < 0 else replace(entry, fields=fields | {EXPIRES: "true"}, ttl=self.ttl_ms / 1000)
            )
        for group, _ in self.positions:
            yield DataEntry(EntryKind.KEY, resource, {"(consumer group)": payloads.text(group)})
        records = dict(self.value) if self.pending else {}
        for group, record in self.pending:
            fields = {"(pending in group)": payloads.text(group)} | _named_fields(records.get(record, []))
            yield DataEntry(EntryKind.KEY, resource, fields)

    def _members(self) -> list[dict[str, str]]:
        match self.kind:
            case b"hash":
                expiring = {f"{payloads.text(name)}.{EXPIRES}": "true" for name in self.expiring_fields}
                return [_named_fields(self.value) | expiring]
            case b"list" | b"set":
                return [payloads.fields("member", member) for member in self.value]
            case b"zset":
                return [
                    payloads.fields("member", name) | {"score": score.decode()} for name, score in _pairs(self.value)
                ]
            case b"stream":
                return [_named_fields(content) | self._unread_by(record) for record, content in self.value]
            case b"string" if registers := _registers(self.value):
                return [{"value": f"HyperLogLog #{hashlib.sha256(registers).hexdigest()[:12]}"}]
        return [payloads.fields("value", self.value)]

    def _unread_by(self, record: bytes) -> dict[str, str]:
        """Show the positions of the groups without their ids, which differ in every run."""
        groups = [payloads.text(group) for group, last in self.positions if _numbers(last) < _numbers(record)]
        return {"(unread by)": ", ".join(groups)} if groups else {}


def is_volatile(row: str) -> bool:
    """Return whether a key can change without an invalidation, as do a TTL and the consumer groups of a stream."""
    return row.startswith("v")


def parse(database: int, packed: bytes) -> Iterator[Key]:
    """Yield the keys from ``READ``, with the members of hashes and sets in an order that a restore does not change."""
    for name, kind, ttl_ms, value, expiring, *rest in msgpack.unpackb(packed, raw=True):
        if kind == b"hash":
            value = [part for pair in _pairs(value) for part in pair]
        elif kind == b"set":
            value = sorted(value)
        yield Key(database, name, kind, ttl_ms, value, sorted(expiring), *rest)


def _registers(value: bytes) -> bytes | None:
    """Return the registers of a HyperLogLog, or None for another string. The source is Redis's hyperloglog.c.

    The string also has a cached count, which PFCOUNT writes, and its encoding depends on the order of the additions.
    """
    if not value.startswith(_HYPERLOGLOG):
        return None
    is_sparse, body = value[4:5] == b"\1", value[_HYPERLOGLOG_HEADER:]
    registers = bytearray()
    if is_sparse:
        opcodes = iter(body)
        for opcode in opcodes:
            if opcode & 0x80:
                registers += bytes([(opcode >> 2 & 0x1F) + 1]) * ((opcode & 3) + 1)
            else:
                registers += bytes(((opcode & 0x3F) << 8 | next(opcodes, 0) if opcode & 0x40 else opcode) + 1)
    else:
        for start in range(0, len(body), 3):
            group = int.from_bytes(body[start : start + 3], "little")
            registers += bytes(group >> shift & 0x3F for shift in (0, 6, 12, 18))
    return bytes(registers) if len(registers) == _REGISTERS else None


def _numbers(record_id: bytes) -> list[int]:
    return [int(part) for part in record_id.split(b"-")]


def _pairs(reply: list[bytes]) -> list[tuple[bytes, bytes]]:
    return sorted(zip(reply[::2], reply[1::2], strict=True))


def _named_fields(reply: list[bytes]) -> dict[str, str]:
    fields = {}
    for name, value in _pairs(reply):
        fields.update(payloads.fields(payloads.text(name), value))
    return fields

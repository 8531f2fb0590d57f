"""The commands of Redis and Valkey, as rules see them.

Sources: the RESP specification on redis.io, and the reply of redis-server 7.0.15 to COMMAND. The table here lets
rules be validated without a server. For every other command, the server is asked whether it writes.
"""

import re
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from hashlib import sha1
from itertools import islice
from typing import Final, NamedTuple

from quorate.faults.adapter import Adapter, Protocol
from quorate.faults.capture import CAPTURE_MAX, Capture
from quorate.faults.request import Publication, Request, RequestOutcome
from quorate.servers.sentinel.protocol.resp import ProtocolError, ReplyParser, command, to_bulk, to_text
from quorate.servers.sentinel.protocol.split_args import words

_COMMANDS: Final[tuple[tuple[bool, slice | int, str], ...]] = (
    # Each row says whether the commands write, where their keys or channels are, and what the commands are called. A
    # slice selects the keys among the arguments. An integer is the index of the argument that gives the number of keys.
    (
        True,
        slice(1, 2),
        """APPEND BITFIELD DECR DECRBY DELEX DELIFEQ EXPIRE EXPIREAT GEOADD GEORADIUS GEORADIUSBYMEMBER GETDEL GETEX
        GETSET HDEL HEXPIRE HEXPIREAT HGETDEL HGETEX HINCRBY HINCRBYFLOAT HMSET HPERSIST HPEXPIRE HPEXPIREAT HSET HSETEX
        HSETNX INCR INCRBY INCRBYFLOAT LINSERT LPOP LPUSH LPUSHX LREM LSET LTRIM MOVE PERSIST PEXPIRE PEXPIREAT PFADD
        PSETEX PUBLISH RESTORE RPOP RPUSH RPUSHX SADD SET SETBIT SETEX SETNX SETRANGE SORT SPOP SPUBLISH SREM XACK
        XACKDEL XADD XAUTOCLAIM XCLAIM XDEL XDELEX XSETID XTRIM ZADD ZDIFFSTORE ZINCRBY ZINTERSTORE ZPOPMAX ZPOPMIN ZREM
        ZREMRANGEBYLEX ZREMRANGEBYRANK ZREMRANGEBYSCORE ZUNIONSTORE""",
    ),
    (True, slice(1, 3), "BLMOVE BRPOPLPUSH COPY GEOSEARCHSTORE LMOVE RENAME RENAMENX RPOPLPUSH SMOVE ZRANGESTORE"),
    (True, slice(1, None), "DEL PFMERGE SDIFFSTORE SINTERSTORE SUNIONSTORE UNLINK"),
    (True, slice(1, -1), "BLPOP BRPOP BZPOPMAX BZPOPMIN"),
    (True, slice(1, None, 2), "MSET MSETNX"),
    (True, slice(2, 3), "XGROUP"),
    (True, slice(2, None), "BITOP"),
    (True, 1, "LMPOP ZMPOP"),
    (True, 2, "BLMPOP BZMPOP EVAL EVALSHA FCALL"),
    (True, slice(0), "FLUSHALL FLUSHDB MIGRATE SWAPDB XREADGROUP"),
    (
        False,
        slice(1, 2),
        """BITCOUNT BITFIELD_RO BITPOS DUMP EXPIRETIME GEODIST GEOHASH GEOPOS GEORADIUSBYMEMBER_RO GEORADIUS_RO
        GEOSEARCH GET GETBIT GETRANGE HEXISTS HEXPIRETIME HGET HGETALL HKEYS HLEN HMGET HPEXPIRETIME HPTTL HRANDFIELD
        HSCAN HSTRLEN HTTL HVALS LINDEX LLEN LPOS LRANGE PEXPIRETIME PTTL SCARD SISMEMBER SMEMBERS SMISMEMBER SORT_RO
        SRANDMEMBER SSCAN STRLEN SUBSTR TTL TYPE XLEN XPENDING XRANGE XREVRANGE ZCARD ZCOUNT ZLEXCOUNT ZMSCORE
        ZRANDMEMBER ZRANGE ZRANGEBYLEX ZRANGEBYSCORE ZRANK ZREVRANGE ZREVRANGEBYLEX ZREVRANGEBYSCORE ZREVRANK ZSCAN
        ZSCORE""",
    ),
    (False, slice(1, 3), "LCS"),
    (False, slice(1, None), "EXISTS MGET PFCOUNT SDIFF SINTER SUNION TOUCH WATCH"),
    (False, slice(2, 3), "OBJECT XINFO"),
    (False, 1, "SINTERCARD ZDIFF ZINTER ZINTERCARD ZUNION"),
    (False, 2, "EVALSHA_RO EVAL_RO FCALL_RO"),
    (False, slice(0), "DBSIZE EXEC KEYS RANDOMKEY SCAN XREAD"),
)
_SUBSCRIPTIONS: Final = ("SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE", "UNSUBSCRIBE", "PUNSUBSCRIBE", "SUNSUBSCRIBE")
_DATA: Final = {name: (writes, keys) for writes, keys, names in _COMMANDS for name in names.split()}
_OTHERS: Final = """ACL BGREWRITEAOF BGSAVE CLIENT CLUSTER COMMAND CONFIG DISCARD ECHO FUNCTION HELLO INFO LASTSAVE
    MEMORY MULTI PING PUBSUB QUIT RESET ROLE SAVE SCRIPT SELECT SLOWLOG TIME UNWATCH WAIT WAITAOF"""

OPERATIONS: Final = {name: name for name in (*_DATA, *_SUBSCRIPTIONS, *_OTHERS.split())}
MODULE_COMMAND: Final = re.compile(r"[A-Z]{1,16}\.[A-Z_]{1,24}")
"""Matches the commands of modules, such as ``JSON.SET``. They count as writes until the server has described them."""
ERRORS: Final = (
    "BUSY",
    "ERR",
    "LOADING",
    "MASTERDOWN",
    "MISCONF",
    "NOPERM",
    "NOREPLICAS",
    "NOSCRIPT",
    "OOM",
    "READONLY",
)
SELECTORS: Final = ("key", "script", "command", "client")
RETRIABLE: Final = dict.fromkeys(_DATA.keys() - {"PUBLISH", "SPUBLISH"}, "LOADING")
PERMANENT: Final = {name: "MISCONF" if _DATA[name][0] and name in RETRIABLE else "NOPERM" for name in _DATA}
"""Writes get MISCONF, the error for a failed disk, because Redis would not refuse a deletion with OOM."""

_PROBE: Final = b"INFO replication\r\n"
"""The status probe of ``cluster.services.redis``. Client libraries send no inline commands."""
_SENTINEL: Final = re.compile(r"sentinel-\w{8}-(cmd|pubsub|hello)")
_PUBLICATION: Final = re.compile(rb"[*>][34]\r\n\$\d+\r\n([ps]?(?:message|subscribe|unsubscribe))\r\n")
_UNSEEN: Final = ("AUTH", "REPLCONF", "PSYNC", "SYNC", "MONITOR")
_QUESTION: Final = "question"
"""Marks the adapter's own COMMAND request. It cannot clash with a client's commands, which are in upper case."""
_SCRIPTS: Final = ("EVAL", "EVAL_RO", "EVALSHA", "EVALSHA_RO", "FCALL", "FCALL_RO")
_BLOCKING: Final = re.compile(r"B[LRZ]M?(POP|MOVE).*")
_NO_EFFECT_IF_EMPTY: Final = re.compile(
    r".*POP.*|.*MOVE|[HX]?DEL|GETDEL|UNLINK|[LSZ]REM.*|[HM]?SETNX|SADD|P?EXPIRE(AT)?|PERSIST|[LR]PUSHX"
    r"|X(ACK|TRIM|READGROUP|(AUTO)?CLAIM)"
)
"""Matches the write commands for which a null, 0 or empty reply means that nothing changed.

Scripts are not among them.
"""
_EMPTY: Final = re.compile(rb"(_|[$*]-1|[:*~%]0|\*[23]\r\n\$3\r\n0-0(\r\n\*0)+)\r\n")
"""Matches a reply that is null, 0 or empty. The last alternative is the empty reply of XAUTOCLAIM."""
_SHAPE_ITEMS: Final = 16


class Described(NamedTuple):
    """The server's description of a command that reads or writes data."""

    writes: bool
    blocks: bool
    keys: slice


@dataclass(slots=True, kw_only=True)
class RedisRequest(Request):
    """A command."""

    conditional: bool = False
    """Whether an empty reply means that it has changed nothing."""
    is_queued: bool = False
    """Whether it follows MULTI, so that the server executes it only at EXEC."""
    queued: tuple[RedisRequest, ...] = ()
    """For EXEC: the commands of its transaction."""
    script: bytes = b""
    """For EVAL and SCRIPT LOAD: the Lua source."""


class _Scanner:
    """Finds the end of a RESP value, without decoding it or reading any part twice."""

    def __init__(self) -> None:
        self._at, self._left = 0, 1

    def size(self, buffer: bytearray) -> int:
        """Return the size of the value at the start of ``buffer``, or 0. Raises ValueError."""
        at, left = self._at, self._left
        while left and (end := buffer.find(b"\r\n", at)) >= 0:
            kind, line = buffer[at], buffer[at + 1 : end]
            at, left = end + 2, left - 1
            if kind in b"$=!":
                at += length + 2 if (length := int(line)) >= 0 else 0
            elif kind in b"*~>%|":
                # Attributes (|) are a map that comes before the value.
                left += max(int(line), 0) * (2 if kind in b"%|" else 1) + (kind in b"|")
        self._at, self._left = (at, left) if left else (0, 1)
        return 0 if left else at


def selectors_of(operation: str) -> tuple[str, ...]:
    """Return the selectors that can match a command."""
    if operation == "EXEC":
        return SELECTORS
    if operation in _SCRIPTS:
        return "key", "script", "client"
    keyless = _DATA[operation][1] == slice(0) if operation in _DATA else operation in _OTHERS.split()
    return ("client",) if keyless and operation not in ("XREAD", "XREADGROUP") else ("key", "client")


def _arguments(message: bytes) -> list[bytes]:
    if not message.startswith(b"*"):
        return [to_bulk(word) for word in words(to_text(message))]
    found, at = [], message.index(b"\n") + 1
    while at < len(message):
        start = message.index(b"\n", at) + 1
        at = start + max(int(message[at + 1 : start]), 0) + 2
        found.append(message[start : at - 2])
    return found


def _keys(name: str, arguments: list[bytes]) -> list[bytes]:
    if name in ("XREAD", "XREADGROUP"):
        folded = [word.upper() for word in arguments]
        streams = arguments[folded.index(b"STREAMS") + 1 :] if b"STREAMS" in folded else []
        return streams[: len(streams) // 2]
    if name not in _DATA:
        return arguments[1:] if name in _SUBSCRIPTIONS else arguments[1:2] if "." in name else []
    keys = _DATA[name][1]
    if isinstance(keys, slice):
        return arguments[keys]
    count = b"".join(arguments[keys : keys + 1])
    return arguments[keys + 1 :][: int(count)] if count.isdigit() and len(count) < 10 else []


def _script_name(name: str, script: bytes) -> str:
    """Return the name of a function, or the hash by which EVALSHA names a script."""
    if name in ("EVAL", "EVAL_RO"):
        return sha1(script, usedforsecurity=False).hexdigest()
    return to_text(script if name.startswith("FCALL") else script.lower())


def _catalog(reply: bytes) -> dict[str, Described | None]:
    """Parse a reply to COMMAND. Commands that touch no data map to None. An error reply gives an empty result."""
    found: dict[str, Described | None] = {}
    with suppress(ProtocolError):
        rows = next(iter(ReplyParser().feed(reply)), None)
        for row in rows if isinstance(rows, list) else ():
            match row:
                case [bytes(name), _, list(flags), int(first), int(last), int(step), *_]:
                    keys = slice(first, last + 1 or None, step or 1) if first else slice(0)
                    described = Described("write" in flags, "blocking" in flags, keys)
                    found[to_text(name).upper()] = described if described.writes or "readonly" in flags else None
    return found


def _items(reply: bytes) -> Iterator[bytes]:
    """Yield the elements of an array."""
    rest = bytearray(reply[reply.index(b"\n") + 1 :])
    while size := _Scanner().size(rest):
        yield bytes(rest[:size])
        del rest[:size]


def _shape(reply: bytes) -> str:
    """Return the type of a reply and of its first elements, with "0" for each empty value."""

    def kind(value: bytes) -> str:
        return "0" if _EMPTY.fullmatch(value) else chr(value[0])

    if kind(reply) != "*":
        return kind(reply)
    return f"[{''.join(map(kind, islice(_items(reply), _SHAPE_ITEMS)))}]"


def _has_effect(request: RedisRequest, reply: bytes) -> bool:
    if not request.write or reply.startswith(b"-"):
        return False
    if request.queued:
        return any(map(_has_effect, request.queued, _items(reply), strict=False))
    return not (request.conditional and _EMPTY.fullmatch(reply))


class RedisAdapter(Adapter[RedisRequest]):
    """One connection that uses RESP2 or RESP3.

    In a transaction, only EXEC counts as a write. It is given the keys of all queued commands.
    """

    service = "redis"

    def __init__(self, catalog: dict[str, Described | None]) -> None:
        self._catalog = catalog
        """The server's commands, once a connection has asked for them."""
        self._has_requested = False
        self._requests, self._responses = _Scanner(), _Scanner()
        self._name = ""
        self._first = True
        self._queued: list[RedisRequest] | None = None
        """The commands since MULTI, or None outside a transaction."""
        self._awaited: deque[tuple[str, list[str]]] = deque()
        """The commands that await their replies, with their keys."""
        self._channels: dict[str, set[str]] = {}
        """The subscriptions, by the command that adds them."""
        self._confirmations = 0
        """The number of replies still expected for the last (un)subscribe command, which gets one per channel."""
        self._pushes = False
        """True if publications come as RESP3 pushes, and not as arrays."""
        self._queued_bytes = b""

    def request_size(self, buffer: bytearray) -> int:
        return self._requests.size(buffer) if buffer.startswith(b"*") else buffer.find(b"\n") + 1

    def response_size(self, buffer: bytearray) -> int:
        return self._responses.size(buffer)

    def question(self, message: bytes) -> bytes:
        """Return a COMMAND request if ``message`` is a command that the built-in table lacks.

        The adapter also asks before MULTI, because it cannot ask inside a transaction.
        """
        if self._catalog or self._has_requested or self._queued is not None:
            return b""
        name = b"".join(_arguments(message)[:1]).upper().decode("latin-1")
        if name in _UNSEEN or (name in OPERATIONS and name != "MULTI"):
            return b""
        self._has_requested = True
        self._awaited.append((_QUESTION, []))
        return command("COMMAND")

    def parse(self, message: bytes) -> RedisRequest | None:
        if not (arguments := _arguments(message)):
            return None  # Redis ignores an empty command.
        name = arguments[0].upper().decode("latin-1")
        options = [word.upper() for word in arguments[1:-1]] if name in ("CLIENT", "HELLO") else []
        if b"SETNAME" in options:
            self._name = to_text(arguments[options.index(b"SETNAME") + 2])
        # Stop inspecting the connections of replicas and sentinels, because rules do not apply to them. Also stop after
        # a command such as MONITOR, because replies can then no longer be matched with commands.
        self.opaque = bool(
            name in ("REPLCONF", "PSYNC", "SYNC", "MONITOR")
            or options[:1] == [b"REPLY"]
            or (name in _SUBSCRIPTIONS and self._queued is not None)
            or _SENTINEL.fullmatch(self._name)
        )
        if self.opaque:
            return None
        request = self._describe("" if message == _PROBE else name, arguments)
        # Do not attribute an initial PING to the application, because a replica sends one before it identifies itself.
        request.own = self._first and name == "PING"
        self._first = False
        self._awaited.append((name, list(request.names["key"])))
        return self._in_transaction(name, request)

    def capture(self, request: RedisRequest, message: bytes) -> Capture:
        """Keep the commands of a transaction for its EXEC."""
        # An unknown command is not captured, because it may contain a password.
        own = message[:CAPTURE_MAX] if request.operation else command("UNKNOWN")
        with_queued = (self._queued_bytes + own)[:CAPTURE_MAX]
        self._queued_bytes = with_queued if request.is_queued else b""
        return Capture(with_queued if request.queued else own)

    def _describe(self, name: str, arguments: list[bytes]) -> RedisRequest:
        if name not in OPERATIONS and (described := self._catalog.get(name)):
            writes, blocks, keys = described.writes, described.blocks, arguments[described.keys]
        elif name in OPERATIONS or MODULE_COMMAND.fullmatch(name):
            writes = _DATA[name][0] if name in _DATA else "." in name and name not in self._catalog
            blocks, keys = bool(_BLOCKING.fullmatch(name)), _keys(name, arguments)
        else:
            return RedisRequest("", {"key": []})  # An unknown command is not logged, because it may contain a password.
        names = {"key": [to_text(key) for key in keys]}
        request = RedisRequest(name, names, write=writes, client=self._name, blocking=blocks)
        request.conditional = writes and bool(_NO_EFFECT_IF_EMPTY.fullmatch(name))
        if name in ("EVAL", "EVAL_RO") and arguments[1:]:
            request.script = arguments[1]
        elif name == "SCRIPT" and len(arguments) == 3 and arguments[1].upper() == b"LOAD":
            request.script = arguments[2]
        if name in _SCRIPTS:
            names["script"] = [_script_name(name, script) for script in arguments[1:2]]
        elif name in ("PUBLISH", "SPUBLISH") and len(arguments) == 3:
            request.publications = [Publication(to_text(arguments[1]), arguments[2])]
        elif name in ("XREAD", "XREADGROUP"):
            request.blocking = b"BLOCK" in map(bytes.upper, arguments)
        elif name == "SET":
            request.conditional = b"GET" not in map(bytes.upper, arguments[3:])
        return request

    def _in_transaction(self, name: str, request: RedisRequest) -> RedisRequest:
        queued = self._queued
        if name in ("MULTI", "EXEC", "DISCARD", "RESET"):
            self._queued = (queued or []) if name == "MULTI" else None
            if name == "EXEC" and queued:
                request.queued = tuple(queued)
                request.names = {
                    "key": list(dict.fromkeys(key for one in queued for key in one.names["key"])),
                    "script": list(dict.fromkeys(script for one in queued for script in one.names.get("script", ()))),
                    "command": list(dict.fromkeys(one.operation for one in queued if one.operation)),
                }
                request.publications = [publication for one in queued for publication in one.publications]
                request.write = any(one.write for one in queued)
        elif queued is not None:
            queued.append(request)
            return RedisRequest(request.operation, request.names, client=request.client, is_queued=True)
        return request

    def response_id(self, message: bytes) -> bytes | None:
        if self._confirmations:
            self._confirmations -= 1
            return None
        found, push = _PUBLICATION.match(message), message.startswith(b">")
        name, keys = self._awaited[0] if self._awaited else ("", [])
        if found and name in _SUBSCRIPTIONS and found[1].decode().upper() == name:
            channels = self._channels.setdefault(name.replace("UN", ""), set())
            self._confirmations, self._pushes = max(len(keys or channels) - 1, 0), push
            if "UN" in name:
                channels -= set(keys or channels)
            else:
                channels.update(keys)
        elif push or not self._awaited or (found and not self._pushes and any(self._channels.values())):
            return None
        elif name == "RESET" and message.startswith(b"+"):
            self._channels.clear()
        elif name == _QUESTION:
            self._catalog.update(_catalog(message))
        self._awaited.popleft()
        return b""

    def outcome(self, request: RedisRequest, response: bytes) -> RequestOutcome:
        if request.operation == "EXEC" and response in (b"*-1\r\n", b"_\r\n"):
            return RequestOutcome("aborted")  # A watched key has changed.
        if not response.startswith(b"-"):
            return RequestOutcome(effect=_has_effect(request, response), shape=_shape(response))
        # Keep only the error code, because the message of a script's error may contain application data.
        code = re.match(rb"-([A-Z]{1,20})\s", response)
        return RequestOutcome(code[1].decode() if code else "ERR")

    def no_op(self, request: Request) -> bytes:
        """Return DISCARD in place of EXEC, and otherwise an ECHO without its argument.

        The server rejects that ECHO, which makes an open transaction fail, just as a real error would.
        """
        return command("DISCARD" if request.operation == "EXEC" else "ECHO")

    def error(self, request: Request, name: str, response: bytes) -> bytes:
        aborted = "EXECABORT Transaction discarded because of: " if request.operation == "EXEC" else ""
        return f"-{aborted}{name} injected by a fault rule\r\n".encode()


PROTOCOL: Final = Protocol(
    adapters=lambda: partial(RedisAdapter, {}),
    operations=OPERATIONS.values(),
    errors=ERRORS,
    selectors=SELECTORS,
    selectors_of=selectors_of,
    retriable=RETRIABLE,
    permanent=PERMANENT,
    further_operations=MODULE_COMMAND,
)

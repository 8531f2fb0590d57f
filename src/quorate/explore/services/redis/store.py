"""The keys in all databases of a Redis server. A server with many keys is tracked as one ``LargeTable``."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from typing import Any, Final
from urllib.parse import unquote, urlsplit

from quorate.cluster.inspection.sentinel import SentinelInspector
from quorate.common.time_units import SECOND
from quorate.errors import QuorateError
from quorate.explore.common.data import DataEntry
from quorate.explore.services.large_table import BASELINE, ROWS_MAX, LargeTable, LargeTables, Scan
from quorate.explore.services.redis import keys
from quorate.explore.services.redis.keys import Key, argument
from quorate.explore.services.redis.script_monitor import ScriptMonitor
from quorate.explore.services.redis.written_keys import WrittenKeys
from quorate.explore.services.store import Contents, Store
from quorate.faults.protocols.redis import RedisRequest
from quorate.faults.request import Request

_TIMEOUT: Final = 30 * SECOND
_ALL_KEYS: Final = "keys"
"""The name of a large server's table. The names of a small server's keys have a slash."""
_BATCH: Final = 5000
_SETTINGS: Final = {
    "CONFIG": ("CONFIG", "GET", "*"),
    "ACL": ("ACL", "LIST"),
    "FUNCTION": ("FUNCTION", "LIST", "WITHCODE"),
}
"""For each command that changes the server itself, the command that shows its effect."""


class RedisStore(Store):
    """One server, given as ``host:port`` or as a URL."""

    def __init__(self, address: str) -> None:
        self._connect(address)
        self._large = LargeTables()
        self._is_measured = False
        self._seen_databases: set[int] = set()
        self._settings: Mapping[str, object] = {}
        """The reply to each command of ``_SETTINGS`` at the latest ``take_baselines``."""
        self._used_settings: set[str] = set()
        self._gaps: dict[str, str] = {}

    async def follow(self, master: str) -> None:
        """Use the server that a failover has made the master."""
        await self.close()
        self._connect(master)

    def _connect(self, address: str) -> None:
        url = urlsplit(address if "://" in address else f"redis://{address}")
        host = url.netloc.rpartition("@")[2]
        self._address = host if url.port else f"{host}:6379"
        user, password = unquote(url.username or ""), unquote(url.password or "")
        self._client = SentinelInspector(self._address, timeout=_TIMEOUT / SECOND, user=user, password=password)
        login = [("AUTH", user or "default", password)] if password else []
        self._written = WrittenKeys(self._address, login)
        self._scripts = ScriptMonitor(self._address, login)

    def observe(self, request: Request) -> None:
        if not isinstance(request, RedisRequest):
            return
        for command in request.queued or [request]:
            if command.names.get("script"):
                self._scripts.start()
            self._used_settings |= self._settings.keys() & {command.operation}

    def take_messages(self) -> list[DataEntry]:
        return self._scripts.take()

    @property
    def gaps(self) -> Mapping[str, str]:
        if self._scripts.error:
            text = f"The messages that Redis scripts publish, because MONITOR has failed ({self._scripts.error})."
            return self._gaps | {"redis scripts": text}
        return self._gaps

    async def _read_settings(self, names: Iterable[str]) -> dict[str, object]:
        settings: dict[str, object] = {}
        for name in names:
            with suppress(QuorateError):  # A compose file may have disabled the command.
                settings[name] = sorted(await self._execute(_SETTINGS[name]))
        return settings

    async def take_baselines(self) -> None:
        if not self._is_measured and sum((await self._sizes()).values()) > ROWS_MAX:
            await self._written.take()
            version = await self._swaps()
            with self._scripts.suspended():
                tracked = LargeTable.of_scan(await self._scan(), "", keys.is_volatile)
            tracked.version = version
            self._large.add(_ALL_KEYS, tracked)
        self._is_measured = True
        self._settings = await self._read_settings(_SETTINGS)

    async def volatile_settings(self) -> object:
        statistics = await self._execute(("INFO", "commandstats"))
        modules = re.findall(r"cmdstat_\w+\.\w+", str(statistics))  # They may have created a search index.
        return await self._read_settings(_SETTINGS), modules, sum((await self._sizes()).values()) > ROWS_MAX

    async def save(self) -> Contents:
        large = await self._catch_up()
        return large.save(_ALL_KEYS) if large else await self._dump()

    async def read(self) -> Sequence[DataEntry]:
        used, self._used_settings = self._used_settings, set()
        for name, reply in (await self._read_settings(used)).items():
            if reply != self._settings.get(name):
                self._gaps[f"redis {name}"] = f"The runs after the command {name}, which the search cannot undo."
        if large := await self._catch_up():
            return large.entries(lambda row: Key.of_row(row).entries())
        replies = await self._in_each_database(keys.READ, "all")
        found = [key for database, (_, packed) in replies.items() for key in keys.parse(database, packed)]
        return [entry for key in sorted(found) for entry in key.entries()]

    async def restore(self, contents: Contents) -> None:
        # FLUSHALL would fail the application's blocked XREADGROUP, so only keys that differ are touched.
        if _ALL_KEYS + BASELINE not in contents:
            self._large.current.clear()
            self._written.close()
            await self._execute(("MULTI",), *_restore_dumps(await self._dump(), contents), ("EXEC",))
            return
        if baseline := self._large.needs_loading(_ALL_KEYS, contents):
            self._written.close()
            self._large.current.clear()
            await self._execute(("FLUSHALL",))
            rows = (row for _, row in baseline)
            with self._scripts.suspended():
                while batch := list(islice(rows, _BATCH)):
                    await self._execute(*_create(batch))
            self._large.loaded(_ALL_KEYS, baseline)
        large = await self._catch_up()
        assert large is not None
        writes = large.writes_for(contents[_ALL_KEYS])
        deletions = [command for name, rows in writes.items() if not rows for command in _delete(name)]
        await self._execute(
            ("MULTI",), *deletions, *_create(row for rows in writes.values() for row in rows), ("EXEC",)
        )

    async def age(self, seconds: float) -> None:
        await self._in_each_database(keys.AGE, str(round(seconds * 1000)))

    async def close(self) -> None:
        self._scripts.close()
        self._written.close()

    async def _dump(self) -> dict[str, bytes]:
        """Map each ``database/key`` to its TTL in milliseconds, or -1 if it has none, followed by its dump."""
        return {
            f"{database}/{argument(key)}": b"%d %s" % (ttl_ms, dump)
            for database, found in (await self._in_each_database(keys.DUMP)).items()
            for key, ttl_ms, dump in found
        }

    async def _catch_up(self) -> LargeTable | None:
        """Note the changes of a large server, and return its table."""
        large = self._large.current.get(_ALL_KEYS)
        if large is None:
            return None
        version, large.version = large.version, None  # The names are lost if this method does not finish.
        written, swaps = await self._written.take(), await self._swaps()
        if written is None or version != swaps:
            large.note_all(await self._scan())
        else:
            names = {*map(argument, written), *(name.partition("/")[2] for name in large.changes)}
            await self._sizes()
            for database in self._seen_databases if names else ():
                command = "EVAL", keys.READ, str(len(names)), *names
                _, packed = await self._execute(("SELECT", str(database)), command)
                found = [(key.id, key.row) for key in keys.parse(database, packed)]
                large.note([f"{database}/{name}" for name in names], found)
        large.version = swaps
        return large

    async def _swaps(self) -> list[bytes]:
        """Return the count of SWAPDB commands, which send no invalidation."""
        return re.findall(rb"cmdstat_swapdb:calls=(\d+)", await self._execute(("INFO", "commandstats")))

    async def _scan(self) -> Scan:
        scan = Scan(may_repeat=True)  # SCAN repeats keys if the server's hash table shrinks meanwhile.
        for database in await self._sizes():
            cursor = None
            while cursor != b"0":
                command = "EVAL", keys.READ, "0", "scan", (cursor or b"0").decode()
                cursor, packed = await self._execute(("SELECT", str(database)), command)
                scan.add((key.id, key.row) for key in keys.parse(database, packed))
        return scan

    async def _sizes(self) -> dict[int, int]:
        """Return the number of keys in each database that has any."""
        found = re.findall(rb"^db(\d+):keys=(\d+)", await self._execute(("INFO", "keyspace")), re.MULTILINE)
        sizes = {int(database): int(count) for database, count in found}
        self._seen_databases.update(sizes)
        return sizes

    async def _in_each_database(self, script: str, *arguments: str) -> dict[int, Any]:
        return {
            database: await self._execute(("SELECT", str(database)), ("EVAL", script, "0", *arguments))
            for database in await self._sizes()
        }

    async def _execute(self, *commands: tuple[str, ...]) -> Any:
        """Return the reply to the last of the commands."""
        return (await self._client.execute(self._address, *commands))[-1]


def _delete(name: str) -> list[tuple[str, ...]]:
    database, _, key = name.partition("/")
    return [("SELECT", database), ("DEL", key)]


def _create(rows: Iterable[str]) -> Iterator[tuple[str, ...]]:
    for key in map(Key.of_row, rows):
        yield "SELECT", str(key.database)
        yield from key.commands()


def _restore_dumps(present: Contents, wanted: Contents) -> Iterator[tuple[str, ...]]:
    for name in {**present, **wanted}:
        if name not in wanted:
            yield from _delete(name)
        elif present.get(name) != wanted[name]:
            database, _, key = name.partition("/")
            ttl_ms, _, dump = wanted[name].partition(b" ")
            yield "SELECT", database
            yield "RESTORE", key, str(int(ttl_ms) + 1), argument(dump), "REPLACE"  # For RESTORE, 0 means no TTL.

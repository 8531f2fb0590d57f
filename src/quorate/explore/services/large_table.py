"""Tracks a large table, or a large Redis server, by the rows that differ from its baseline. This module does no I/O.

A store reads such a table once, and keeps it compressed as a ``Baseline``. From then on, it asks the server which keys
were written, and fetches only those. So reading, saving and restoring cost as much as the run has changed.

The rest of the search compares whole sets of entries. A large table therefore shows a few sample rows, and each row
that any run has changed. Leaving out the others hides no difference, because they are equal in all runs. When a run
changes a further row, the data of the earlier runs gets that row too: see ``LiveData``.

A large table is read again after a TRUNCATE, a refresh, or in MySQL a deletion or a change of key that can cascade to
it. A table without a primary key is scanned whenever it is written, and a Redis key is read whole. Some data is always
read in full: that of an upstream server, MySQL tables that are not InnoDB's, large objects, Redis streams, and Redis
keys with a TTL.
"""

import json
import re
import zlib
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import lru_cache
from io import BytesIO
from itertools import accumulate, islice
from typing import Final

import msgpack

from quorate.explore.common.data import DataEntry, LiveData

ROWS_MAX: Final = 1000
"""The number of rows up to which a table is read whole. The planning of recorded requests learns from such rows."""
BASELINE: Final = "\0baseline"
"""The suffix of the name under which a snapshot has a table's baseline. The plain name then has the changes."""

_BUCKETS: Final = 2048
_PENDING_MAX: Final = 100_000
_PENDING_BYTES_MAX: Final = 8 << 20
_SAMPLES: Final = 20
_LOCAL_ADDRESS: Final = re.compile(r"127\.0\.0\.1(:|%3[Aa])\d")

Rows = tuple[str, ...]
"""The sorted rows that have one key. Only a table without a primary key can have several."""
KeyedRow = tuple[str, str]
"""A key and a row, each in the store's own encoding."""


def _bucket_of(key: str) -> int:
    return zlib.crc32(key.encode(errors="surrogatepass")) % _BUCKETS


def _pack(rows: Sequence[KeyedRow]) -> bytes:
    return zlib.compress(msgpack.packb(rows, unicode_errors="surrogatepass"), 1) if rows else b""


def _unpack(packed: bytes) -> Sequence[KeyedRow]:
    return msgpack.unpackb(zlib.decompress(packed), use_list=False, unicode_errors="surrogatepass") if packed else ()


def _by_key(rows: Iterable[KeyedRow]) -> dict[str, Rows]:
    groups = defaultdict(list)
    for key, row in rows:
        groups[key].append(row)
    return {key: tuple(sorted(group)) for key, group in groups.items()}


class Baseline:
    """All rows of a table at one moment, in compressed buckets that are found by the hash of a key.

    ``content`` is stored in recordings. It is the MessagePack of the layout and of the buckets' offsets, followed by
    the buckets. Equal rows give equal content.
    """

    def __init__(self, content: bytes) -> None:
        self.content = content
        header = msgpack.Unpacker(BytesIO(content))
        self.layout: str = header.unpack()
        """The store's description of the columns, without which the rows have no meaning."""
        self._offsets: list[int] = header.unpack()
        self._start: int = header.tell()

    def bucket(self, index: int) -> bytes:
        return self.content[self._start + self._offsets[index] : self._start + self._offsets[index + 1]]

    def find(self, keys: Collection[str]) -> dict[str, Rows]:
        """Return the rows for each of these keys."""
        found: dict[str, Rows] = dict.fromkeys(keys, ())
        for index in set(map(_bucket_of, keys)):
            found |= _by_key(pair for pair in _unpack(self.bucket(index)) if pair[0] in found)
        return found

    def __iter__(self) -> Iterator[KeyedRow]:
        for index in range(_BUCKETS):
            yield from _unpack(self.bucket(index))


@lru_cache(maxsize=256)
def baseline_of(content: bytes) -> Baseline:
    """Return one object for all baselines with this content, so that the runners share its memory."""
    return Baseline(content)


class Scan:
    """Collects all rows of a table in any order, while holding only a few of them uncompressed.

    With ``may_repeat``, each key has one row, which may be added several times.
    """

    def __init__(self, *, may_repeat: bool = False) -> None:
        self._may_repeat = may_repeat
        self._chunks: list[list[bytes]] = [[] for _ in range(_BUCKETS)]
        self._pending: dict[int, list[KeyedRow]] = defaultdict(list)
        self._count = self._size = 0

    def add(self, rows: Iterable[KeyedRow]) -> None:
        for key, row in rows:
            self._pending[_bucket_of(key)].append((key, row))
            self._count += 1
            self._size += len(key) + len(row)
            if self._count > _PENDING_MAX or self._size > _PENDING_BYTES_MAX:
                for index, pending in self._pending.items():
                    self._chunks[index].append(_pack(pending))
                self._pending.clear()
                self._count = self._size = 0

    def take(self, index: int) -> list[KeyedRow]:
        """Remove the rows of a bucket, and return them in order."""
        chunks, self._chunks[index] = self._chunks[index], []
        rows = [*(pair for chunk in chunks for pair in _unpack(chunk)), *self._pending.pop(index, ())]
        return sorted(dict(rows).items() if self._may_repeat else rows)


class LargeTable:
    """The rows of one table on one server, as a baseline and the changes since."""

    def __init__(self, baseline: Baseline) -> None:
        self.baseline = baseline
        self.changes: dict[str, Rows] = {}
        """The present rows for each key that differs from the baseline. A deleted key has none."""
        self.version: object = None
        """The store's note of the conditions under which its log of written keys is complete, or None."""
        self._shown: dict[str, list[DataEntry]] = {}
        """The baseline's entries for the samples, and for each key that a reading has ever found changed."""
        self._originals: dict[str, Rows] = baseline.find({key for key, _ in islice(baseline, _SAMPLES)})
        """The baseline's rows for the keys that were looked up."""
        self._samples = sorted(key for key, rows in self._originals.items() if len(rows) == 1)

    @classmethod
    def of_scan(
        cls, scan: Scan, layout: str, is_volatile: Callable[[str], object] = _LOCAL_ADDRESS.search
    ) -> LargeTable:
        """Return a table that has just been read. Volatile rows stay out of the baseline, and so count as changes.

        By default, these are the rows with a local port, which must be replaced when another runner restores them.
        """
        buckets = []
        volatile: list[KeyedRow] = []
        for index in range(_BUCKETS):
            stable: list[KeyedRow] = []
            for pair in scan.take(index):
                (volatile if is_volatile(pair[1]) else stable).append(pair)
            buckets.append(_pack(stable))
        offsets = [0, *accumulate(map(len, buckets))]
        table = cls(baseline_of(b"".join([msgpack.packb(layout), msgpack.packb(offsets), *buckets])))
        table.changes = _by_key(volatile)
        return table

    def _original(self, keys: Collection[str]) -> Mapping[str, Rows]:
        self._originals |= self.baseline.find({key for key in keys if key not in self._originals})
        return self._originals

    def note(self, keys: Iterable[str], rows: Iterable[KeyedRow]) -> None:
        """Note the present rows of some keys that may have been written."""
        present = dict.fromkeys(keys, ()) | _by_key(rows)
        originals = self._original(present)
        for key, found in present.items():
            if found == originals[key]:
                self.changes.pop(key, None)
            else:
                self.changes[key] = found

    def note_all(self, scan: Scan) -> None:
        """Note all present rows, because it is unknown which were written."""
        self.changes = {}
        for index in range(_BUCKETS):
            rows, original = scan.take(index), _unpack(self.baseline.bucket(index))
            if tuple(rows) != original:
                new, old = _by_key(rows), _by_key(original)
                self.changes |= {key: new.get(key, ()) for key in {**old, **new} if new.get(key) != old.get(key)}

    def save(self, name: str) -> dict[str, bytes]:
        """Return the table's part of a store's ``Contents``."""
        return {name: json.dumps(self.changes, sort_keys=True).encode(), name + BASELINE: self.baseline.content}

    def writes_for(self, saved_changes: bytes) -> dict[str, Rows]:
        """Return the rows that each key must get, so that the table has these changes from ``save`` again."""
        wanted = {key: tuple(rows) for key, rows in json.loads(saved_changes).items()}
        originals = self._original(self.changes)
        targets = {key: originals[key] for key in self.changes} | wanted
        return {key: rows for key, rows in targets.items() if self.changes.get(key) != rows}

    def _unshown(self) -> dict[str, Rows]:
        keys = [key for key in (*self._samples, *self.changes) if key not in self._shown]
        originals = self._original(keys)
        return {key: originals[key] for key in keys}

    def rows_to_parse(self) -> list[str]:
        """Return the rows that the next call of ``entries`` will parse."""
        return [row for rows in (*self._unshown().values(), *self.changes.values()) for row in rows]

    def entries(self, parse: Callable[[str], Iterable[DataEntry]]) -> LiveData:
        """Return the changed rows, and the other rows that the table shows, now or later."""
        for key, rows in self._unshown().items():
            is_context = key not in self._samples
            self._shown[key] = [replace(entry, is_context=is_context) for row in rows for entry in parse(row)]
        changed = [entry for _, rows in sorted(self.changes.items()) for row in rows for entry in parse(row)]
        return LiveData([changed, _Unchanged(self._shown, frozenset(self.changes))])


class _Unchanged:
    """The shown rows of a baseline that one run has left as they were."""

    def __init__(self, shown: Mapping[str, list[DataEntry]], changed: Collection[str]) -> None:
        self._shown = shown
        self._changed = changed

    def __iter__(self) -> Iterator[DataEntry]:
        for key, entries in self._shown.items():
            if key not in self._changed:
                yield from entries


class LargeTables:
    """The large tables of a store, by name. It remembers each baseline that a table has had."""

    def __init__(self) -> None:
        self.current: dict[str, LargeTable] = {}
        self._known: dict[tuple[str, Baseline], LargeTable] = {}

    def add(self, name: str, table: LargeTable) -> None:
        self.current[name] = self._known[name, table.baseline] = table

    def needs_loading(self, name: str, contents: Mapping[str, bytes]) -> Baseline | None:
        """Return the baseline in saved data, if it is not the table's present one. Load it, and call ``loaded``.

        The data then comes from a runner whose seed has other times or random values.
        """
        content, table = contents.get(name + BASELINE), self.current.get(name)
        return None if content is None or (table and table.baseline.content == content) else baseline_of(content)

    def loaded(self, name: str, baseline: Baseline) -> None:
        table = self._known.get((name, baseline)) or LargeTable(baseline)
        table.changes = {}
        self.add(name, table)

"""The file of ``consul snapshot save``.

The archive has Consul's format, because Consul's CLI verifies it. It is a gzip-compressed tar file with ``meta.json``,
``state.bin`` and ``SHA256SUMS``. The content of ``state.bin`` is our own: ``MAGIC``, ``u64 revision``, and then
``u32 length, record`` for each session, key and row. The records are those of a STAGE (``kv.protocol.commands``).

Writing and reading both handle one record at a time, so that a member keeps serving meanwhile.
"""

import json
import struct
import tarfile
import zlib
from collections.abc import Callable, Generator, Iterable, Iterator
from gzip import GzipFile
from hashlib import sha256
from io import BytesIO
from itertools import chain
from typing import Final

from quorate.errors import RemoteProtocolError
from quorate.servers.consul.http.limits import SNAPSHOT_MAX
from quorate.servers.consul.protocol.errors import HttpError
from quorate.servers.kv.protocol import validation
from quorate.servers.kv.protocol.commands import U32, U64
from quorate.servers.registry.state.records import InvalidRecordError

STATE_MAX: Final = 2 << 30
"""The size limit of ``state.bin``, in bytes."""
MAGIC: Final = b"Quorate snapshot 2\n"
DAMAGE: Final = (
    OSError, EOFError, zlib.error, tarfile.TarError, struct.error, ValueError, RecursionError, RemoteProtocolError,
    InvalidRecordError,
)  # fmt: skip
"""The errors with which a damaged file fails."""
_VERSION: Final = 1001
"""The version in ``meta.json``. Consul's are 0 and 1, so a Consul server refuses the file."""
_META, _STATE, _SUMS = "meta.json", "state.bin", "SHA256SUMS"
_REVISION_MAX: Final = 1 << 59
_RECORD_MAX: Final = 2 << 20
"""The size limit of a record, and of the two small files."""
_GZIP: Final = 31
"""The window size that makes zlib use the gzip format."""
_STEP_BYTES: Final = 64 << 10


def write(revision: int, records: Callable[[], Iterable[bytes]], now_ms: int) -> Generator[None, None, bytes]:
    """Return the file, yielding between steps. ``records`` is called twice. Raises HttpError if it is too large."""

    def state() -> Iterator[bytes]:
        return chain([MAGIC + U64.pack(revision)], (b"".join(part) for part in batches(_framed(records()))))

    size = 0
    for part in state():
        size += len(part)
        yield
    if size > STATE_MAX:
        raise HttpError(500, f"the state is too large for a snapshot: {size} bytes, expected at most {STATE_MAX}")
    meta = json.dumps({"Version": _VERSION, "ID": f"quorate-{revision}-{now_ms}", "Index": revision, "Size": size})
    compressor, archive = zlib.compressobj(1, wbits=_GZIP), BytesIO()

    def add(name: str, size: int, parts: Iterable[bytes]) -> Generator[None, None, str]:
        """Add a file, and return its line in ``SHA256SUMS``."""
        header, digest = tarfile.TarInfo(name), sha256()
        header.size, header.mode, header.mtime = size, 0o600, now_ms // 1000
        archive.write(compressor.compress(header.tobuf(tarfile.USTAR_FORMAT)))
        for part in parts:
            digest.update(part)
            archive.write(compressor.compress(part))
            if archive.tell() > SNAPSHOT_MAX - _RECORD_MAX:
                raise HttpError(500, f"the snapshot is too large: expected at most {SNAPSHOT_MAX} bytes")
            yield
        archive.write(compressor.compress(bytes(-size % tarfile.BLOCKSIZE)))
        return f"{digest.hexdigest()}  {name}\n"

    sums = (yield from add(_META, len(meta), [meta.encode()])) + (yield from add(_STATE, size, state()))
    yield from add(_SUMS, len(sums), [sums.encode()])
    # Consul's CLI allows nothing after the two end blocks, and ``TarFile`` would pad them.
    archive.write(compressor.compress(bytes(2 * tarfile.BLOCKSIZE)) + compressor.flush())
    return archive.getvalue()


def _framed(records: Iterable[bytes]) -> Iterator[bytes]:
    return (U32.pack(len(record)) + record for record in records)


def batches(records: Iterable[bytes], size: int = _STEP_BYTES) -> Iterator[list[bytes]]:
    """Yield the records in lists of a little more than ``size`` bytes."""
    batch: list[bytes] = []
    total = 0
    for record in records:
        batch.append(record)
        total += len(record)
        if total >= size:
            yield batch
            batch, total = [], 0
    if batch:
        yield batch


class Reader:
    """Reads a file. The constructor and ``records`` raise HttpError or one of ``DAMAGE``."""

    def __init__(self, archive: bytes) -> None:
        self._file = GzipFile(fileobj=BytesIO(archive))
        self._left = 0
        """The number of bytes of the current file that have not been read."""
        self._open(_META, _RECORD_MAX)
        self._read(self._left)
        self._meta_sum = self._close(_META)
        self._open(_STATE, STATE_MAX)
        if self._read(min(len(MAGIC), self._left)) != MAGIC:
            raise HttpError(
                400,
                "the snapshot was written by Consul or by another version of Quorate, and nothing was restored:"
                " move the keys with `consul kv export` and `consul kv import`",
            )
        (self.revision,) = U64.unpack(self._read(U64.size))
        if self.revision >= _REVISION_MAX:
            raise ValueError(f"its index is out of range, expected less than {_REVISION_MAX}")

    def records(self) -> Iterator[bytes]:
        """Yield the validated records. The checksums are verified after the last one."""
        while self._left:
            (size,) = U32.unpack(self._read(U32.size))
            if size > _RECORD_MAX:
                raise ValueError(f"a record of {size} bytes, expected at most {_RECORD_MAX}")
            record = self._read(size)
            validation.check_staged(record)
            yield record
        expected = {self._meta_sum, self._close(_STATE)}
        self._open(_SUMS, _RECORD_MAX)
        if set(self._read(self._left).splitlines()) != expected:
            raise ValueError(f"the files do not match {_SUMS}")
        # Reaching the end verifies gzip's own checksum.
        if self._file.read(_RECORD_MAX).strip(b"\0"):
            raise ValueError(f"unexpected data after {_SUMS}")

    def _open(self, name: str, limit: int) -> None:
        header = tarfile.TarInfo.frombuf(self._file.read(tarfile.BLOCKSIZE), "utf-8", "replace")
        if header.name != name or header.type != tarfile.REGTYPE or header.size < 0:
            raise ValueError(f"unexpected file {header.name!r}, expected {name}")
        if header.size > limit:
            raise HttpError(413, f"the snapshot is too large: {name} has {header.size} bytes, expected at most {limit}")
        self._left, self._padding, self._digest = header.size, -header.size % tarfile.BLOCKSIZE, sha256()

    def _read(self, size: int) -> bytes:
        data = self._file.read(min(size, self._left))
        if len(data) < size:
            raise ValueError("it ends early")
        self._left -= size
        self._digest.update(data)
        return data

    def _close(self, name: str) -> bytes:
        """Skip the current file's padding, and return its line in ``SHA256SUMS``."""
        self._file.read(self._padding)
        return f"{self._digest.hexdigest()}  {name}".encode()

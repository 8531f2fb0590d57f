"""The compression of snapshot files: none, gzip or Snappy (SnapStream.java).

The file's extension gives the method. A member reads all methods; ``snapshot.compression.method`` applies only to new
files. Snappy files use the framing of snappy-java (SnappyOutputStream): a header, then blocks that each have a length
and raw Snappy data.
"""

import zlib
from collections.abc import Iterator
from typing import Final

from quorate.common.jute import INT
from quorate.errors import CorruptionError

PLAIN: Final = ""
GZIP: Final = ".gz"
SNAPPY: Final = ".snappy"

_SNAPPY_MAGIC: Final = b"\x82SNAPPY\0"
_SNAPPY_HEAD: Final = _SNAPPY_MAGIC + INT.pack(1) + INT.pack(1)
"""The magic, the format version, and the minimum compatible version."""
_MAGIC: Final = {GZIP: b"\x1f\x8b", SNAPPY: _SNAPPY_MAGIC}
MAGIC_BYTES: Final = len(_SNAPPY_MAGIC)

_BLOCK: Final = 32 << 10
"""The block size of snappy-java."""
_MAX_BLOCK_BYTES: Final = 1 << 20
"""The maximum size of a block, both before and after decompression."""
_OUTPUT_CHUNK_BYTES: Final = 1 << 20


def has_magic(head: bytes, extension: str) -> bool:
    """Return whether the first MAGIC_BYTES of a compressed file match its extension."""
    return head.startswith(_MAGIC[extension])


def compress(pieces: Iterator[bytes], extension: str) -> Iterator[bytes]:
    """Compress a file's contents.

    It yields one piece, possibly empty, per input piece, so that the caller can pause.
    """
    if extension == GZIP:
        return _gzip(pieces)
    return _snappy(pieces) if extension == SNAPPY else pieces


def decompress(pieces: Iterator[bytes], extension: str, name: str) -> Iterator[bytes]:
    """Decompress a file's contents into pieces of bounded size. Raises CorruptionError for the file ``name``."""
    if extension == GZIP:
        return _gunzip(pieces, name)
    return _unsnappy(pieces, name) if extension == SNAPPY else pieces


def _gzip(pieces: Iterator[bytes]) -> Iterator[bytes]:
    # Use the fastest level, because the same thread serves clients.
    stream = zlib.compressobj(1, zlib.DEFLATED, 31)
    for piece in pieces:
        yield stream.compress(piece)
    yield stream.flush()


def _gunzip(pieces: Iterator[bytes], name: str) -> Iterator[bytes]:
    stream = zlib.decompressobj(31)
    for piece in pieces:
        while piece:
            if stream.eof:
                raise CorruptionError(name, 0, "unexpected bytes after the end of the gzip stream")
            try:
                out = stream.decompress(piece, _OUTPUT_CHUNK_BYTES)
            except zlib.error as error:
                raise CorruptionError(name, 0, f"not a gzip stream: {error}") from None
            piece = stream.unconsumed_tail or stream.unused_data
            if out:
                yield out
    rest = stream.flush()
    if rest:
        yield rest
    if not stream.eof:
        raise CorruptionError(name, 0, "the gzip stream is truncated")


def _snappy(pieces: Iterator[bytes]) -> Iterator[bytes]:
    from cramjam import snappy  # few members need it, and none at startup

    yield _SNAPPY_HEAD
    for piece in pieces:
        out: list[bytes] = []
        for start in range(0, len(piece), _BLOCK):
            block = bytes(snappy.compress_raw(piece[start : start + _BLOCK]))
            out += (INT.pack(len(block)), block)
        yield b"".join(out)


def _unsnappy(pieces: Iterator[bytes], name: str) -> Iterator[bytes]:
    from cramjam import DecompressionError, snappy

    buffer = b""
    start = 0
    """The offset of ``buffer`` in the file."""
    for piece in pieces:
        buffer += piece
        at = 0
        if not start:
            if len(buffer) < len(_SNAPPY_HEAD):
                continue
            if not buffer.startswith(_SNAPPY_MAGIC):
                raise CorruptionError(name, 0, f"not a Snappy file: it begins with {buffer[:MAGIC_BYTES]!r}")
            at = len(_SNAPPY_HEAD)
        while len(buffer) - at >= INT.size:
            size: int = INT.unpack_from(buffer, at)[0]
            if not 0 < size <= _MAX_BLOCK_BYTES:
                raise CorruptionError(name, start + at, f"a block of {size} bytes, expected 1 to {_MAX_BLOCK_BYTES}")
            end = at + INT.size + size
            if end > len(buffer):
                break
            block = buffer[at + INT.size : end]
            try:
                if snappy.decompress_raw_len(block) > _MAX_BLOCK_BYTES:
                    raise CorruptionError(name, start + at, f"a block of more than {_MAX_BLOCK_BYTES} bytes")
                out = bytes(snappy.decompress_raw(block))
            except DecompressionError as error:
                raise CorruptionError(name, start + at, f"not a Snappy block: {error}") from None
            yield out
            at = end
        buffer = buffer[at:]
        start += at
    if buffer or not start:
        raise CorruptionError(name, start, "the Snappy file is truncated")

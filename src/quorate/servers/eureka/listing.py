"""Encodes lists of applications in blocks, so that only a changed block must be encoded and compressed again.

A compressed block refers to no earlier data and ends at a byte boundary, so the blocks add up to one deflate stream
(RFC 1951). A gzip member for each block would be simpler, but some clients stop reading after the first member.
"""

import json
import struct
import zlib
from bisect import bisect_left, bisect_right
from collections.abc import Generator, Sequence
from functools import cached_property
from typing import Final, NamedTuple, Protocol

from quorate.servers.eureka.xml_codec import element
from quorate.servers.registry.state.records import Key

JSON: Final = "application/json"
XML: Final = "application/xml"
_ENCODE_BATCH_SIZE: Final = 20
_BLOCK_MIN: Final = 20
_BLOCK_MAX: Final = 100
"""The bounds on the entries of a block. Small blocks compress badly, and large ones make each change expensive."""
_GZIP_HEADER: Final = b"\x1f\x8b\x08\0\0\0\0\0\0\xff"
"""A gzip header that selects deflate. It has no file name, time or operating system (RFC 1952, section 2.3)."""
_GZIP_TRAILER: Final = struct.Struct("<II")

Encoding = Generator[None, None, bytes]
"""A generator that yields between time slices and returns the encoded bytes."""
Position = tuple[str, Key | int]
"""An entry's application, and the entry's rank within that application."""


class Format(NamedTuple):
    """The format of a response: its media type, and whether it is compact or compressed."""

    type: str
    compact: bool = False
    gzip: bool = False
    """True for gzip compression."""


class ListEntry(Protocol):
    """An instance in a list. Its text is cached until ``Listing.drop_encodings``."""

    app: str

    def text(self, format: Format) -> str:
        """Return the encoded instance."""


class _Piece:
    """A part of a body."""

    def __init__(self, plain: bytes, flush: int = zlib.Z_SYNC_FLUSH) -> None:
        self.plain = plain
        self._flush = flush

    @cached_property
    def deflated(self) -> bytes:
        compressor = zlib.compressobj(1, zlib.DEFLATED, -zlib.MAX_WBITS)
        return compressor.compress(self.plain) + compressor.flush(self._flush)


_Pieces = dict[tuple[str, bool], tuple[str | None, _Piece]]
"""A block's encodings by media type and compactness.

Each is stored with the application name of the last entry in the previous block.
"""


class _Block:
    def __init__(self, positions: list[Position], entries: list[ListEntry]) -> None:
        self.positions = positions
        self.entries = entries
        self.pieces: _Pieces = {}
        """The cached encodings.

        A change replaces this dict instead of clearing it, because a body that is being built still adds old text to
        it.
        """


class Listing:
    """Entries in the order of their positions."""

    def __init__(self) -> None:
        self._blocks = [_Block([], [])]

    def add(self, position: Position, entry: ListEntry) -> None:
        """Add an entry at an unused position."""
        number, block, at = self._change(position)
        block.positions.insert(at, position)
        block.entries.insert(at, entry)
        if len(block.entries) > _BLOCK_MAX:
            self._regroup(number, number + 1)

    def remove(self, position: Position) -> None:
        """Remove the entry at a position."""
        number, block, at = self._change(position)
        del block.positions[at], block.entries[at]
        if len(block.entries) < _BLOCK_MIN and len(self._blocks) > 1:
            start = max(number - 1, 0)
            self._regroup(start, start + 2)

    def drop_encodings(self) -> None:
        """Ask each entry for its text again."""
        for block in self._blocks:
            block.pieces = {}

    def _change(self, position: Position) -> tuple[int, _Block, int]:
        """Discard the encodings of a position's block. Return (block number, block, offset in the block)."""
        number = bisect_right(self._blocks, position, 1, key=lambda block: block.positions[0]) - 1
        block = self._blocks[number]
        block.pieces = {}
        return number, block, bisect_left(block.positions, position)

    def _regroup(self, start: int, stop: int) -> None:
        """Replace these blocks with one, or with two halves if one would be too large."""
        positions = [position for block in self._blocks[start:stop] for position in block.positions]
        entries = [entry for block in self._blocks[start:stop] for entry in block.entries]
        half = len(entries) // 2
        spans = (slice(half), slice(half, None)) if len(entries) > _BLOCK_MAX else (slice(None),)
        self._blocks[start:stop] = [_Block(positions[span], entries[span]) for span in spans]

    def body(self, version: int, hash_code: str, format: Format) -> Encoding:
        """Encode the entries as they are now, even if they change between the time slices."""
        blocks = [(block.entries.copy(), block.pieces) for block in self._blocks if block.entries]
        return _body(blocks, version, hash_code, format)


def applications_body(entries: Sequence[ListEntry], version: int, hash_code: str, format: Format) -> Encoding:
    """Encode entries that are sorted by application, and cache nothing."""
    return _body([(entries, {})] if entries else [], version, hash_code, format)


def application_body(entries: Sequence[ListEntry], format: Format) -> Encoding:
    """Encode the entries of one application, of which there is at least one, without compression."""
    text = yield from _text(entries, None, format)
    return b'{"application":%s]}}' % text if format.type == JSON else text + b"</application>"


def _body(
    blocks: Sequence[tuple[Sequence[ListEntry], _Pieces]], version: int, hash_code: str, format: Format
) -> Encoding:
    head, tail = _envelope(version, hash_code, not blocks, format)
    pieces = [_Piece(head.encode())]
    kind, previous = (format.type, format.compact), None
    for entries, known in blocks:
        if kind not in known or known[kind][0] != previous:
            known[kind] = previous, _Piece((yield from _text(entries, previous, format)))
        pieces.append(known[kind][1])
        previous = entries[-1].app
    pieces.append(_Piece(tail.encode(), zlib.Z_FINISH))
    if not format.gzip:
        return b"".join([piece.plain for piece in pieces])
    parts, checksum, size = [_GZIP_HEADER], 0, 0
    for piece in pieces:
        parts.append(piece.deflated)
        checksum, size = zlib.crc32(piece.plain, checksum), size + len(piece.plain)
        yield
    return b"".join([*parts, _GZIP_TRAILER.pack(checksum, size & 0xFFFFFFFF)])


def _text(entries: Sequence[ListEntry], previous: str | None, format: Format) -> Encoding:
    """Encode entries, without closing the last application. ``previous`` is the preceding entry's application."""
    is_json, texts = format.type == JSON, []
    for count, entry in enumerate(entries, 1):
        if entry.app != previous:
            if previous is not None:
                texts.append("]}," if is_json else "</application>")
            app = previous = entry.app
            texts.append(
                f'{{"name":{json.dumps(app)},"instance":[' if is_json else "<application>" + element("name", app)
            )
        elif is_json:
            texts.append(",")
        texts.append(entry.text(format))
        if count % _ENCODE_BATCH_SIZE == 0:
            yield
    return "".join(texts).encode()


def _envelope(version: int, hash_code: str, empty: bool, format: Format) -> tuple[str, str]:
    """Return the text before the first application, and after the last instance."""
    flag = "true" if empty else "false"
    if format.type == JSON:
        fields, end = f'"versions__delta":"{version}","apps__hashcode":"{hash_code}"', "]" if empty else "]}]"
        if format.compact:
            return '{"applications":{"application":[', f'{end},"registeredApplicationsEmpty":{flag},{fields}}}}}'
        return f'{{"applications":{{{fields},"application":[', end + "}}"
    fields = element("versions__delta", version) + element("apps__hashcode", hash_code)
    end = "" if empty else "</application>"
    if format.compact:
        return "<applications>", f"{end}{element('registeredApplicationsEmpty', flag)}{fields}</applications>"
    return f"<applications>{fields}", f"{end}</applications>"

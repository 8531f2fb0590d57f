"""The compression codecs of record batches. Validation, compaction and timestamp searches use them.

Snappy has two formats. Java clients write snappy-java's stream: a header, then blocks that each consist of a length and
raw Snappy data. Other clients write one raw block.
"""

from collections.abc import Iterator
from typing import Final

from quorate.common.jute import INT
from quorate.servers.kafka.protocol.errors import ErrorCode, KafkaError
from quorate.servers.kafka.protocol.varints import Data

NONE: Final = 0
GZIP: Final = 1
SNAPPY: Final = 2
LZ4: Final = 3
ZSTD: Final = 4
"""The codec ids in the lowest bits of a batch's attributes."""

NAMES: Final = ("none", "gzip", "snappy", "lz4", "zstd")

_SNAPPY_MAGIC: Final = b"\x82SNAPPY\0"
_SNAPPY_HEAD: Final = _SNAPPY_MAGIC + INT.pack(1) + INT.pack(1)
"""The magic bytes, the format version, and the oldest compatible version."""
COMPRESSION_STEP: Final = 32 << 10
"""The bytes that one step compresses. It is also the block size of snappy-java."""
_DEFAULT_LEVELS: Final = {GZIP: -1, LZ4: 9, ZSTD: 3}
"""Kafka's defaults of ``compression.CODEC.level``."""
_ZSTD_BLOCK: Final = 128 << 10
_ZSTD_LEVEL_MAX: Final = 19
"""The highest zstd level that is used. It needs 90 MB for one stream.

Higher levels need up to 700 MB, and take a second to initialize the stream.
"""


def compress(codec: int, data: Data) -> bytes:
    """Compress the records of a batch at the default level. Raises KafkaError for an unknown codec."""
    if codec == NONE:
        return bytes(data)
    return b"".join(compress_in_steps(codec, data, step=max(1, len(data))))


def compress_in_steps(
    codec: int, data: Data, level: int | None = None, step: int = COMPRESSION_STEP
) -> Iterator[bytes]:
    """Compress the records of a batch, and yield after each step. The pieces, which may be empty, form one stream.

    Args:
        codec: Any codec but NONE.
        data: The encoded records.
        level: The value of ``compression.CODEC.level``, or None for its default.
        step: The bytes of input per step.

    Raises:
        KafkaError: The codec is unknown.
    """
    import cramjam

    if codec == SNAPPY:
        yield _SNAPPY_HEAD
        for at in range(0, len(data), COMPRESSION_STEP):
            block = bytes(cramjam.snappy.compress_raw(bytes(data[at : at + COMPRESSION_STEP])))
            yield INT.pack(len(block)) + block
        return
    if codec not in _DEFAULT_LEVELS:
        raise _unknown(codec)
    default = _DEFAULT_LEVELS[codec]
    level = default if level is None else level
    stream: cramjam.gzip.Compressor | cramjam.lz4.Compressor | cramjam.zstd.Compressor
    if codec == GZIP:
        stream = cramjam.gzip.Compressor(None if level == default else level)
    elif codec == LZ4:
        # Kafka's default level selects the fast compressor. Java can only read independent blocks.
        stream = cramjam.lz4.Compressor(0 if level == default else level, block_linked=False)
    elif len(data) <= max(step, _ZSTD_BLOCK):
        # Unlike a stream, this call sizes its tables for the input.
        yield bytes(cramjam.zstd.compress(data, min(level, _ZSTD_LEVEL_MAX)))
        return
    else:
        stream = cramjam.zstd.Compressor(min(level, _ZSTD_LEVEL_MAX))
    for at in range(0, len(data), step):
        if at:
            yield b""
        stream.compress(bytes(data[at : at + step]))
    yield bytes(stream.finish())


def has_large_state(codec: int, level: int | None) -> bool:
    """Return whether ``compress_in_steps`` may hold many megabytes between its steps, however small the input is."""
    return codec == ZSTD and level is not None and level > _DEFAULT_LEVELS[ZSTD]


def decompress(codec: int, data: Data, limit: int) -> bytes:
    """Decompress the records of a batch to at most ``limit`` bytes.

    Raises:
        KafkaError: MESSAGE_TOO_LARGE if the limit is exceeded. UNKNOWN_SERVER_ERROR, as in Kafka, for an unknown
            codec or invalid data.
    """
    if codec == NONE:
        return bytes(data)
    import cramjam

    try:
        if codec == GZIP:
            return bytes(cramjam.gzip.decompress(data, max_output_size=limit))
        if codec == SNAPPY:
            return _decompress_snappy(bytes(data), limit)
        if codec == LZ4:
            return bytes(cramjam.lz4.decompress(data, max_output_size=limit))
        if codec == ZSTD:
            return bytes(cramjam.zstd.decompress(data, max_output_size=limit))
    except cramjam.OutputLimitExceededError:
        raise KafkaError(ErrorCode.MESSAGE_TOO_LARGE, f"batch has more than {limit} bytes when decompressed") from None
    except cramjam.DecompressionError as error:
        raise KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR, f"batch is not valid {NAMES[codec]}: {error}") from None
    raise _unknown(codec)


def _decompress_snappy(data: bytes, limit: int) -> bytes:
    import cramjam

    if not data.startswith(_SNAPPY_MAGIC):
        return bytes(cramjam.snappy.decompress_raw(data, max_output_size=limit))
    parts = []
    at, end = len(_SNAPPY_HEAD), len(data)
    while at < end:
        size = INT.unpack_from(data, at)[0] if end - at >= 4 else -1
        at += 4
        if not 0 < size <= end - at:
            raise cramjam.DecompressionError(f"block of {size} bytes at byte {at}")
        part = bytes(cramjam.snappy.decompress_raw(data[at : at + size], max_output_size=limit))
        limit -= len(part)
        parts.append(part)
        at += size
    return b"".join(parts)


def _unknown(codec: int) -> KafkaError:
    return KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR, f"unknown compression codec {codec}")

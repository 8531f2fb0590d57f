"""The compression codecs of record batches. Validation, compaction and timestamp searches use them.

Snappy has two formats. Java clients write snappy-java's stream: a header, then blocks of a length and raw Snappy data.
Other clients write one raw block.
"""

from typing import Final

from quorate.common.jute import INT
from quorate.kafka.protocol.errors import ErrorCode, KafkaError
from quorate.kafka.protocol.varints import Data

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
_SNAPPY_BLOCK: Final = 32 << 10


def compress(codec: int, data: Data) -> bytes:
    """Compress the records of a batch. Raises KafkaError for an unknown codec."""
    if codec == NONE:
        return bytes(data)
    import cramjam

    if codec == GZIP:
        return bytes(cramjam.gzip.compress(data))
    if codec == SNAPPY:
        parts = [_SNAPPY_HEAD]
        for at in range(0, len(data), _SNAPPY_BLOCK):
            block = bytes(cramjam.snappy.compress_raw(bytes(data[at : at + _SNAPPY_BLOCK])))
            parts += INT.pack(len(block)), block
        return b"".join(parts)
    if codec == LZ4:
        # Java can only read independent blocks.
        frame = cramjam.lz4.Compressor(block_linked=False)
        frame.compress(data)
        return bytes(frame.finish())
    if codec == ZSTD:
        return bytes(cramjam.zstd.compress(data, 3))
    raise _unknown(codec)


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

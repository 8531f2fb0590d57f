"""The functions of librt that the hot codecs use (decision 34).

The only other module that imports librt is Kafka's ``record_loops``.

mypyc resolves these re-exports at compile time, so compiled callers still call librt's C functions directly.
"""

from librt.strings import BytesWriter, read_i32_be, read_i64_be, write_i32_be, write_i64_be

__all__ = ["BytesWriter", "read_i32_be", "read_i64_be", "write_i32_be", "write_i64_be"]

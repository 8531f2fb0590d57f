"""The functions of librt that the hot codecs use.

``struct`` allocates a Python object for each number, whereas compiled code reads and writes numbers directly with
librt. The ``read_...`` functions raise IndexError at the end of the buffer, so check the length first. They return
fixed-width integers, which wrap around in compiled code, so assign the result to an ``int`` before you calculate with
it.

The only other module that imports librt is Kafka's ``record_loops``.

mypyc resolves these re-exports at compile time, so compiled callers still call librt's C functions directly.
"""

from librt.strings import BytesWriter, read_i32_be, read_i64_be, write_i32_be, write_i64_be

__all__ = ["BytesWriter", "read_i32_be", "read_i64_be", "write_i32_be", "write_i64_be"]

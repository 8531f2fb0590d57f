"""Tuning of glibc's allocator (mallopt(3)) for a process that handles large buffers.

By default, glibc returns large blocks to the kernel as soon as they are freed. The next buffer then costs a page fault
for each 4 KiB, and the kernel must zero each page first.
"""

from typing import Final

from quorate.runtime.process import syscalls

_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3


def keep_freed(size: int) -> None:
    """Keep up to ``size`` bytes of freed memory for reuse, at most 64 MiB. Do nothing with another C library."""
    syscalls.tune_allocator(_M_MMAP_THRESHOLD, size // 2)
    syscalls.tune_allocator(_M_TRIM_THRESHOLD, size)

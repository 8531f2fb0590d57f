"""Settings of glibc's allocator (mallopt(3)), for a process through which large buffers pass.

By default glibc gives large blocks back to the system as soon as they are freed. The next buffer then costs a page fault for each 4 KiB, and the kernel fills each page with zeros first.
"""

from typing import Final

from quorate.runtime.process import syscalls

_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3


def keep_freed(size: int) -> None:
    """Keep up to ``size`` bytes of freed memory for the next buffers; at most 64 MiB. Does nothing with another C library."""
    syscalls.tune_allocator(_M_MMAP_THRESHOLD, size // 2)
    syscalls.tune_allocator(_M_TRIM_THRESHOLD, size)

"""Recognizes the programs whose clock a preloaded library cannot change, from their ELF files.

Such a library replaces functions of the C library. A statically linked program loads no library at all, and Go's
runtime asks the kernel for the time even if the program is linked with the C library.
"""

import struct
from collections.abc import Collection
from typing import BinaryIO, Final

from quorate.runtime.process.syscalls import process_status

FIXED_CLOCK: Final = "Go programs and statically linked programs ignore preloaded clocks"
"""The reason that the reports give."""
_ELF64_LITTLE_ENDIAN: Final = b"\x7fELF\x02\x01"
# These are the fields of elf(5) that are needed here.
_HEADER: Final = struct.Struct("<32xQQ6xHHH2xH")
_SEGMENT_TYPE: Final = struct.Struct("<I")
_SECTION_EXTENT: Final = struct.Struct("<24xQQ")
_PT_INTERP: Final = 3
_GO_SECTION: Final = b".go.buildinfo\0"
"""Go's linker has written this section since Go 1.13, and stripping a program keeps it."""


def ignores_preloaded_clock(pids: Collection[int]) -> bool:
    """Return whether one of an app's processes runs a Go program or a statically linked program.

    A static program with children does not count, because it is usually a launcher such as ``uv run`` or tini. Neither
    does a process whose executable cannot be read, so the result is always False without procfs(5).
    """
    parents = {int(status[1]) for pid in pids if (status := process_status(str(pid)))}
    for pid in pids:
        try:
            with open(f"/proc/{pid}/exe", "rb") as file:
                if file.read(len(_ELF64_LITTLE_ENDIAN)) != _ELF64_LITTLE_ENDIAN:
                    continue
                if _is_go(file) or (_is_static(file) and pid not in parents):
                    return True
        except OSError, struct.error:
            continue
    return False


def _read(file: BinaryIO, offset: int, layout: struct.Struct) -> tuple[int, ...]:
    file.seek(offset)
    return layout.unpack(file.read(layout.size))


def _is_static(file: BinaryIO) -> bool:
    table, _, entry_size, count, _, _ = _read(file, 0, _HEADER)
    return all(_read(file, table + index * entry_size, _SEGMENT_TYPE) != (_PT_INTERP,) for index in range(count))


def _is_go(file: BinaryIO) -> bool:
    _, table, _, _, entry_size, names_index = _read(file, 0, _HEADER)
    if not table:
        return False
    offset, size = _read(file, table + names_index * entry_size, _SECTION_EXTENT)
    file.seek(offset)
    return _GO_SECTION in file.read(size)

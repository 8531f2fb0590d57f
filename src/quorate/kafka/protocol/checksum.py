"""CRC-32C, the checksum of record batches.

The ``crc32c`` package looks up its own version on import. That adds 50 ms and 7 MB to a broker's start, which is more
than all of the broker's code needs. This module therefore loads only the package's compiled extension.
"""

from importlib.machinery import PathFinder
from importlib.util import module_from_spec
from typing import Final, Protocol

from quorate.kafka.protocol.varints import Data


class Checksum(Protocol):
    """A function that computes a checksum incrementally."""

    def __call__(self, data: Data, value: int = 0, /) -> int:
        """Return the checksum of ``data``, continuing from ``value``, the checksum of the preceding bytes."""


def _load() -> Checksum:
    package = PathFinder.find_spec("crc32c")
    compiled = PathFinder.find_spec("crc32c._crc32c", package.submodule_search_locations if package else None)
    if compiled is None or compiled.loader is None:
        from crc32c import crc32c

        return crc32c
    module = module_from_spec(compiled)
    compiled.loader.exec_module(module)
    found: Checksum = module.crc32c
    return found


crc32c: Final = _load()

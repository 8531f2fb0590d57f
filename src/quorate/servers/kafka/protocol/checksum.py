"""CRC-32C, the checksum of record batches."""

from typing import Final, Protocol

from fastcrc.crc32 import iscsi

from quorate.servers.kafka.protocol.varints import Data


class Checksum(Protocol):
    """A function that computes a checksum incrementally."""

    def __call__(self, data: Data, value: int = 0, /) -> int:
        """Return the checksum of ``data``, continuing from ``value``, the checksum of the preceding bytes."""


crc32c: Final[Checksum] = iscsi
"""The CRC catalogue names this algorithm after iSCSI, which introduced it."""

"""The kinds of damage in the matrices. Each function returns a ``Damage``, or is one.

A ``record`` is an index into ``Service.records``: -2 is the last record, and -1 is the end of the data.
"""

from pathlib import Path

from tests.servers.faults.corruption.matrix import Damage, Service
from tests.support.corruption import delete, flip_bit, swap_in, truncate, zero

_SECTOR = 512


def flip(offset: int, bit: int = 0) -> Damage:
    return lambda _, path: flip_bit(path, offset, bit)


def flip_in(record: int, offset: int, bit: int = 0) -> Damage:
    return lambda service, path: flip_bit(path, service.records(path)[record] + offset, bit)


def cut(length: int) -> Damage:
    """A negative ``length`` counts from the end of the file."""
    return lambda _, path: truncate(path, length % path.stat().st_size)


def cut_in(record: int, offset: int) -> Damage:
    return lambda service, path: truncate(path, service.records(path)[record] + offset)


def zero_sector(record: int) -> Damage:
    return lambda service, path: zero(path, service.records(path)[record] // _SECTOR * _SECTOR, _SECTOR)


def remove(_: Service, path: Path) -> None:
    delete(path)


def old_copy(label: str) -> Damage:
    """``label`` names a copy that ``Service.keep`` made."""
    return lambda service, path: swap_in(service.old(label, path), path)

"""Reads the folders of the Redis servers: which of them have data, and which master each one followed last.

Servers are identified by their present ports.
"""

import re
from contextlib import suppress
from glob import glob
from pathlib import Path

from quorate.cluster.services.table import MemberLayout

FILE = "redis.conf"
_REPLICAOF = re.compile(rb"(?m)^replicaof \S+ (\d+)")
_RDB_MAGIC = (b"REDIS", b"VALKEY")
_RDB_HEADER_BYTES, _RDB_CHECKSUM_BYTES = 9, 8
_RDB_AUX, _RDB_END = b"\xfa", b"\xff"
_RDB_INTEGER_BYTES = {0xC0: 1, 0xC1: 2, 0xC2: 4}
_HEAD_BYTES = 4096


def _folders(layout: MemberLayout) -> dict[int, Path]:
    root = Path(layout.folder).parent.parent / "redis"
    return {ports["server"]: root / str(number) for number, ports in enumerate(layout.platform["redis"], 1)}


def followed(layout: MemberLayout, after_ns: int = -1) -> dict[int, int]:
    """Return the master in each server's file, the newest file first. A failover rewrites these files.

    Only the files that were written after the time ``after_ns`` count.
    """
    found = []
    for port, folder in _folders(layout).items():
        with suppress(OSError):
            line = _REPLICAOF.search((folder / FILE).read_bytes())
            master = layout.moved.get(int(line[1]), int(line[1])) if line else port
            found.append((-(folder / FILE).stat().st_mtime_ns, port, master))
    return {port: master for negated_time, port, master in sorted(found) if -negated_time > after_ns}


def with_data(layout: MemberLayout) -> list[int]:
    """Return the servers that would load data at their start, the one that has written last first."""
    settings = {key: value.strip("\"'") for key, value in layout.options.settings.get("redis", {}).items()}
    if settings.get("appendonly", "yes").lower() == "yes":
        name, subfolder = (
            settings.get("appendfilename", "appendonly.aof"),
            settings.get("appenddirname", "appendonlydir"),
        )
        patterns = [name, f"{subfolder}/{name}.*.aof", f"{subfolder}/{name}.*.rdb"]
    else:
        # Without persistence, a replica's file is only what a full sync has left behind.
        patterns = [settings.get("dbfilename", "dump.rdb")] if settings.get("save") else []
    found = []
    for port, folder in _folders(layout).items():
        for path in [folder / name for pattern in patterns for name in glob(pattern, root_dir=folder)]:
            with suppress(FileNotFoundError), path.open("rb") as file:  # A running server replaces its files.
                if not _is_empty(file.read(_HEAD_BYTES)):
                    found.append((-path.stat().st_mtime_ns, port))
    return list(dict.fromkeys(port for _, port in sorted(found)))


def _is_empty(head: bytes) -> bool:
    """Return whether a file has no content, or is an RDB file with only the auxiliary fields, which are short."""
    if not head.startswith(_RDB_MAGIC):
        return not head
    rest = head[_RDB_HEADER_BYTES:]
    while rest.startswith(_RDB_AUX):
        rest = _skip_string(_skip_string(rest[1:]))
    return rest[:-_RDB_CHECKSUM_BYTES] == _RDB_END


def _skip_string(data: bytes) -> bytes:
    return data and data[1 + _RDB_INTEGER_BYTES.get(data[0], data[0]) :]

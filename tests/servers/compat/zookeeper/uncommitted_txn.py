"""Writes an uncommitted transaction into one member's log, as a crashed leader would leave it."""

import time
from pathlib import Path
from zlib import adler32

from quorate.common.jute import pack_buffer, pack_string
from quorate.servers.zookeeper.persistence.txn_log import END, FORMAT_VERSION, HEADER, MAGIC, RECORD, log_name
from quorate.servers.zookeeper.protocol.acl import PACKED_OPEN_ACL
from quorate.servers.zookeeper.protocol.constants import Op
from quorate.servers.zookeeper.protocol.txns import HEADER as TXN_HEADER


def append_uncommitted_create(folder: Path, zxid: int, path: str) -> None:
    """Add a log file to a stopped member's data directory. Its only transaction, ``zxid``, creates ``path``."""
    header = TXN_HEADER.pack(0, 0, zxid, int(time.time() * 1000), Op.CREATE)
    body = pack_string(path) + pack_buffer(b"never committed") + PACKED_OPEN_ACL + b"\0" + (1).to_bytes(4, "big")
    payload = header + body
    record = RECORD.pack(adler32(payload), len(payload)) + payload + END
    (folder / "version-2" / log_name(zxid)).write_bytes(HEADER.pack(MAGIC, FORMAT_VERSION, 0) + record)

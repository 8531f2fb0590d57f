"""The file of ``consul snapshot save``.

The container is Consul's, because its CLI verifies it: a gzip-compressed tar file with ``meta.json``, ``state.bin`` and
``SHA256SUMS``. The content of ``state.bin`` is our own: ``MAGIC``, ``u64 revision``, ``u64 catalog index``, and then
records of ``u8 kind, u32 length, data``::

    1  key        an item (``kv.protocol.items``), in key order
    2  session    the body of its GRANT_LEASE
    3  node       the data of its znode
    4  instance   the data of its znode

Reading and writing are generators that yield between short steps, so that a member keeps serving meanwhile.
"""

import json
import struct
import tarfile
import zlib
from collections.abc import Generator, Iterator
from dataclasses import dataclass, field
from hashlib import sha256
from io import BytesIO
from typing import Final

from quorate.consul.acl_api.token_store import ACL_RECORD, check_secrets
from quorate.consul.catalog.backend import INTERNAL_PREFIX
from quorate.consul.errors import HttpError
from quorate.consul.http.limits import SNAPSHOT_MAX
from quorate.consul.kv.json import session_meta
from quorate.consul.query.prepared_queries import QUERIES
from quorate.errors import RemoteProtocolError
from quorate.kv.protocol import commands, validation
from quorate.kv.protocol.items import StoredItem, pack_item, unpack_item
from quorate.kv.store.state_machine import StoredLease
from quorate.registry.catalog.records import Instance, InvalidRecordError, Node, pack, unpack_instance, unpack_node
from quorate.registry.catalog.writer import RECORD_MAX
from quorate.registry.curator import CURATOR

STATE_MAX: Final = 128 << 20
"""The size limit of ``state.bin``, in bytes."""
MAGIC: Final = b"Quorate snapshot 1\n"
_VERSION: Final = 1001
"""The version in ``meta.json``. Consul's are 0 and 1, so a Consul server refuses the file."""
_META, _STATE, _SUMS = "meta.json", "state.bin", "SHA256SUMS"
_KEY, _SESSION, _NODE, _INSTANCE = range(1, 5)
_INDEXES: Final = struct.Struct(">QQ")
_RECORD: Final = struct.Struct(">BI")
_INDEX_MAX: Final = 1 << 59
_GZIP: Final = 31
"""The window size that makes zlib use the gzip format."""
_STEP_BYTES: Final = 128 << 10
_STEP_RECORDS: Final = 200
_CONTAINER_MAX: Final = 1 << 20
"""The room for the tar headers and the two small files."""
_DAMAGE: Final = (
    zlib.error, tarfile.TarError, struct.error, ValueError, RecursionError, RemoteProtocolError, InvalidRecordError
)  # fmt: skip


@dataclass
class Snapshot:
    """The saved state. ``revision`` is the highest one of any shard."""

    revision: int
    catalog_index: int
    items: list[StoredItem] = field(default_factory=list)
    sessions: list[StoredLease] = field(default_factory=list)
    nodes: list[Node] = field(default_factory=list)
    instances: list[Instance] = field(default_factory=list)


def is_saved(record: Node | Instance) -> bool:
    """Return whether snapshots cover the record. Events and the instances of Curator's clients are not covered."""
    if isinstance(record, Instance):
        return record.node != CURATOR
    return not record.name.startswith(INTERNAL_PREFIX) or record.name in (ACL_RECORD, QUERIES)


def grant_body(lease: StoredLease) -> bytes:
    """Return the body of the GRANT_LEASE that creates the lease."""
    return commands.grant_lease_body(lease.id, lease.ttl_ms, lease.behaviour, lease.lock_delay_ms, lease.meta)


def write(snapshot: Snapshot, now_ms: int) -> Generator[None, None, bytes]:
    """Return the file. Raises HttpError if it would be too large to restore."""
    state = bytearray(MAGIC + _INDEXES.pack(snapshot.revision, snapshot.catalog_index))
    for count, (kind, data) in enumerate(_records(snapshot), 1):
        state += _RECORD.pack(kind, len(data)) + data
        if len(state) > STATE_MAX:
            raise HttpError(500, f"the state is too large for a snapshot: expected at most {STATE_MAX} bytes")
        if count % _STEP_RECORDS == 0 or len(data) > _STEP_BYTES:
            yield
    meta = {"Version": _VERSION, "ID": f"quorate-{snapshot.revision}-{now_ms}", "Index": snapshot.revision}
    files = {_META: memoryview(json.dumps({**meta, "Size": len(state)}).encode()), _STATE: memoryview(state)}
    sums = ""
    for name, content in files.items():
        sums += f"{(yield from _digest(content))}  {name}\n"
    compressor, archive = zlib.compressobj(1, wbits=_GZIP), bytearray()
    for name, content in {**files, _SUMS: memoryview(sums.encode())}.items():
        header = tarfile.TarInfo(name)
        header.size, header.mode, header.mtime = len(content), 0o600, now_ms // 1000
        archive += compressor.compress(header.tobuf(tarfile.USTAR_FORMAT))
        for at in range(0, len(content), _STEP_BYTES):
            archive += compressor.compress(content[at : at + _STEP_BYTES])
            yield
        archive += compressor.compress(bytes(-len(content) % tarfile.BLOCKSIZE))
    # Consul's CLI allows nothing after the two end blocks, and ``TarFile`` would pad them.
    archive += compressor.compress(bytes(2 * tarfile.BLOCKSIZE)) + compressor.flush()
    if len(archive) > SNAPSHOT_MAX:
        raise HttpError(500, f"the snapshot is too large: {len(archive)} bytes, expected at most {SNAPSHOT_MAX}")
    return bytes(archive)


def _records(snapshot: Snapshot) -> Iterator[tuple[int, bytes]]:
    yield from ((_KEY, pack_item(item)) for item in snapshot.items)
    yield from ((_SESSION, grant_body(lease)) for lease in snapshot.sessions)
    yield from ((_NODE, pack(node)) for node in snapshot.nodes)
    yield from ((_INSTANCE, pack(instance)) for instance in snapshot.instances)


def _digest(data: bytes | memoryview) -> Generator[None, None, str]:
    """Return the SHA-256 of the data in hex."""
    hashed = sha256()
    for at in range(0, len(data), _STEP_BYTES):
        hashed.update(data[at : at + _STEP_BYTES])
        yield
    return hashed.hexdigest()


def read(archive: bytes) -> Generator[None, None, Snapshot]:
    """Return the content of a file after validating all of it. Raises HttpError."""
    try:
        files = _untar((yield from _decompress(archive)))
        expected = set()
        for name in (_META, _STATE):
            expected.add(f"{(yield from _digest(files[name]))}  {name}".encode())
        if set(files[_SUMS].splitlines()) != expected:
            raise ValueError(f"the files do not match {_SUMS}")
        if not files[_STATE].startswith(MAGIC):
            raise HttpError(
                400,
                "the snapshot was written by Consul or by a later version of Quorate, and nothing was restored:"
                " move the keys with `consul kv export` and `consul kv import`",
            )
        return (yield from _parse(files[_STATE]))
    except _DAMAGE as error:
        raise HttpError(400, f"the snapshot is damaged, and nothing was restored: {error}") from None


def _decompress(archive: bytes) -> Generator[None, None, BytesIO]:
    decompressor, plain = zlib.decompressobj(_GZIP), BytesIO()
    for at in range(0, len(archive), _STEP_BYTES):
        rest = archive[at : at + _STEP_BYTES]
        while rest and not decompressor.eof:
            plain.write(decompressor.decompress(rest, 8 * _STEP_BYTES))
            rest = decompressor.unconsumed_tail
            if plain.tell() > STATE_MAX + _CONTAINER_MAX:
                raise HttpError(413, f"the snapshot is too large: expected a state of at most {STATE_MAX} bytes")
            yield
    if not decompressor.eof:
        raise ValueError("it ends early")
    plain.seek(0)
    return plain


def _untar(plain: BytesIO) -> dict[str, bytes]:
    files: dict[str, bytes] = {}
    with tarfile.open(fileobj=plain, mode="r:") as tar:
        for member in tar:
            content = tar.extractfile(member) if member.type == tarfile.REGTYPE and not member.issparse() else None
            if content is None or member.name not in (_META, _STATE, _SUMS) or member.name in files:
                raise ValueError(f"unexpected file {member.name[:100]!r}")
            files[member.name] = content.read()
    if len(files) < 3:
        raise ValueError(f"it has the files {sorted(files)}, expected {_META}, {_STATE} and {_SUMS}")
    return files


def _parse(state: bytes) -> Generator[None, None, Snapshot]:
    snapshot = Snapshot(*_INDEXES.unpack_from(state, len(MAGIC)))
    if max(snapshot.revision, snapshot.catalog_index) >= _INDEX_MAX:
        raise ValueError(f"an index is out of range, expected less than {_INDEX_MAX}")
    at, count = len(MAGIC) + _INDEXES.size, 0
    while at < len(state):
        kind, size = _RECORD.unpack_from(state, at)
        at += _RECORD.size + size
        if at > len(state):
            raise ValueError(f"{_STATE} ends within a record")
        _add(snapshot, kind, state[at - size : at])
        count += 1
        if count % _STEP_RECORDS == 0 or size > _STEP_BYTES:
            yield
    return snapshot


def _add(snapshot: Snapshot, kind: int, data: bytes) -> None:
    if kind == _KEY:
        item, _ = unpack_item(data, 0)
        validation.check_restored_item(item)
        if snapshot.items and item.key <= snapshot.items[-1].key:
            raise ValueError("its keys are not in order")
        snapshot.items.append(item)
    elif kind == _SESSION:
        validation.check(commands.pack_command(commands.GRANT_LEASE, data))
        snapshot.sessions.append(StoredLease(*commands.grant_of(data), created=0))
        if session_meta(snapshot.sessions[-1]) is None:
            raise ValueError("a session has no valid ID")
    elif kind == _NODE and len(data) <= RECORD_MAX and is_saved(node := unpack_node(data)):
        check_secrets(node)
        snapshot.nodes.append(node)
    elif kind == _INSTANCE and len(data) <= RECORD_MAX and is_saved(instance := unpack_instance(data)):
        if not instance.node:
            raise ValueError(f"the instance {instance.id!r} in {_STATE} has no node, expected the field 'node'")
        snapshot.instances.append(instance)
    else:
        raise ValueError(f"unexpected record of kind {kind} and {len(data)} bytes")

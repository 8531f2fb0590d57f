"""Backs up a ZooKeeper ensemble or a key-value store while it serves (``quorate backup``)."""

import asyncio
import http.client
import json
import os
import shutil
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from quorate.clients.zookeeper import requests
from quorate.clients.zookeeper.aio import AsyncClient, NoServerError
from quorate.cluster.admin_client import UnixHttpConnection, sockets
from quorate.common.disk import Done, Operation
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import QuorateError, UsageError
from quorate.runtime.disk.file_disk import FileDisk
from quorate.runtime.disk.secret_files import describe_access_error, restrict_umask
from quorate.runtime.process import syscalls
from quorate.servers.consensus.paxos import snapshots
from quorate.servers.consensus.paxos.snapshot_transfer import CHUNK
from quorate.servers.consensus.zab.configuration import WILDCARD
from quorate.servers.kv.protocol.admin_paths import PREFIX, SNAPSHOT
from quorate.servers.zookeeper.config import environment as zoocfg
from quorate.servers.zookeeper.config.member_config import MemberConfig
from quorate.servers.zookeeper.persistence.backup import BackupReader
from quorate.servers.zookeeper.persistence.recovery import snapshot_paths
from quorate.servers.zookeeper.persistence.snapshot import snapshot_file
from quorate.servers.zookeeper.protocol.constants import Code
from quorate.servers.zookeeper.tree.data_tree import DataTree

_TIMEOUT: Final = 30 * SECOND
"""The time that a member has to respond, and to log the transactions that it has reported."""
_PAUSE: Final = 50 * MILLISECOND


def create(service: str, source: str, target: str) -> str:
    """Write a backup into the new directory ``target``, and return a one-line summary.

    Args:
        service: ``zookeeper`` or ``kv``.
        source: The configuration file of a running member, or for ``kv`` its data directory.
        target: The directory to create.

    Raises:
        UsageError: ``target`` exists or cannot be created, or ``source`` names no running member.
        QuorateError: The member's data cannot be read.
    """
    folder = os.path.abspath(target)
    if os.path.lexists(folder):
        raise UsageError(f"{target} already exists, expected the name of a new folder")
    restrict_umask()
    above, name = os.path.split(folder)
    try:
        os.makedirs(above, exist_ok=True)
        # The name is unique, because another backup to the same directory may be in progress.
        unfinished = tempfile.mkdtemp(".unfinished", f"{name}.", above)
    except OSError as error:
        raise UsageError(f"{target}: {describe_access_error(folder, error)}") from None
    try:
        if service == "zookeeper":
            summary = asyncio.run(_zookeeper(zoocfg.load(source), unfinished))
        else:
            summary = _kv(source, unfinished)
        os.rename(unfinished, folder)
        sync(above)
    except BaseException:
        shutil.rmtree(unfinished, ignore_errors=True)
        raise
    return summary


def write(folder: str, tree: DataTree) -> None:
    """Durably write the tree as a snapshot under ``folder``."""
    path = os.path.join(folder, snapshot_paths(tree.last_zxid)[1])
    above = os.path.dirname(path)
    os.makedirs(above)
    with open(path, "xb") as file:
        for piece in snapshot_file(tree):
            file.write(piece)
        file.flush()
        syscalls.fsync(file.fileno())
    sync(above)
    sync(folder)


def sync(folder: str) -> None:
    """Sync a directory's entries to disk."""
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        syscalls.fsync(descriptor)
    finally:
        os.close(descriptor)


# ---- ZooKeeper


async def _zookeeper(config: MemberConfig, folder: str) -> str:
    address = config.client_address
    if address is None:
        raise UsageError(f"{config.file}: a backup connects to the member's clientPort, which is missing")
    host = "localhost" if address.host in (WILDCARD, "::") else address.host
    tree = await _tree(config, f"{host}:{address.port}")
    write(folder, tree)
    return f"{len(tree.nodes)} znodes as of zxid {tree.last_zxid:#x}"


async def _tree(config: MemberConfig, address: str) -> DataTree:
    """Load the tree from the member's files, at least up to the zxid that the running member reports."""
    loop = asyncio.get_running_loop()
    until = loop.time() + _TIMEOUT / SECOND
    log_disk, data_disk = (FileDisk(folder, loop) for folder in (config.data_log_dir, config.data_dir))
    try:
        while True:
            try:
                files = BackupReader(log_disk, data_disk, f"{config.data_log_dir}/", f"{config.data_dir}/")
                zxid = await _reached(address, _credentials(config))
                while (tree := files.tree(zxid)) is None:
                    if loop.time() > until:
                        raise UsageError(
                            f"{config.data_log_dir}: the log does not reach {zxid:#x}, as the member at {address} "
                            "does: expected the folder of that member"
                        )
                    await asyncio.sleep(_PAUSE / SECOND)
                return tree
            except UsageError:
                raise
            except QuorateError:
                # The member may write and remove files while they are being read.
                if loop.time() > until:
                    raise
                await asyncio.sleep(_PAUSE / SECOND)
    finally:
        log_disk.close()
        data_disk.close()


def _credentials(config: MemberConfig) -> list[tuple[str, bytes]]:
    """Return the credentials that the member requires of every client. Raises UsageError."""
    logins = config.logins
    if not logins.required or "ip" in logins.required:
        return []
    if "digest" in logins.required:
        return [("digest", b"backup:backup")]  # any user name is accepted
    if "sasl" in logins.required and logins.clients is not None and logins.clients.users:
        user, password = next(iter(logins.clients.users.items()))
        return [("sasl", f"{user}:{password}".encode())]
    raise UsageError(f"{config.file}: a backup logs in by sasl or digest, expected one of them in enforce.auth.schemes")


async def _reached(address: str, credentials: list[tuple[str, bytes]]) -> int:
    """Return a zxid that the member has applied and that covers all writes acknowledged so far.

    This sends a ``multi`` request, which is committed after all those writes even if it changes nothing or fails.
    Opening the session is not enough, because the session may be local. A sync is not enough either, because a deposed
    leader may still respond to one.
    """
    try:
        async with AsyncClient(address, credentials=credentials) as client, asyncio.timeout(_TIMEOUT / SECOND):
            reply = await client.send(requests.multi([requests.check("/")]))
    except NoServerError, TimeoutError:
        message = f"no member serves at {address}; the folder of one that is stopped can be copied as it is"
        raise UsageError(message) from None
    if reply.code not in (Code.OK, Code.NO_AUTH):
        raise QuorateError(f"the member at {address} responded with error {reply.code}")
    return reply.zxid


# ---- The key-value store


def _kv(source: str, folder: str) -> str:
    errors = []
    for path in sockets(source):
        try:
            return f"{_download(_Member(path), folder)} bytes"
        except (OSError, http.client.HTTPException, QuorateError) as error:
            errors.append(f"{path}: {error}")
    raise QuorateError(f"no member provides a snapshot: {'; '.join(errors)}")


class _Member:
    def __init__(self, path: str) -> None:
        self._connection = UnixHttpConnection(path, _TIMEOUT / SECOND)

    def request(self, method: str, path: str) -> bytes:
        """Send a request and return the response body. Raises QuorateError, OSError or HTTPException."""
        self._connection.request(method, PREFIX + path)
        response = self._connection.getresponse()
        body = response.read()
        if response.status != 200:
            raise QuorateError(f"status {response.status}, {body[:200].decode('utf-8', 'replace').strip()}")
        return body

    def close(self) -> None:
        self._connection.close()


def _download(member: _Member, folder: str) -> int:
    """Download the member's snapshot into ``folder``, verify it, and return its size."""
    unfinished = os.path.join(folder, "unfinished")
    try:
        index = json.loads(member.request("PUT", SNAPSHOT))["index"]
        with open(unfinished, "wb") as file:
            while True:
                chunk = member.request("GET", f"{SNAPSHOT}?index={index}&offset={file.tell()}")
                found, size, offset = CHUNK.unpack_from(chunk)
                if not found:
                    raise QuorateError("it has no snapshot")
                if found != index:
                    # A newer snapshot has replaced the one being downloaded, so start over.
                    index = found
                    file.seek(0)
                    os.ftruncate(file.fileno(), 0)
                if offset != file.tell():
                    raise QuorateError(f"a chunk from offset {offset}, expected {file.tell()}")
                file.write(chunk[CHUNK.size :])
                if file.tell() >= size:
                    break
            file.flush()
            syscalls.fsync(file.fileno())
    finally:
        member.close()
    target = os.path.join(folder, snapshots.path_of(index))
    os.makedirs(os.path.dirname(target))
    os.rename(unfinished, target)
    for above in (os.path.dirname(target), folder):
        sync(above)
    with opened(folder) as disk:
        for _ in snapshots.Reader(disk, snapshots.path_of(index), f"{folder}/").feed(_Checked()):
            """Reading verifies the checksums."""
    return int(size)


class _Checked:
    """A restorer that discards its input."""

    def feed(self, piece: bytes) -> None: ...

    def assemble(self) -> tuple[()]:
        return ()

    def finish(self) -> None: ...


class _Backup(FileDisk):
    """A disk that ignores writes. Reading a member's log repairs it, but a backup must stay unchanged."""

    def submit(self, operations: Sequence[Operation], done: Done) -> None: ...


@contextmanager
def opened(folder: str) -> Iterator[FileDisk]:
    """Open ``folder`` as a read-only disk."""
    loop = asyncio.new_event_loop()
    disk = _Backup(folder, loop)
    try:
        yield disk
    finally:
        disk.close()
        loop.close()

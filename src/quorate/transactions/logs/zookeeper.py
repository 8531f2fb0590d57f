"""The decision log in a ZooKeeper ensemble (Apache's or Quorate's), with one znode for each decision.

The layout is::

    /quorate/txn/<space>/d/<bucket>/<gtid>    the record; one of 256 buckets, by the CRC-32 of the id
    /quorate/txn/<space>/f/<a>/<b>/<c>/<gtid>    the record once it is settled, by its transaction's start time
    /quorate/txn/<space>/horizon              a transaction with an earlier deadline can no longer be decided
    /quorate/txn/<space>/r/<participant>/<name>    a register: its version as 8 bytes, and its value

A decision is written with one multi (ZooKeeper's atomic batch of operations). The multi creates the record, and checks
that the horizon has not changed since it was compared with the transaction's deadline. The transaction's own writes to
other znodes are attached to that multi. So the transaction's conditions, its writes and the decision are one entry of
the ensemble's log.

The record is created first in the multi, because ZooKeeper reports only the first operation that fails. A retry after a
lost response must learn that the record exists, rather than fail on a znode that its own first attempt changed.

The buckets are needed because a list of children is one message, and clients accept at most jute.maxbuffer (1 MiB),
which is about 15,000 names. A folder of the archive ``f`` covers one second.

A record is *settled* when neither recovery nor an operator has anything left to do for it. A listing moves the settled
records that it finds to the archive, so that later listings need not read them.

An archived transaction must not be decided again, but a multi cannot check that a znode is missing. So the horizon's
znode also stores the latest start time of any archived transaction. A transaction that began at or before that time is
looked up in the archive before it is decided. A move has three steps: copy the records, write the horizon's znode, and
delete the originals. So a process that tries to decide the transaction during a move cannot write a second decision.
Either it sees the copy, or its multi fails because the original still exists or the horizon's version has changed.

The copy stays until the record is deleted, and gets every amendment. A record that becomes unsettled again is in both
places.
"""

import struct
import zlib
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from quorate.errors import RemoteProtocolError, UsageError
from quorate.servers.zookeeper.protocol.constants import Code
from quorate.transactions.drivers.ensemble import (
    Ensemble,
    EnsembleError,
    Operation,
    Rejection,
    Request,
    check,
    check_path,
    children,
    create,
    delete,
    describe_rejection,
    get,
    replace,
)
from quorate.transactions.drivers.kazoo import KazooConnection
from quorate.transactions.drivers.zookeeper import OwnConnection
from quorate.transactions.errors import VotedNoError
from quorate.transactions.gtid import Gtid, check_space
from quorate.transactions.protocol.decision_log import Register, check_register, presumed_abort
from quorate.transactions.protocol.flow import Flow, call
from quorate.transactions.protocol.records import DecisionRecord, merged, unpack

ROOT = "/quorate/txn"
REQUEST_MAX = 1_000_000
"""The default size limit in bytes. A server disconnects a client that exceeds jute.maxbuffer (default: 1,048,575)."""
_BUCKETS = 256
_FOLDERS = (slice(0, 4), slice(4, 6), slice(6, 8))
"""The digits of a transaction's start time that name its folders in the archive."""
_CHUNK = 500
_CHUNK_BYTES = 200_000
_WINDOW = 250
"""The maximum number of reads in flight. A server throttles at 1,000 outstanding requests of all clients."""
_REGISTER_WINDOW = 32
"""The maximum number of register reads in flight. Each response may have nearly 1 MB."""
_REGISTER_VERSION = struct.Struct(">Q")
_ZNODE_VERSIONS = 1 << 30
"""A register's znode is created again after this many writes, which resets the znode's version.

That version is an int32. It must not wrap around to -1, which matches any version.
"""


class ZnodeWrites:
    """The operations on other znodes that commit together with a decision, in order."""

    def __init__(self, operations: Sequence[Operation]) -> None:
        self.operations = list(operations)


class _Horizon(NamedTuple):
    """The horizon's znode. ``archived`` is the latest start time of a transaction in the archive."""

    version: int
    deadline: float
    archived: float


def _horizon_of(found: Any) -> _Horizon:
    value, stat = found
    deadline, _, archived = value.partition(b" ")
    return _Horizon(stat.version, float(deadline), float(archived or 0))


def _folders_of(text: str) -> list[str]:
    """Return the names of the archive's folders for an id, or for the beginning of one."""
    digits = "".join(text.split(".")[2:3])
    return [digits[part] for part in _FOLDERS]


class ZooKeeperLog:
    """A ``DecisionLog`` in a ZooKeeper ensemble.

    Args:
        client: An address, ``zookeeper://host:port,host:port/chroot``, or a started KazooClient with the default
            handler. The client's ``default_acl`` applies to the records.
        space: The coordinator's space.
        root: The znode below which all spaces are stored.
        timeout: The time limit of one request, in seconds.
        request_max: The maximum size in bytes of a decision together with its attached writes.

    Raises:
        UsageError: The address, the space or the root is invalid.

    Examples:
        >>> from quorate.transactions import Postgres
        >>> from quorate.transactions.sync import Coordinator
        >>> stock = Postgres("stock", postgres_url)
        >>> log = f"zookeeper://{cluster.zookeeper.hosts}"  # The coordinator opens a ZooKeeperLog for this URL.
        >>> with Coordinator(log, [stock], space="sales") as coordinator, coordinator.transaction() as tx:
        ...     cursor = tx.enlist(stock).execute("update stock set units = units - 1 where item = 'apples'")
        ...     tx.znodes.create("/last-sale", b"apples")
    """

    last_resource = None

    def __init__(
        self,
        client: Any,
        space: str = "default",
        *,
        root: str = ROOT,
        timeout: float = 5.0,
        request_max: int = REQUEST_MAX,
    ) -> None:
        self.root = f"{check_path(root)}/{check_space(space)}"
        self.ensemble = Ensemble(OwnConnection(client) if isinstance(client, str) else KazooConnection(client), timeout)
        self.request_max = request_max
        self.unreadable: list[str] = []
        """The znodes that held no valid record in the last listing, each with the error."""
        self._horizon: _Horizon | None = None
        """The horizon, as last read."""

    def _path(self, gtid: Gtid) -> str:
        return f"{self.root}/d/{zlib.crc32(gtid.text.encode()) % _BUCKETS:02x}/{gtid.text}"

    def _archived(self, gtid: Gtid) -> str:
        return "/".join([self.root, "f", *_folders_of(gtid.text), gtid.text])

    def _folders(self, gtids: Sequence[Gtid]) -> list[str]:
        """Return the archive's folders for these transactions, each before those inside it."""
        names = {tuple(_folders_of(gtid.text)[:depth]) for gtid in gtids for depth in range(1, len(_FOLDERS) + 1)}
        return ["/".join([self.root, "f", *folder]) for folder in sorted(names)]

    def _call(self, point: str, function: Callable[..., Any], *arguments: Any) -> Flow[Any]:
        return (yield from call(f"log: {point}", function, *arguments, blocks=True))

    # ---- DecisionLog

    def decide(self, record: DecisionRecord, attached_writes: ZnodeWrites | None = None) -> Flow[DecisionRecord]:
        path = self._path(record.gtid)
        operations = [] if attached_writes is None else attached_writes.operations
        while True:
            # If the cached horizon is stale, so is its version, and the multi's check fails.
            version, horizon, archived = self._horizon or (yield from self._see_horizon())
            if record.gtid.deadline < horizon:
                found = yield from self.read(record.gtid)
                if found is None:
                    raise EnsembleError("ZooKeeper returned an older state than before")
                return found
            if record.gtid.began <= archived and (found := (yield from self.read(record.gtid))) is not None:
                return found
            writes = [create(path, record.pack()), check(self.root + "/horizon", version), *operations]
            self._check_size(writes)
            # If the response is lost, the multi may have been applied, or may still be applied after a reconnect. A
            # retry then finds the record, which is final. Once the horizon has been raised, a late multi fails its
            # check of the horizon's version.
            refused = yield from self._call("commit", self.ensemble.multi, writes)
            if refused is None:
                return record
            index = refused.index
            if index == 0 and refused.code == Code.NODE_EXISTS:
                stored = yield from self.read(record.gtid)
                if stored is not None:
                    return stored
                # The record was deleted in the meantime, or the read was stale. The next iteration finds out.
            elif index == 1 and refused.code == Code.BAD_VERSION:
                yield from self._see_horizon()
            elif index < 2:
                raise EnsembleError(f"the decision cannot be written: {describe_rejection(writes[index], refused)}")
            else:
                raise VotedNoError(describe_rejection(writes[index], refused))

    def _check_size(self, operations: Sequence[Operation]) -> None:
        size = sum(operation.size() for operation in operations)
        if size > self.request_max:
            raise VotedNoError(
                f"the decision and its attached writes are {size} bytes, and a request to ZooKeeper has "
                f"{self.request_max} at most"
            )

    def read(self, gtid: Gtid) -> Flow[DecisionRecord | None]:
        """Return the transaction's record, or None.

        A result of None may be stale although the read follows a sync, because a deposed leader may still respond to a
        sync. That is harmless: callers only conclude that it is worth trying to decide, which is a compare-and-set.

        A presumed abort, however, must be correct. The horizon is read first. The record is then read in the same
        session, whose reads are monotonic. If the horizon was already past the deadline, nothing can have been decided
        between the two reads.
        """
        reads = [get(self._path(gtid)), get(self._archived(gtid))]
        horizon, *results = yield from self._synced("read", get(self.root + "/horizon"), *reads)
        for found in _present(reads, results):
            if found is not None:
                return unpack(found[0])
        if isinstance(horizon, Rejection):
            # The log has not been created yet.
            yield from self._see_horizon()
            return None
        at = _horizon_of(horizon).deadline
        return presumed_abort(gtid, at, "recovery") if gtid.deadline < at else None

    def records(self) -> Flow[Sequence[DecisionRecord]]:
        """Return the unsettled records, and archive the settled ones.

        Records that are written during the listing may be missing.

        The reads are synced, because recovery relies on this list to find the oldest unfinished decision. Recovery then
        lets participants delete all older outcomes.
        """
        buckets = [f"{self.root}/d/{number:02x}" for number in range(_BUCKETS)]
        listed = yield from self._synced("list", *[children(bucket) for bucket in buckets])
        paths: list[str] = []
        for bucket, found in zip(buckets, listed, strict=True):
            if not isinstance(found, Rejection):
                paths += [f"{bucket}/{name}" for name in found[0]]
            elif found.code != Code.NO_NODE:
                raise EnsembleError(f"the decisions cannot be listed: {describe_rejection(check(bucket), found)}")
        records: list[DecisionRecord] = []
        settled: list[tuple[DecisionRecord, int]] = []
        unreadable: list[str] = []
        for at in range(0, len(paths), _WINDOW):
            window = paths[at : at + _WINDOW]
            items = yield from self._synced("list", *[get(path) for path in window])
            for path, item in zip(window, items, strict=True):
                if not isinstance(item, Rejection):
                    try:
                        record = unpack(item[0])
                    except RemoteProtocolError as error:
                        # One invalid record must not block the recovery of other transactions.
                        unreadable.append(f"{path}: {error}")
                        continue
                    if record.settled:
                        settled.append((record, item[1].version))
                    else:
                        records.append(record)
                elif item.code != Code.NO_NODE:
                    raise EnsembleError(f"the decision cannot be read: {describe_rejection(check(path), item)}")
        self.unreadable = unreadable
        if settled:
            yield from self._archive(settled)
        return records

    def _archive(self, settled: Sequence[tuple[DecisionRecord, int]]) -> Flow[None]:
        """Move settled records to the archive.

        Each record is given with its znode's version. A record that changes during the move is moved later.
        """
        folders = [self.root + "/f", *self._folders([record.gtid for record, _ in settled])]
        yield from self._in_batches("make", [[create(folder)] for folder in folders], alone=True)
        copies = [
            [check(self._path(record.gtid), version), create(self._archived(record.gtid), record.pack())]
            for record, version in settled
        ]
        rejected = yield from self._in_batches("archive", copies)
        moves = []
        for at, (record, version) in enumerate(settled):
            copy_version = 0
            if at in rejected:
                # An earlier move may have made the copy.
                original, copy = yield from self._both(record.gtid)
                if original is None or copy is None or not unpack(original[0]).settled:
                    continue
                version, copy_version = original[1].version, copy[1].version
                if copy[0] != original[0]:
                    yield from self._amend_one(unpack(original[0]))
                    version, copy_version = version + 1, copy_version + 1
            moves.append([check(self._archived(record.gtid), copy_version), delete(self._path(record.gtid), version)])
        yield from self._write_horizon(0.0, max(record.gtid.began for record, _ in settled))
        yield from self._in_batches("archive", moves)

    def finished(self, after: str, limit: int) -> Flow[Sequence[DecisionRecord]]:
        unsettled = {record.gtid.text for record in (yield from self.records())}
        found: list[DecisionRecord] = []
        start = "/".join([self.root, "f", *_folders_of(after), after]).rstrip("/")
        # A stack of the znodes that are still to be read.
        left = [self.root + "/f"]
        deepest = left[0].count("/") + len(_FOLDERS) + 1
        while left and len(found) < limit:
            depth = left[-1].count("/")
            # Folders are listed one by one, because each may have many records.
            maximum = min(limit - len(found), _WINDOW) if depth == deepest else 1
            paths: list[str] = []
            while left and len(paths) < maximum and left[-1].count("/") == depth:
                paths.append(left.pop())
            reads = [get(path) if depth == deepest else children(path) for path in paths]
            results = yield from self._synced("list settled", *reads)
            for path, result in zip(paths, _present(reads, results), strict=True):
                if result is not None and depth < deepest:
                    below = sorted([f"{path}/{name}" for name in result[0]], reverse=True)
                    left += [one for one in below if one > start or (depth + 1 < deepest and start.startswith(one))]
                elif result is not None:
                    with suppress(RemoteProtocolError):
                        record = unpack(result[0])
                        if record.settled and record.gtid.text not in unsettled:
                            found.append(record)
        return found

    def amend(self, records: Sequence[DecisionRecord]) -> Flow[None]:
        """Amend the records.

        Most records are still at version 0, and are overwritten in batches. A record that another process has changed
        is read and merged first.
        """
        changes = [[replace(self._path(record.gtid), record.pack(), 0)] for record in records]
        for at in (yield from self._in_batches("amend", changes)):
            yield from self._amend_one(records[at])

    def _both(self, gtid: Gtid) -> Flow[tuple[Any, Any]]:
        """Return the record's znode and that of its copy in the archive, or None for a missing one."""
        reads = [get(self._archived(gtid)), get(self._path(gtid)), get(self._archived(gtid))]
        before, original, after = _present(reads, (yield from self._synced("read before it is amended", *reads)))
        # Prefer the first read of the copy, so that the caller's write fails if the copy has changed since the original
        # was read.
        return original, before or after

    def _amend_one(self, record: DecisionRecord) -> Flow[None]:
        path = self._path(record.gtid)
        while True:
            original, copy = yield from self._both(record.gtid)
            if original is None and copy is None:
                return
            change = merged(unpack((original or copy)[0]), record)
            value = change.pack()
            writes = [] if copy is None else [replace(self._archived(record.gtid), value, copy[1].version)]
            if original is not None:
                writes.append(replace(path, value, original[1].version))
            elif not change.settled:
                # Create the znode and then set it, because ``amend`` would overwrite a record at version 0.
                writes += [create(path), replace(path, value, 0)]
            refused = yield from self._call("amend one", self.ensemble.multi, writes)
            if refused is None:
                return
            _check_raced(writes, refused)

    def forget(self, gtids: Sequence[Gtid], horizon: float) -> Flow[None]:
        if (yield from self._see_horizon()).deadline < horizon:
            yield from self._write_horizon(horizon, 0.0)
        missing = yield from self._in_batches("forget", [[delete(self._archived(gtid))] for gtid in gtids])
        yield from self._in_batches("forget", [[delete(self._path(gtids[at]))] for at in missing])
        yield from self._in_batches("forget", [[delete(one)] for one in reversed(self._folders(gtids))], alone=True)

    def _write_horizon(self, deadline: float, archived: float) -> Flow[None]:
        """Raise both timestamps in the horizon's znode to at least these values. The znode's version always grows."""
        while True:
            stored = yield from self._see_horizon()
            value = f"{max(stored.deadline, deadline)!r} {max(stored.archived, archived)!r}".encode()
            change = [replace(self.root + "/horizon", value, stored.version)]
            refused = yield from self._call("raise the horizon", self.ensemble.multi, change)
            if refused is None:
                return
            if refused.code != Code.BAD_VERSION:
                raise EnsembleError(f"the horizon cannot be raised: {describe_rejection(change[0], refused)}")

    def registers(self, participant: str) -> Flow[Sequence[Register]]:
        parent = f"{self.root}/r/{participant}"
        (listed,) = yield from self._read_latest("list registers", children(parent))
        names = [] if listed is None else sorted(listed[0])
        found: list[Register] = []
        for at in range(0, len(names), _REGISTER_WINDOW):
            found += yield from self._read_registers("list registers", parent, names[at : at + _REGISTER_WINDOW])
        return found

    def read_register(self, participant: str, name: str) -> Flow[Register | None]:
        found = yield from self._read_registers("read register", f"{self.root}/r/{participant}", [name])
        return found[0] if found else None

    def _read_registers(self, point: str, parent: str, names: Sequence[str]) -> Flow[list[Register]]:
        items = yield from self._read_latest(point, *[get(f"{parent}/{name}") for name in names])
        found = []
        for name, item in zip(names, items, strict=True):
            if item is not None:
                data = item[0] or b""
                if len(data) < _REGISTER_VERSION.size:
                    raise RemoteProtocolError(f"znode {parent}/{name} is not a register: it has no version")
                found.append(Register(name, _REGISTER_VERSION.unpack_from(data)[0], data[_REGISTER_VERSION.size :]))
        return found

    def write_register(self, participant: str, name: str, version: int, value: bytes) -> Flow[bool]:
        check_register(name, value)
        parent = f"{self.root}/r/{participant}"
        path, data = f"{parent}/{name}", _REGISTER_VERSION.pack(version + 1) + value
        if version == 0:
            writes = [create(path, data)]
        elif version % _ZNODE_VERSIONS:
            writes = [replace(path, data, version % _ZNODE_VERSIONS - 1)]
        else:
            writes = [delete(path, _ZNODE_VERSIONS - 1), create(path, data)]
        size = sum(write.size() for write in writes)
        if size > self.request_max:
            raise UsageError(f"register {name}: a request of {size} bytes, and request_max is {self.request_max}")
        refused = yield from self._call("write register", self.ensemble.multi, writes)
        if version == 0 and refused is not None and refused.code == Code.NO_NODE:
            yield from self._see_horizon()
            for above in (create(self.root + "/r"), create(parent)):
                refused = yield from self._call("make", self.ensemble.multi, [above])
                if refused is not None and refused.code != Code.NODE_EXISTS:
                    raise EnsembleError(f"the register cannot be written: {describe_rejection(above, refused)}")
            refused = yield from self._call("write register", self.ensemble.multi, writes)
        if refused is None:
            return True
        if refused.code in ((Code.BAD_VERSION, Code.NO_NODE) if version else (Code.NODE_EXISTS,)):
            return False
        raise EnsembleError(f"the register cannot be written: {describe_rejection(writes[refused.index], refused)}")

    def close(self) -> None:
        """Close the connection, if it was opened from an address."""
        self.ensemble.close()

    # ---- Helpers

    def _synced(self, point: str, *requests: Request) -> Flow[list[Any]]:
        results: list[Any] = yield from self._call(point, partial(self.ensemble.request, *requests, synced=True))
        return results

    def _read_latest(self, point: str, *reads: Operation) -> Flow[list[Any]]:
        """Return the result of each read, or None if its znode does not exist. The reads are linearizable.

        A sync is not enough, because a deposed leader may still respond to one. So the reads follow a multi in the same
        session. The multi changes nothing, but it needs a quorum, whether its check holds or not.
        """
        _, *results = yield from self._call(point, self.ensemble.request, [check(self.root)], *reads)
        return _present(reads, results)

    def _see_horizon(self) -> Flow[_Horizon]:
        path = self.root + "/horizon"
        (found,) = yield from self._synced("horizon", get(path))
        if isinstance(found, Rejection) and found.code == Code.NO_NODE:
            yield from self._make()
            (found,) = yield from self._synced("horizon", get(path))
        if isinstance(found, Rejection):
            raise EnsembleError(
                f"the horizon is missing, so no decision can be written: {describe_rejection(check(path), found)}"
            )
        self._horizon = _horizon_of(found)
        return self._horizon

    def _make(self) -> Flow[None]:
        """Create the log's znodes in one multi.

        A log that has lost its horizon is therefore not mistaken for a new one.
        """
        parts = self.root.split("/")
        for end in range(2, len(parts)):
            above = create("/".join(parts[:end]))
            refused = yield from self._call("make", self.ensemble.multi, [above])
            if refused is not None and refused.code != Code.NODE_EXISTS:
                message = describe_rejection(above, refused)
                if end == 2 and self.ensemble.connection.chroot:
                    message = (
                        f"the ensemble has no {self.ensemble.connection.chroot}, the path in the address; create it "
                        "first"
                    )
                raise EnsembleError(f"the decision log cannot be created: {message}")
        whole = [
            create(self.root),
            create(self.root + "/horizon", b"0.0"),
            create(self.root + "/d"),
            *[create(f"{self.root}/d/{number:02x}") for number in range(_BUCKETS)],
        ]
        refused = yield from self._call("make", self.ensemble.multi, whole)
        if refused is not None and refused.code != Code.NODE_EXISTS:
            raise EnsembleError(
                f"the decision log cannot be created: {describe_rejection(whole[refused.index], refused)}"
            )

    def _in_batches(self, point: str, changes: Sequence[list[Operation]], alone: bool = False) -> Flow[set[int]]:
        """Apply each change atomically. Return the indexes of those that failed in a race with another process.

        A batch is tried as one multi first, unless ``alone`` says that some of its changes are expected to fail.
        """
        rejected: set[int] = set()
        end = 0
        while end < len(changes):
            start, size = end, 0
            while end < min(len(changes), start + _CHUNK) and size < _CHUNK_BYTES:
                size += sum(operation.size() for operation in changes[end])
                end += 1
            batch = changes[start:end]
            whole = [operation for change in batch for operation in change]
            if alone or (yield from self._call(point, self.ensemble.multi, whole)) is not None:
                for at, refused in enumerate((yield from self._call(point, self.ensemble.several, batch)), start):
                    if refused is not None:
                        _check_raced(changes[at], refused)
                        rejected.add(at)
        return rejected


def _check_raced(operations: Sequence[Operation], refused: Rejection) -> None:
    """Raise EnsembleError unless another process's change explains the rejection."""
    if refused.code not in (Code.BAD_VERSION, Code.NO_NODE, Code.NODE_EXISTS, Code.NOT_EMPTY):
        why = describe_rejection(operations[refused.index], refused)
        raise EnsembleError(f"the decision log cannot be changed: {why}")


def _present(reads: Sequence[Operation], results: Sequence[Any]) -> list[Any]:
    """Return the results of reads, with None for a missing znode. Raises EnsembleError for other rejections."""
    for read, result in zip(reads, results, strict=True):
        if isinstance(result, Rejection) and result.code != Code.NO_NODE:
            raise EnsembleError(f"the decision log cannot be read: {describe_rejection(read, result)}")
    return [None if isinstance(result, Rejection) else result for result in results]

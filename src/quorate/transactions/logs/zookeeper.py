"""The decision log in a ZooKeeper ensemble (Apache's or Quorate's), with one znode for each decision.

The layout is::

    /quorate/txn/<space>/d/<bucket>/<gtid>    the record; one of 256 buckets, by the CRC-32 of the id
    /quorate/txn/<space>/horizon              a transaction with an earlier deadline can no longer be decided
    /quorate/txn/<space>/sweep                the time and the coordinator of the last sweep
    /quorate/txn/<space>/r/<participant>/<name>    a register: its version as 8 bytes, and its value

A decision is one multi: create the record, if the horizon still has the version that the deadline was compared with.
The transaction's own writes to other znodes are attached to it. Then its conditions, its writes and the decision are
one entry of the ensemble's log.

The record is created first in the multi, because ZooKeeper reports only the first operation that fails. A retry after a
lost response must learn that the record exists, rather than fail on a znode that its own first attempt changed.

The buckets are needed because a list of children is one message, and clients accept at most jute.maxbuffer (1 MiB),
which is about 15,000 names.
"""

import json
import struct
import zlib
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from quorate.errors import RemoteProtocolError, UsageError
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
from quorate.zookeeper.protocol.constants import Code

ROOT = "/quorate/txn"
REQUEST_MAX = 1_000_000
"""The default size limit in bytes. A server disconnects a client that exceeds jute.maxbuffer (default: 1,048,575)."""
_BUCKETS = 256
_CHUNK = 500
_CHUNK_BYTES = 200_000
_WINDOW = 250
"""The maximum number of reads in flight. A server throttles at 1,000 outstanding requests of all clients."""
_REGISTER_WINDOW = 32
"""The maximum number of register reads in flight. Each response may have nearly 1 MB."""
_REGISTER_VERSION = struct.Struct(">Q")
_ZNODE_VERSIONS = 1 << 30
"""A register's znode is created again after this many writes. A znode's version is an int32, and -1 matches any."""


class ZnodeWrites:
    """The operations on other znodes that commit together with a decision, in order."""

    __slots__ = ("operations",)

    def __init__(self, operations: Sequence[Operation]) -> None:
        self.operations = list(operations)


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
    """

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
        self._horizon: tuple[int, float] | None = None
        """The horizon's version and value, as last read."""

    def _path(self, gtid: Gtid) -> str:
        return f"{self.root}/d/{zlib.crc32(gtid.text.encode()) % _BUCKETS:02x}/{gtid.text}"

    def _call(self, point: str, function: Callable[..., Any], *arguments: Any) -> Flow[Any]:
        return (yield from call(f"log: {point}", function, *arguments, blocks=True))

    # ---- DecisionLog

    def decide(self, record: DecisionRecord, attached_writes: ZnodeWrites | None = None) -> Flow[DecisionRecord]:
        path = self._path(record.gtid)
        operations = [] if attached_writes is None else attached_writes.operations
        while True:
            # If the cached horizon is stale, so is its version, and the multi's check fails.
            version, horizon = self._horizon or (yield from self._see_horizon())
            if record.gtid.deadline < horizon:
                found = yield from self.read(record.gtid)
                if found is None:
                    raise EnsembleError("ZooKeeper returned an older state than before")
                return found
            writes = [create(path, record.pack()), check(self.root + "/horizon", version), *operations]
            self._check_size(writes)
            # If the response is lost, the multi may have been applied, or may be after a reconnect. A retry then finds
            # the record, which is final. Once the horizon has been raised, its check rejects a late multi.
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

        None may be stale despite the sync, because a deposed leader may still respond to one. That is harmless: callers
        only conclude that it is worth trying to decide, which is a compare-and-set.

        A presumed abort, however, must be correct. The horizon is read first, and the record in the same session, whose
        reads are monotonic. If the horizon was already past the deadline, nothing can have been decided between the two
        reads.
        """
        path = self._path(gtid)
        horizon, found = yield from self._synced("read", get(self.root + "/horizon"), get(path))
        if not isinstance(found, Rejection):
            return unpack(found[0])
        if found.code != Code.NO_NODE:
            raise EnsembleError(f"the decision cannot be read: {describe_rejection(check(path), found)}")
        if isinstance(horizon, Rejection):
            # The log has not been created yet.
            yield from self._see_horizon()
            return None
        at = float(horizon[0])
        return presumed_abort(gtid, at, "recovery") if gtid.deadline < at else None

    def records(self) -> Flow[Sequence[DecisionRecord]]:
        """Return all records. Those that are written during the listing may be missing.

        The reads are synced, because recovery lets participants delete outcomes that are older than the oldest
        unfinished decision that it sees.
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
        unreadable: list[str] = []
        for at in range(0, len(paths), _WINDOW):
            window = paths[at : at + _WINDOW]
            items = yield from self._synced("list", *[get(path) for path in window])
            for path, item in zip(window, items, strict=True):
                if not isinstance(item, Rejection):
                    try:
                        records.append(unpack(item[0]))
                    except RemoteProtocolError as error:
                        # One invalid record must not block the recovery of other transactions.
                        unreadable.append(f"{path}: {error}")
                elif item.code != Code.NO_NODE:
                    raise EnsembleError(f"the decision cannot be read: {describe_rejection(check(path), item)}")
        self.unreadable = unreadable
        return records

    def amend(self, records: Sequence[DecisionRecord]) -> Flow[None]:
        """Amend the records.

        Most records are still at version 0, and are overwritten in batches. A record that another process has changed
        is read and merged first.
        """
        by_path = {self._path(record.gtid): record for record in records}
        changed = yield from self._all_there(
            "amend", [replace(path, record.pack(), 0) for path, record in by_path.items()]
        )
        for path in changed:
            yield from self._amend_one(path, by_path[path])

    def _amend_one(self, path: str, record: DecisionRecord) -> Flow[None]:
        while True:
            (found,) = yield from self._synced("read before it is amended", get(path))
            if isinstance(found, Rejection):
                if found.code == Code.NO_NODE:
                    return
                raise EnsembleError(f"the decision cannot be read: {describe_rejection(check(path), found)}")
            value, stat = found
            change = [replace(path, merged(unpack(value), record).pack(), stat.version)]
            refused = yield from self._call("amend one", self.ensemble.multi, change)
            if refused is None or refused.code == Code.NO_NODE:
                return
            if refused.code != Code.BAD_VERSION:
                raise EnsembleError(f"the decision log cannot be changed: {describe_rejection(change[0], refused)}")

    def forget(self, gtids: Sequence[Gtid], horizon: float) -> Flow[None]:
        path = self.root + "/horizon"
        while True:
            version, stored = yield from self._see_horizon()
            if stored >= horizon:
                break
            change = [replace(path, repr(horizon).encode(), version)]
            refused = yield from self._call("raise the horizon", self.ensemble.multi, change)
            if refused is not None and refused.code != Code.BAD_VERSION:
                raise EnsembleError(f"the horizon cannot be raised: {describe_rejection(change[0], refused)}")
        yield from self._all_there("forget", [delete(self._path(gtid)) for gtid in gtids])

    def claim_sweep(self, by: str, now: float, every: float) -> Flow[bool]:
        """Return True if this coordinator may sweep now. If the response is lost, this sweep is skipped.

        Args:
            by: The coordinator's name.
            now: The time, in seconds since the Unix epoch.
            every: The minimum time between two sweeps, in seconds.
        """
        path = self.root + "/sweep"
        (found,) = yield from self._synced("last sweep", get(path))
        if isinstance(found, Rejection):
            yield from self._see_horizon()
            (found,) = yield from self._synced("last sweep", get(path))
        if isinstance(found, Rejection):
            raise EnsembleError(f"the last sweep cannot be read: {describe_rejection(check(path), found)}")
        value, stat = found
        last = json.loads(value)[0]
        if last <= now < last + every:
            return False
        claim = [replace(path, json.dumps([now, by]).encode(), stat.version)]
        refused = yield from self._call("claim the sweep", self.ensemble.multi, claim)
        return refused is None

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
        for read, result in zip(reads, results, strict=True):
            if isinstance(result, Rejection) and result.code != Code.NO_NODE:
                raise EnsembleError(f"the decision log cannot be read: {describe_rejection(read, result)}")
        return [None if isinstance(result, Rejection) else result for result in results]

    def _see_horizon(self) -> Flow[tuple[int, float]]:
        path = self.root + "/horizon"
        (found,) = yield from self._synced("horizon", get(path))
        if isinstance(found, Rejection) and found.code == Code.NO_NODE:
            yield from self._make()
            (found,) = yield from self._synced("horizon", get(path))
        if isinstance(found, Rejection):
            raise EnsembleError(
                f"the horizon is missing, so no decision can be written: {describe_rejection(check(path), found)}"
            )
        value, stat = found
        self._horizon = (stat.version, float(value))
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
            create(self.root + "/sweep", json.dumps([0.0, ""]).encode()),
            create(self.root + "/d"),
            *[create(f"{self.root}/d/{number:02x}") for number in range(_BUCKETS)],
        ]
        refused = yield from self._call("make", self.ensemble.multi, whole)
        if refused is not None and refused.code != Code.NODE_EXISTS:
            raise EnsembleError(
                f"the decision log cannot be created: {describe_rejection(whole[refused.index], refused)}"
            )

    def _all_there(self, point: str, operations: Sequence[Operation]) -> Flow[list[str]]:
        """Apply the operations in batches, skipping missing znodes. Return the paths whose version did not match.

        A batch that fails is repeated one operation at a time.
        """
        left = list(operations)
        changed: list[str] = []
        while left:
            size = count = 0
            while count < min(len(left), _CHUNK) and (not count or size + left[count].size() <= _CHUNK_BYTES):
                size += left[count].size()
                count += 1
            chunk, left = left[:count], left[count:]
            refused = yield from self._call(point, self.ensemble.multi, chunk)
            if refused is None:
                continue
            for one, why in zip(chunk, (yield from self._call(point, self.ensemble.one_by_one, chunk)), strict=True):
                if why is not None and why.code == Code.BAD_VERSION:
                    changed.append(one.path)
                elif why is not None and why.code != Code.NO_NODE:
                    raise EnsembleError(f"the decision log cannot be changed: {describe_rejection(one, why)}")
        return changed

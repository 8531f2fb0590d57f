"""The decision log in Quorate's key-value store, with one key for each decision (see ``kv.protocol.decisions``).

A decision is one conditional commit. It succeeds if the transaction has no record yet, and if the horizon has not
changed since it was compared with the transaction's deadline. (The *horizon* is the earliest deadline that the log
still accepts; see ``protocol.decision_log``.)

The transaction's own writes to the store may be attached to that commit. Then the store's vote, its writes and the
decision are one entry of one log.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, ParamSpec, cast

from quorate.clients.kv.aio import Client as AsyncClient
from quorate.clients.kv.errors import ConflictError, LockedError
from quorate.clients.kv.records import Item, delete, key_bytes, modified_at, put, version_is
from quorate.clients.kv.sync import Client
from quorate.common.time_units import SECOND
from quorate.errors import RemoteProtocolError
from quorate.servers.kv.protocol import decisions
from quorate.servers.kv.protocol.commands import Condition, Write
from quorate.transactions.errors import VotedNoError
from quorate.transactions.gtid import Gtid, check_space
from quorate.transactions.protocol.decision_log import Register, check_register, presumed_abort
from quorate.transactions.protocol.flow import Flow, call, now
from quorate.transactions.protocol.records import DecisionRecord, merged, unpack
from quorate.transactions.protocol.timings import STORE_TIMEOUT_MIN

Arguments = ParamSpec("Arguments")

_CHUNK = 250


class KvWrites:
    """The conditions and writes that commit together with a decision."""

    def __init__(self, conditions: Sequence[Condition], writes: Sequence[Write]) -> None:
        self.conditions = list(conditions)
        self.writes = list(writes)


class KvLog:
    """A ``DecisionLog`` in the key-value store.

    Args:
        client: An asyncio client for the asyncio coordinator, or a blocking one for the blocking coordinator. The
            caller closes it.
        space: The coordinator's space.
    """

    last_resource = None

    def __init__(self, client: Client | AsyncClient, space: str = "default") -> None:
        self.client = client
        self._store = cast(AsyncClient, client)
        """The same client. The methods of both kinds take the same arguments, and the executor does the waiting."""
        self.prefix = decisions.prefix_of(check_space(space))
        self._blocks = isinstance(client, Client)
        self._horizon: tuple[int, float] | None = None
        """The horizon's revision and value, as last read."""
        self.unreadable: list[str] = []
        """The keys that held no valid record in the last listing, each with the error."""

    def key(self, gtid: Gtid) -> str:
        """Return the key of a transaction's decision."""
        return decisions.key_of(self.prefix, gtid.text)

    def _settled_key(self, gtid: Gtid) -> str:
        return decisions.settled_key_of(self.prefix, gtid.text)

    def _puts(self, record: DecisionRecord) -> list[Write]:
        """Return the writes that store a record which has not been settled before."""
        if record.settled:
            return [delete(self.key(record.gtid)), put(self._settled_key(record.gtid), record.pack())]
        return [put(self.key(record.gtid), record.pack())]

    def _call(
        self, point: str, method: Callable[Arguments, Any], *arguments: Arguments.args, **named: Arguments.kwargs
    ) -> Flow[Any]:
        """Call a method of the client as a coordinator."""
        work = partial(self._store.coordinator.decisions, method, *arguments, **named)
        return (yield from call(f"log: {point}", work, blocks=self._blocks))

    def _see_horizon(self) -> Flow[tuple[int, float]]:
        item: Item | None = yield from self._call("horizon", self._store.get, self.prefix + "horizon")
        self._horizon = (0, 0.0) if item is None else (item.modified, float(item.value))
        return self._horizon

    def decide(self, record: DecisionRecord, attached_writes: KvWrites | None = None) -> Flow[DecisionRecord]:
        key = self.key(record.gtid)
        while True:
            revision, horizon = self._horizon or (yield from self._see_horizon())
            if record.gtid.deadline < horizon:
                found = yield from self.read(record.gtid)
                return found or presumed_abort(record.gtid, record.at, record.by)
            conditions = decisions.undecided(decisions.DecisionKeys(self.prefix, record.gtid.text), revision)
            writes = self._puts(record)
            named: dict[str, Any] = {}
            if attached_writes is not None:
                conditions += attached_writes.conditions
                writes += attached_writes.writes
                left = record.gtid.deadline - now()
                named = {"timeout": max(left, STORE_TIMEOUT_MIN / SECOND), "transaction": record.gtid.text}
            try:
                yield from self._call("commit", self._store.commit, conditions, writes, **named)
                return record
            except LockedError as error:
                raise VotedNoError(str(error)) from error
            except ConflictError as conflict:
                keys = {found.key.decode("utf-8", "surrogateescape") for found in conflict.conflicts}
                if key in keys or self._settled_key(record.gtid) in keys:
                    stored = yield from self.read(record.gtid)
                    if stored is not None:
                        return stored
                elif self.prefix + "horizon" in keys:
                    yield from self._see_horizon()
                else:
                    raise VotedNoError(str(conflict)) from conflict

    def read(self, gtid: Gtid) -> Flow[DecisionRecord | None]:
        item = yield from self._get(gtid)
        if item is None:
            _, horizon = yield from self._see_horizon()
            if gtid.deadline >= horizon:
                return None
            # Read again, because the transaction may have been decided just before the horizon was raised past it.
            item = yield from self._get(gtid)
        return presumed_abort(gtid, horizon, "recovery") if item is None else unpack(item.value)

    def _get(self, gtid: Gtid) -> Flow[Item | None]:
        item: Item | None = yield from self._call("read", self._store.get, self.key(gtid))
        if item is None:
            item = yield from self._call("read", self._store.get, self._settled_key(gtid))
        return item

    def records(self) -> Flow[Sequence[DecisionRecord]]:
        items: Sequence[Item] = yield from self._call("list", self._store.list, self.prefix + "d/")
        found, unreadable = [], []
        for item in items:
            try:
                found.append(unpack(item.value))
            except RemoteProtocolError as error:
                # One invalid record must not block the recovery of other transactions.
                unreadable.append(f"{item.key!s}: {error}")
        self.unreadable = unreadable
        return found

    def finished(self, after: str, limit: int) -> Flow[Sequence[DecisionRecord]]:
        found: list[DecisionRecord] = []
        start, end = decisions.settled_key_of(self.prefix, after).encode(), self.prefix + "f0"
        while len(found) < limit:
            items: Sequence[Item] = yield from self._call(
                "list settled", self._store.list, start=start + b"\0", end=end, limit=limit
            )
            for item in items:
                with suppress(RemoteProtocolError):
                    record = unpack(item.value)
                    if record.settled:
                        found.append(record)
            if len(items) < limit:
                break
            start = key_bytes(items[-1].key)
        return found[:limit]

    def amend(self, records: Sequence[DecisionRecord]) -> Flow[None]:
        """Amend the records.

        Most records have not changed since they were first written, so they are overwritten in batches. A record that
        another process has changed is read and merged first, and a deleted one stays deleted.
        """
        for at in range(0, len(records), _CHUNK):
            chunk = {record.gtid.text: record for record in records[at : at + _CHUNK]}
            while chunk:
                try:
                    conditions = [version_is(self.key(record.gtid), 1) for record in chunk.values()]
                    conditions += [version_is(self._settled_key(record.gtid), 0) for record in chunk.values()]
                    writes = [write for record in chunk.values() for write in self._puts(record)]
                    yield from self._call("amend", self._store.commit, conditions, writes)
                    break
                except ConflictError as conflict:
                    for changed in conflict.conflicts:
                        record = chunk.pop(changed.key.decode("utf-8", "surrogateescape").rpartition("/")[2], None)
                        if record is not None:
                            yield from self._amend_one(record)

    def _amend_one(self, record: DecisionRecord) -> Flow[None]:
        key, settled_key = self.key(record.gtid), self._settled_key(record.gtid)
        while True:
            item: Item | None = yield from self._call("read before it is amended", self._store.get, key)
            settled: Item | None = yield from self._call("read before it is amended", self._store.get, settled_key)
            stored = item or settled
            if stored is None:
                return
            change = merged(unpack(stored.value), record)
            writes = self._puts(change)
            if settled is not None and not change.settled:
                writes.append(put(settled_key, change.pack()))
            conditions = [
                modified_at(key, 0 if item is None else item.modified),
                modified_at(settled_key, 0 if settled is None else settled.modified),
            ]
            try:
                yield from self._call("amend one", self._store.commit, conditions, writes)
            except ConflictError:
                continue
            return

    def forget(self, gtids: Sequence[Gtid], horizon: float) -> Flow[None]:
        key = self.prefix + "horizon"
        while True:
            revision, stored = yield from self._see_horizon()
            if stored >= horizon:
                break
            try:
                yield from self._call(
                    "raise the horizon",
                    self._store.commit,
                    [modified_at(key, revision)],
                    [put(key, repr(horizon).encode())],
                )
            except ConflictError:
                continue
        for at in range(0, len(gtids), _CHUNK):
            writes = [delete(of(gtid)) for gtid in gtids[at : at + _CHUNK] for of in (self.key, self._settled_key)]
            yield from self._call("forget", self._store.commit, [], writes)

    def registers(self, participant: str) -> Flow[Sequence[Register]]:
        prefix = decisions.register_prefix_of(self.prefix, participant)
        items: Sequence[Item] = yield from self._call("list registers", self._store.list, prefix)
        return [Register(item.key.removeprefix(prefix), item.version, item.value) for item in items]

    def read_register(self, participant: str, name: str) -> Flow[Register | None]:
        key = decisions.register_prefix_of(self.prefix, participant) + name
        item: Item | None = yield from self._call("read register", self._store.get, key)
        return None if item is None else Register(name, item.version, item.value)

    def write_register(self, participant: str, name: str, version: int, value: bytes) -> Flow[bool]:
        check_register(name, value)
        key = decisions.register_prefix_of(self.prefix, participant) + name
        try:
            yield from self._call("write register", self._store.commit, [version_is(key, version)], [put(key, value)])
        except ConflictError:
            return False
        return True

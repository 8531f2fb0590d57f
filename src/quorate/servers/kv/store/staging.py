"""The staging area of a restore, in which the new state is built beside the current one.

STAGE commands build the state over many log entries, so that a single RESTORE can adopt it. All staged data gets the
restore's revision, which is above every revision that a client has seen. So no index, version or fencing token
decreases, and every watch starts again.
"""

from collections.abc import Iterable, Sequence

from quorate.servers.kv.protocol import commands
from quorate.servers.kv.protocol.items import StoredItem, StoredLease, unpack_item
from quorate.servers.kv.protocol.rows import unpack_row
from quorate.servers.kv.store.mvcc import MvccStore
from quorate.servers.kv.store.tables import Tables


class Staging:
    """The records of one restore.

    ``bodies`` holds its STAGE commands. Snapshots store them, so that the staged state can be rebuilt.
    """

    def __init__(self, revision: int) -> None:
        self.bodies: list[bytes] = []
        self.store = MvccStore()
        self.store.revision = self.store.compacted = revision
        self.leases: dict[int, StoredLease] = {}
        self.tables = Tables()
        self.tables.modified[b""] = revision

    def add(self, body: bytes, records: Iterable[bytes]) -> None:
        """Add the validated records of a STAGE. A lease must come before the keys whose locks it holds."""
        self.bodies.append(body)
        revision = self.store.revision
        for record in records:
            if record[:1] == commands.STAGED_ITEM:
                item, _ = unpack_item(record, 1)
                item.version, item.modified, item.lease = revision, revision, 0
                item.created = min(item.created, revision)
                self._put(item)
            elif record[:1] == commands.STAGED_LEASE:
                lease = StoredLease(*commands.grant_of(record[1:]), created=revision)
                if lease.id:
                    self.leases.setdefault(lease.id, lease)
            else:
                name, row = unpack_row(record[1:])
                self.tables.restore(name, row._replace(created=min(row.created, revision), modified=revision), revision)

    def keep(self, store: MvccStore, leases: Sequence[StoredLease]) -> None:
        """Copy these leases from ``store``, with their keys and locks. Also copy all transaction decisions."""
        for one in leases:
            copy = StoredLease(one.id, one.ttl_ms, one.behaviour, one.lock_delay_ms, one.meta, one.created)
            self.leases.setdefault(one.id, copy)
        items = [store.current[key] for one in leases for key in (*one.keys, *one.locks)]
        for item in items + store.range(commands.RESERVED, commands.RESERVED_END, store.revision, 0)[0]:
            self._put(item)

    def _put(self, item: StoredItem) -> None:
        key, leases = item.key, self.leases
        lease, holder = (id_ if id_ in leases else 0 for id_ in (item.lease, item.holder))
        item = StoredItem(
            key, item.value, item.version, item.created, item.modified, lease, item.flags, item.lock_index, holder
        )
        before = self.store.current.get(key)
        if before is None:
            self.store.restore(item)
        else:
            self.store.current[key] = item
            if before.holder:
                del leases[before.holder].locks[key]
        if lease:
            leases[lease].keys[key] = None
        if holder:
            leases[holder].locks[key] = None

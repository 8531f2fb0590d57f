"""Turns the store's state from a backup into the initial state of a new cluster."""

from typing import Final

from quorate.servers.kv.protocol import commands
from quorate.servers.kv.protocol.items import StoredItem
from quorate.servers.kv.store.state_machine import KvStateMachine

SKIPPED: Final = 1 << 40
"""The amount by which a restore advances revisions, versions and lease ids.

It is more than the old cluster can have used up after the backup was taken. JSON numbers have 53 bits, so a store can
be restored about 8,000 times.
"""


def renew(machine: KvStateMachine) -> None:
    """Advance all counters, so that no number that a client saw in the old cluster is reused with another meaning.

    This covers versions, revisions, lease ids and lock indexes. Sessions and leases end as if they had expired, and the
    history before the backup is compacted (decision 22).
    """
    machine.apply(commands.pack_command(commands.CLOSE_SESSIONS, commands.numbers_body(list(machine.sessions))))
    machine.apply(commands.pack_command(commands.REVOKE_LEASES, commands.numbers_body(list(machine.leases))))
    store = machine.store
    store.revision += SKIPPED
    store.compact(store.revision)
    for key, item in store.current.items():
        store.current[key] = StoredItem(
            key,
            item.value,
            item.version + SKIPPED,
            item.created,
            item.modified,
            flags=item.flags,
            lock_index=item.lock_index + SKIPPED,
        )
    machine.next_id += SKIPPED
    machine.lease_revision = store.revision

"""A shard's state from a backup, made that of a cluster which begins with it."""

from typing import Final

from quorate.kv.protocol import commands
from quorate.kv.protocol.items import StoredItem
from quorate.kv.store.state_machine import KvStateMachine

SKIPPED: Final = 1 << 40
"""More revisions, versions and leases than a cluster gives out between a backup and its end. JSON has 53 bits for them, so that a store can be restored 8000 times over."""


def renew(machine: KvStateMachine) -> None:
    """No number that a client saw in the old cluster may come again with another meaning: a version, a revision, a lease, the count of a lock's holders.

    Sessions and leases end, as if their clients had been silent, and nothing before the backup can be read (decision 22).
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
